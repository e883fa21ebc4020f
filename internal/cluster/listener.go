package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Listener serves a node's single port for other nodes and remote CLIs. A client without a cluster
// certificate can only use the Join handler.
type Listener struct {
	Credentials *Credentials
	// Admit checks whether the holder of a valid certificate is currently allowed. Its error is
	// logged.
	Admit func(Identity) error
	// Streams holds the raw stream handlers by name. Only nodes may open streams. A handler owns
	// its connection until it returns.
	Streams map[string]func(context.Context, *Conn)
	// HTTP serves authenticated requests. PeerOf returns the caller. If it and Join are nil, only streams are served.
	HTTP http.Handler
	// Join serves clients without a certificate. If nil, they are refused.
	Join http.Handler
	Log  *slog.Logger

	mu        sync.Mutex
	peers     map[*tracked]Identity
	anonymous []*tracked // in the handshake or without a certificate; oldest first
}

// Conn is a stream from an authenticated peer.
type Conn struct {
	net.Conn
	Peer Identity
}

const (
	streamPrefix     = "holdfast/" // of ALPN names
	webProtocol      = "http/1.1"
	handshakeTimeout = 10 * time.Second
	headerTimeout    = 10 * time.Second
	idleTimeout      = 5 * time.Minute
	maxHeader        = 64 << 10
)

// Serve accepts connections on l until ctx is done. It then closes l and all connections, and waits
// for the handlers.
func (s *Listener) Serve(ctx context.Context, l net.Listener) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	requests := newChanListener(l.Addr())
	web := &http.Server{
		Handler: http.HandlerFunc(s.serveHTTP), ReadHeaderTimeout: headerTimeout, IdleTimeout: idleTimeout, MaxHeaderBytes: maxHeader,
		ErrorLog: slog.NewLogLogger(s.Log.Handler(), slog.LevelDebug),
	}
	stop := context.AfterFunc(ctx, func() { l.Close(); requests.Close(); web.Close(); s.closeAll() })
	defer stop()
	var handlers sync.WaitGroup
	defer handlers.Wait()
	handlers.Go(func() { web.Serve(requests) }) //nolint:errcheck // it ends with ctx
	config := s.tls()
	for {
		conn, err := pause.Accept(ctx, l.Accept)
		if err != nil {
			if ctx.Err() != nil {
				return nil
			}
			cancel()
			return fmt.Errorf("accept cluster connection: %w", err)
		}
		raw := s.track(closeOnDeadPeer(conn))
		handlers.Go(func() { s.serveConn(ctx, raw, config, requests) })
	}
}

// serveConn performs the TLS handshake and dispatches the connection to its handler.
func (s *Listener) serveConn(ctx context.Context, raw *tracked, config *tls.Config, requests *chanListener) {
	conn := tls.Server(raw, config)
	shaking, cancel := context.WithTimeout(ctx, handshakeTimeout)
	err := conn.HandshakeContext(shaking)
	cancel()
	if err != nil {
		level, what := slog.LevelDebug, "refused a connection"
		if errors.As(err, new(*tls.CertificateVerificationError)) {
			level, what = slog.LevelWarn, "refused a certificate"
		}
		s.Log.Log(ctx, level, what, slog.Any("from", conn.RemoteAddr()), slog.Any("err", err))
		conn.Close()
		return
	}
	state := conn.ConnectionState()
	id, err := peerOf(&state)
	known := err == nil
	if known && !s.authenticate(raw, id) {
		conn.Close()
		return
	}
	name, stream := strings.CutPrefix(state.NegotiatedProtocol, streamPrefix)
	if !stream && (s.HTTP != nil || s.Join != nil) {
		requests.push(ctx, conn)
		return
	}
	defer conn.Close()
	if handle := s.Streams[name]; handle != nil && known && id.Kind == NodeKind && requireReader(raw.Conn) == nil {
		handle(ctx, &Conn{Conn: conn, Peer: id})
	}
}

// tls returns the server configuration. It requests a client certificate, which only joining
// clients may omit, and refuses peers that are no longer admitted.
func (s *Listener) tls() *tls.Config {
	protocols := []string{webProtocol}
	for name := range s.Streams {
		protocols = append(protocols, streamPrefix+name)
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: protocols, ClientAuth: tls.VerifyClientCertIfGiven, ClientCAs: s.Credentials.pool,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return s.Credentials.certificate(), nil },
		VerifyConnection: func(state tls.ConnectionState) error {
			if len(state.PeerCertificates) == 0 {
				if _, stream := strings.CutPrefix(state.NegotiatedProtocol, streamPrefix); stream {
					return holdfast.Errorf(holdfast.ErrInvalid, "a stream requires a cluster certificate")
				}
				return nil
			}
			id, err := peerOf(&state)
			if err == nil {
				err = s.admit(id)
			}
			if err != nil {
				s.Log.Warn("refused a peer", slog.String("peer", id.String()), slog.Any("err", err))
			}
			return err
		},
	}
}

func (s *Listener) admit(id Identity) error {
	if own := s.Credentials.Identity().Cluster; id.Cluster != own {
		return holdfast.Errorf(holdfast.ErrInvalid, "%s belongs to cluster %s, but this is cluster %s", id, id.Cluster, own)
	}
	return s.Admit(id)
}

// serveHTTP dispatches a request, with the peer's identity in its context.
func (s *Listener) serveHTTP(w http.ResponseWriter, r *http.Request) {
	id, err := peerOf(r.TLS)
	switch {
	case err == nil:
		s.HTTP.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), peerKey{}, id)))
	case s.Join != nil && isJoin(r.URL.Path):
		s.Join.ServeHTTP(w, r)
	default:
		http.Error(w, "a cluster certificate is required: join with a token first", http.StatusUnauthorized)
	}
}

type peerKey struct{}

// PeerOf returns the sender of a request that Listener.HTTP is serving.
func PeerOf(ctx context.Context) (Identity, bool) {
	id, ok := ctx.Value(peerKey{}).(Identity)
	return id, ok
}

var errNoCertificate = errors.New("no certificate")

func peerOf(state *tls.ConnectionState) (Identity, error) {
	if state == nil || len(state.PeerCertificates) == 0 {
		return Identity{}, errNoCertificate
	}
	return IdentityOf(state.PeerCertificates[0])
}

// chanListener is a net.Listener for connections that were accepted elsewhere.
type chanListener struct {
	addr   net.Addr
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func newChanListener(addr net.Addr) *chanListener {
	return &chanListener{addr: addr, conns: make(chan net.Conn), closed: make(chan struct{})}
}

func (h *chanListener) push(ctx context.Context, conn net.Conn) {
	select {
	case h.conns <- conn:
	case <-h.closed:
		conn.Close()
	case <-ctx.Done():
		conn.Close()
	}
}

func (h *chanListener) Accept() (net.Conn, error) {
	select {
	case conn := <-h.conns:
		return conn, nil
	case <-h.closed:
		return nil, net.ErrClosed
	}
}

func (h *chanListener) Close() error   { h.once.Do(func() { close(h.closed) }); return nil }
func (h *chanListener) Addr() net.Addr { return h.addr }
