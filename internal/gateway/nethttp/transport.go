package nethttp

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/affinity"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
)

// roundTripper sends a request to a replica of its backend. It waits for a replica and retries on
// another if that is safe.
type roundTripper struct{ *Server }

func (t roundTripper) RoundTrip(r *http.Request) (*http.Response, error) {
	x := exchangeOf(r.Context())
	x.copy.head(r)
	set := t.cfg.Set
	deadline := set.Now() + x.backend.HoldFor(t.cfg.Limits.HoldFor)
	for {
		ep, err := x.pick(r, deadline)
		if err != nil && x.fallBack() {
			continue
		}
		if err != nil {
			return nil, err
		}
		x.last = ep
		if ep.Site != nil {
			return t.serveSite(r, ep)
		}
		began := set.Now()
		resp, err := t.try(r, x, ep)
		if err == nil && x.misdirected(resp) {
			resp.Body.Close()
			continue
		}
		if err == nil {
			now := set.Now()
			ep.Responded(now-began, now)
			if up, ok := resp.Body.(io.ReadWriteCloser); ok && resp.StatusCode == http.StatusSwitchingProtocols && x.affinity != nil && x.affinity.Owned(x.session) {
				resp.Body = t.newSocket(r, x, up)
			}
			return resp, nil
		}
		ep.Done()
		if r.Context().Err() != nil || errors.Is(err, upstream.ErrSlow) || errors.Is(err, context.DeadlineExceeded) {
			ep.Unanswered()
		}
		if r.Context().Err() != nil {
			return nil, context.Cause(r.Context())
		}
		if !t.shouldRetry(r, x, ep, err) {
			return nil, err
		}
		x.fallBack()
	}
}

// fallBack switches x from the canary to the route's stable backend. It reports whether x was on
// the canary.
func (x *exchange) fallBack() bool {
	stable := x.view.Backend(x.route)
	was := x.backend
	x.backend = stable
	return was != stable
}

// shouldRetry records the failure err and reports whether the request may be retried.
func (t roundTripper) shouldRetry(r *http.Request, x *exchange, ep *upstream.Endpoint, err error) bool {
	sent := !errors.As(err, new(dialError))
	if sent {
		x.tries++
		ep.RecordResult(false, t.cfg.Set.Now())
	} else {
		ep.Refused(t.cfg.Set.Now())
	}
	if errors.Is(err, upstream.ErrSlow) || x.body.failed() != nil {
		return false
	}
	a := upstream.Attempt{
		Sent: sent, Idempotent: upstream.Idempotent(r.Method), Replayable: x.body.replayable(), Tries: x.tries,
		Max: x.route.Attempts(),
	}
	return a.CanRetry() && (!sent || x.backend.Spend())
}

// goneGrace is how long the rest of a response may be read after its replica is gone.
const goneGrace = 2 * time.Second

// try sends the request to ep. The response's body releases ep when it is closed.
func (t roundTripper) try(r *http.Request, x *exchange, ep *upstream.Endpoint) (*http.Response, error) {
	ctx, cancel := context.WithCancelCause(r.Context())
	stop := context.AfterFunc(ep.Replica.Gone(), func() { cancel(upstream.ErrGone) })
	stopTakeover := x.assignment.AfterTakeover(func() { cancel(affinity.ErrMoved) })
	limit := x.route.Timeout(t.cfg.Limits.Response)
	slow := time.AfterFunc(limit, func() { cancel(upstream.ErrSlow) })
	out := r.WithContext(ctx)
	if x.body != nil {
		out.Body = x.body.try(func() { slow.Reset(limit) })
	}
	resp, err := t.pool(ep).of(r, ep.HTTP2).RoundTrip(out)
	if err == nil && isShort(r, resp) {
		err = bufferBody(resp)
	}
	slow.Stop()
	if err != nil {
		stop()
		stopTakeover()
		if cause := context.Cause(ctx); cause != nil && r.Context().Err() == nil {
			err = cause
		}
		cancel(nil)
		return nil, explain(err)
	}
	// The replica's last data has probably arrived already. Allow time to forward it.
	stop()
	stop = context.AfterFunc(ep.Replica.Gone(), func() {
		time.AfterFunc(goneGrace, func() { cancel(upstream.ErrGone) })
	})
	// After an upgrade the context no longer affects the connection, so close it explicitly.
	flight, end := context.WithCancel(ep.Replica.Gone())
	x.assignment.AfterTakeover(end)
	resp.Body = guard(resp.Body, func() {
		stop()
		stopTakeover()
		end()
		cancel(nil)
		ep.Done()
		t.closeIdle(ep)
	})
	if body := resp.Body; resp.StatusCode == http.StatusSwitchingProtocols {
		ep.Replica.Upgraded.Add(1)
		context.AfterFunc(flight, func() {
			body.Close()
			ep.Replica.Upgraded.Add(-1)
		})
	}
	return resp, nil
}

