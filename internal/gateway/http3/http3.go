// Package http3 serves HTTP/3 on a UDP socket. It uses quic-go for QUIC and framing and passes
// requests to an http.Handler.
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
	// maxStreams limits the concurrent requests per connection.
	maxStreams = 128
	// streamWindow and connWindow are the receive windows per request and per connection. They do
	// not grow.
	streamWindow = 256 << 10
	connWindow   = 1 << 20
	// unvalidatedRate is how many handshakes per second may start without address validation.
	unvalidatedRate = 1000
	// lingerFor is how long a client may take to notice that the connection is closed.
	lingerFor = 2 * time.Second
)

// Config configures Serve. Handler, TLS and Log are required.
type Config struct {
	Handler http.Handler
	TLS     *tls.Config // NextProtos is ignored
	Limits  upstream.Limits
	Clients *upstream.Clients // nil: no per-client limit
	Log     *slog.Logger
}

// server serves one socket.
type server struct {
	http3.Server
	handler http.Handler
	active  atomic.Int64  // requests
	idle    chan struct{} // signaled when active reaches 0
}

// Serve serves HTTP/3 on conn until ctx is done. It then stops accepting, sends GOAWAY, and gives
// in-flight requests up to grace to finish. It closes conn.
func Serve(ctx context.Context, conn *net.UDPConn, grace time.Duration, cfg Config) error {
	limits := cfg.Limits.WithDefaults()
	tr := &quic.Transport{Conn: conn, ConnectionIDLength: 8, VerifySourceAddress: verify(rate.NewLimiter(unvalidatedRate, unvalidatedRate))}
	tr.StatelessResetKey = new(quic.StatelessResetKey)
	_, _ = rand.Read(tr.StatelessResetKey[:]) // it never fails
	defer conn.Close()
	defer tr.Close()
	l, err := tr.Listen(http3.ConfigureTLSConfig(cfg.TLS), transport(limits))
	if err != nil {
		return fmt.Errorf("serve http3 at %s: %w", conn.LocalAddr(), err)
	}
	s := &server{handler: cfg.Handler, idle: make(chan struct{}, 1)}
	s.Server = http3.Server{
		Handler: s, MaxHeaderBytes: limits.HeadBytes, IdleTimeout: limits.Idle, Logger: cfg.Log,
	}
	done := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(done)
		l.Close() // new clients get no response and fall back to TCP
		s.drain(upstream.Grace(ctx, grace))
	})
	if err := s.ServeListener(limitListener{l, cfg.Clients}); ctx.Err() == nil {
		stop()
		s.Close()
		return fmt.Errorf("serve http3 at %s: %w", conn.LocalAddr(), err)
	}
	<-done
	return nil
}

// limitListener is a listener that immediately closes connections from clients over their limit.
type limitListener struct {
	*quic.Listener
	clients *upstream.Clients
}

// Accept implements http3.QUICListener.
func (b limitListener) Accept(ctx context.Context) (*quic.Conn, error) {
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

// verify requires address validation while handshakes exceed the allowed rate. This prevents
// reflection attacks.
func verify(allowed *rate.Limiter) func(net.Addr) bool {
	return func(net.Addr) bool { return !allowed.Allow() }
}

// transport returns the QUIC limits. 0-RTT is disabled because early data can be replayed.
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
			case s.idle <- struct{}{}:
			default:
			}
		}
	}()
	s.handler.ServeHTTP(w, r)
}

// drain waits for clients to disconnect. It closes the remaining connections once no request has
// been in flight for lingerFor, or after grace.
func (s *server) drain(grace time.Duration) {
	ctx, cut := context.WithTimeout(context.Background(), grace)
	defer cut()
	go s.whenIdle(ctx, cut)
	_ = s.Shutdown(ctx) // an error only means that clients were cut off
}

// whenIdle calls f if no request is in flight after a wait of lingerFor. It repeats until then, or
// until ctx is done.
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
		case <-s.idle:
		case <-ctx.Done():
			return
		}
	}
}
