// Package http3 serves HTTP/3 on a UDP socket: QUIC and its frames by quic-go, requests by the handler that it is given.
//
// May import only gateway/upstream, the standard library, quic-go and golang.org/x/time.
package http3

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"
	"golang.org/x/time/rate"

	"github.com/holdfast/holdfast/internal/gateway/upstream"
)

const (
	// maxStreams is how many requests a client may have at once on a connection.
	maxStreams = 128
	// streamWindow and connWindow are what a client may send before it is read, of one request and of all. They do not grow.
	streamWindow = 256 << 10
	connWindow   = 1 << 20
	// unproven is how many handshakes a second are begun with clients that did not show that their address is theirs.
	unproven = 1000
	// lingerFor is how long a client may take to notice that the connection is closed.
	lingerFor = 2 * time.Second
)

// Config of Serve. Handler, TLS and Log must be set.
type Config struct {
	Handler http.Handler
	TLS     *tls.Config // its protocols do not count
	Limits  upstream.Limits
	Clients *upstream.Clients // nil: each may have any number of connections
	Log     *slog.Logger
}

// server is what serves on one socket.
type server struct {
	http3.Server
	handler http.Handler
	active  atomic.Int64  // requests
	fell    chan struct{} // active became 0
}

// Serve serves HTTP/3 on conn until ctx ends; then it takes no more connections, tells clients to begin no more requests
// (GOAWAY), and gives those in flight up to grace to finish, as std.Server.Serve does. It closes conn.
func Serve(ctx context.Context, conn *net.UDPConn, grace time.Duration, cfg Config) error {
	limits := cfg.Limits.WithDefaults()
	tr := &quic.Transport{Conn: conn, ConnectionIDLength: 8, VerifySourceAddress: verify(rate.NewLimiter(unproven, unproven))}
	tr.StatelessResetKey = new(quic.StatelessResetKey)
	_, _ = rand.Read(tr.StatelessResetKey[:]) // it never fails
	defer conn.Close()
	defer tr.Close()
	l, err := tr.Listen(http3.ConfigureTLSConfig(cfg.TLS), transport(limits))
	if err != nil {
		return fmt.Errorf("serve http3 at %s: %w", conn.LocalAddr(), err)
	}
	s := &server{handler: cfg.Handler, fell: make(chan struct{}, 1)}
	s.Server = http3.Server{
		Handler: s, MaxHeaderBytes: limits.HeadBytes, IdleTimeout: limits.Idle, Logger: cfg.Log,
	}
	done := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(done)
		l.Close() // those who come get no answer, and take TCP
		s.drain(upstream.Grace(ctx, grace))
	})
	if err := s.ServeListener(bounded{l, cfg.Clients}); ctx.Err() == nil {
		stop()
		s.Close()
		return fmt.Errorf("serve http3 at %s: %w", conn.LocalAddr(), err)
	}
	<-done
	return nil
}

// bounded is a listener that closes at once the connections of those who have as many as they may.
type bounded struct {
	*quic.Listener
	clients *upstream.Clients
}

// Accept implements http3.QUICListener.
func (b bounded) Accept(ctx context.Context) (*quic.Conn, error) {
	for {
		c, err := b.Listener.Accept(ctx)
		if err != nil {
			return nil, err
		}
		client := addrOf(c.RemoteAddr()) // it may change later
		if b.clients.Enter(client) {
			context.AfterFunc(c.Context(), func() { b.clients.Leave(client) })
			return c, nil
		}
		_ = c.CloseWithError(quic.ApplicationErrorCode(http3.ErrCodeExcessiveLoad), "too many connections")
	}
}

func addrOf(a net.Addr) netip.Addr {
	udp, ok := a.(*net.UDPAddr)
	if !ok {
		return netip.Addr{}
	}
	return udp.AddrPort().Addr()
}

// verify has clients prove their address while more come than rate allows, so that nobody has the gateway write to others.
func verify(allowed *rate.Limiter) func(net.Addr) bool {
	return func(net.Addr) bool { return !allowed.Allow() }
}

// transport bounds what a connection may ask for. Early data is not taken: anybody could send it again.
func transport(l upstream.Limits) *quic.Config {
	return &quic.Config{
		HandshakeIdleTimeout: l.Head, MaxIdleTimeout: l.Idle, MaxIncomingStreams: maxStreams, MaxIncomingUniStreams: 8,
		InitialStreamReceiveWindow: streamWindow, MaxStreamReceiveWindow: streamWindow,
		InitialConnectionReceiveWindow: connWindow, MaxConnectionReceiveWindow: connWindow,
	}
}

func (s *server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.active.Add(1)
	defer func() {
		if s.active.Add(-1) == 0 {
			select {
			case s.fell <- struct{}{}:
			default:
			}
		}
	}()
	// Package std's proxy cuts a broken answer off only for whom it takes to be net/http's server, by this key.
	s.handler.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), http.ServerContextKey, std)))
}

var std = &http.Server{}

// drain ends all connections: each when its client leaves, all when no request was in flight for a moment or grace is over.
func (s *server) drain(grace time.Duration) {
	ctx, cut := context.WithTimeout(context.Background(), grace)
	defer cut()
	go s.whenIdle(ctx, cut)
	_ = s.Shutdown(ctx) // its error is that clients were cut off
}

// whenIdle calls f when no request was in flight for a moment, unless ctx ends before.
func (s *server) whenIdle(ctx context.Context, f func()) {
	for {
		select {
		case <-time.After(lingerFor):
		case <-ctx.Done():
			return
		}
		if s.active.Load() == 0 {
			f()
			return
		}
		select {
		case <-s.fell:
		case <-ctx.Done():
			return
		}
	}
}