// isShort reports whether resp, the response to r, has a body that is forwarded only when it is
// complete.
func isShort(r *http.Request, resp *http.Response) bool {
	if r.Method == http.MethodHead || resp.StatusCode == http.StatusNotModified {
		return false
	}
	return resp.ContentLength > 0 && resp.ContentLength <= upstream.ShortResponse
}

// bufferBody reads resp's body into memory.
func bufferBody(resp *http.Response) error {
	from := resp.Body
	defer from.Close()
	body := bytes.NewBuffer(make([]byte, 0, resp.ContentLength+bytes.MinRead))
	_, err := body.ReadFrom(from)
	resp.Body = io.NopCloser(body)
	return err
}

// explain maps a transport error to one of the gateway's errors.
func explain(err error) error {
	switch {
	case errors.As(err, new(dialError)), errors.Is(err, upstream.ErrSlow), errors.Is(err, upstream.ErrGone),
		errors.Is(err, affinity.ErrMoved):
		return err
	case strings.Contains(err.Error(), "malformed"):
		return fmt.Errorf("%w: %w", upstream.ErrBadResponse, err)
	}
	return fmt.Errorf("%w: %w", upstream.ErrBroken, err)
}

// dialError is a failure to connect. Nothing was sent.
type dialError struct{ err error }

func (e dialError) Error() string { return "connect to the replica: " + e.err.Error() }
func (e dialError) Unwrap() error { return e.err }

// pool holds the idle connections to one endpoint.
type pool struct {
	safe   *http.Transport // for idempotent methods
	unsafe *http.Transport // short idle timeout, since replicas may close idle connections at any time
	http2  *http.Transport // in clear text, with prior knowledge
}

// unsafeIdle is the maximum idle time of a connection reused for a non-idempotent request.
const unsafeIdle = time.Second

func (s *Server) pool(ep *upstream.Endpoint) *pool {
	if p, ok := s.pools.Load(ep); ok {
		return p.(*pool)
	}
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		d := net.Dialer{Timeout: s.cfg.Limits.Connect}
		c, err := d.DialContext(ctx, "tcp", ep.Addr.String())
		if err != nil {
			return nil, dialError{err}
		}
		return newReplicaConn(c), nil
	}
	p, loaded := s.pools.LoadOrStore(ep, &pool{
		safe: newTransport(dial, 30*time.Second), unsafe: newTransport(dial, unsafeIdle), http2: newTransport(dial, 30*time.Second),
	})
	if !loaded {
		p.(*pool).http2.Protocols = new(http.Protocols)
		p.(*pool).http2.Protocols.SetUnencryptedHTTP2(true)
		context.AfterFunc(ep.Replica.Leaving(), p.(*pool).close)
		context.AfterFunc(ep.Replica.Gone(), func() { s.pools.Delete(ep) })
	}
	return p.(*pool)
}

// closeIdle closes the idle connections to ep if its replica is draining. Call it when one has just
// become idle.
func (s *Server) closeIdle(ep *upstream.Endpoint) {
	if ep.Replica.Leaving().Err() == nil {
		return
	}
	if p, ok := s.pools.Load(ep); ok {
		p.(*pool).close()
	}
}

func newTransport(dial func(context.Context, string, string) (net.Conn, error), idle time.Duration) *http.Transport {
	return &http.Transport{
		DialContext:            dial,
		DisableCompression:     true,
		MaxIdleConnsPerHost:    1024,
		IdleConnTimeout:        idle,
		ExpectContinueTimeout:  time.Second,
		MaxResponseHeaderBytes: 64 << 10,
	}
}

// of returns the transport for r. http2 is true if the replica accepts only HTTP/2.
func (p *pool) of(r *http.Request, http2 bool) *http.Transport {
	switch {
	case http2 || r.ProtoMajor >= 2 && upstream.GRPC(r.Header.Get("Content-Type")):
		return p.http2
	case upstream.Idempotent(r.Method):
		return p.safe
	}
	return p.unsafe
}

func (p *pool) close() {
	p.safe.CloseIdleConnections()
	p.unsafe.CloseIdleConnections()
	p.http2.CloseIdleConnections()
}

// guard wraps body so that closing it calls release once. A writable body, which is an upgraded
// connection, stays writable.
func guard(body io.ReadCloser, release func()) io.ReadCloser {
	g := &guarded{ReadCloser: body, release: release}
	if rw, ok := body.(io.ReadWriteCloser); ok {
		return &guardedConn{guarded: g, Writer: rw}
	}
	return g
}

type guarded struct {
	io.ReadCloser
	release func()
	closed  atomic.Bool
}

func (g *guarded) Close() error {
	err := g.ReadCloser.Close()
	if g.closed.CompareAndSwap(false, true) {
		g.release()
	}
	return err
}

type guardedConn struct {
	*guarded
	io.Writer
}

// CloseWrite forwards a half-close if the connection supports it.
func (g *guardedConn) CloseWrite() error {
	if c, ok := g.ReadCloser.(interface{ CloseWrite() error }); ok {
		return c.CloseWrite()
	}
	return nil
}
