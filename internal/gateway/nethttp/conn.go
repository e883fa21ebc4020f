package nethttp

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/upstream"
)

// Each connection has its own http.Server. A shared server would drop the connections that arrive
// while it shuts down, although the event loops have already accepted them.

// ServeHTTP1 serves c until it is closed or upgraded. A request must already be arriving on c. Once
// ctx is done, c is closed after its current response, or after grace.
func (s *Server) ServeHTTP1(ctx context.Context, c net.Conn, site Site, grace time.Duration) {
	srv := s.newHTTPServer(site)
	srv.Protocols.SetHTTP1(true)
	serveConn(ctx, srv, c, grace, func(context.Context) { srv.SetKeepAlivesEnabled(false) })
}

// newHTTPServer returns a server with no protocol enabled.
func (s *Server) newHTTPServer(site Site) *http.Server {
	return &http.Server{
		Handler:           handler{s, site},
		Protocols:         new(http.Protocols),
		ReadHeaderTimeout: s.cfg.Limits.Head,
		IdleTimeout:       s.cfg.Limits.Idle,
		MaxHeaderBytes:    s.cfg.Limits.HeadBytes,
		ErrorLog:          slog.NewLogLogger(s.cfg.Log.Handler(), slog.LevelDebug),
	}
}

// serveConn serves c with srv. When ctx is done, it calls drain to end the connection gracefully.
// drain's context is done when the connection has ended or the grace period is over.
func serveConn(ctx context.Context, srv *http.Server, c net.Conn, grace time.Duration, drain func(context.Context)) {
	open, ended := context.WithCancel(context.WithoutCancel(ctx))
	defer ended()
	srv.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateClosed || state == http.StateHijacked {
			ended()
		}
	}
	_ = srv.Serve(&oneConn{conn: c}) // returns the listener's io.EOF, while a goroutine serves c
	select {
	case <-open.Done():
		return
	case <-ctx.Done():
	}
	draining, cancel := context.WithTimeout(open, upstream.Grace(ctx, grace))
	defer cancel()
	drain(draining)
	<-draining.Done()
	srv.Close()
}

// oneConn is a net.Listener that yields one connection and then io.EOF.
type oneConn struct {
	conn     net.Conn
	accepted bool
}

func (l *oneConn) Accept() (net.Conn, error) {
	if l.accepted {
		return nil, io.EOF
	}
	l.accepted = true
	return l.conn, nil
}

func (l *oneConn) Close() error { return nil }

func (l *oneConn) Addr() net.Addr { return l.conn.LocalAddr() }
