package nethttp

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net/http"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/route"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
)

// Limits for mirrored requests.
const (
	mirrorBody     = 64 << 10 // requests with larger bodies are not mirrored
	mirrorResponse = 1 << 20  // response bytes read so that the connection can be reused
	mirrorTime     = 10 * time.Second
)

// MirrorHeader marks a mirrored request, whose response is discarded. Its value is the service that
// responds to the client.
const MirrorHeader = "X-Holdfast-Mirror"

// mirrorRequest is the copy of a request for its route's mirror service. It is sent after the whole
// original has been read, so it never delays the original. A nil *mirrorRequest does nothing.
type mirrorRequest struct {
	srv   *Server
	key   string // of the mirror's backend
	from  string // the service that responds to the client
	count *upstream.Mirror

	mu     sync.Mutex
	req    *http.Request // as sent to the replica
	body   []byte
	length int64 // of the whole body; -1 while it is not known
	over   bool  // sent or abandoned
}

// newMirrorRequest starts mirroring r. It returns nil if the route has no mirror, r is not sampled,
// or too many mirrored requests are in flight. A request with too large a body is abandoned.
func (s *Server) newMirrorRequest(x *exchange, r *http.Request) *mirrorRequest {
	spec := x.route.Spec
	if spec == nil || spec.Mirror == nil || rand.IntN(100) >= spec.Mirror.Percent || r.Header.Get("Upgrade") != "" {
		return nil
	}
	count := &x.view.Backend(x.route).Mirror
	if !count.Begin() {
		return nil
	}
	be := x.route.Backend
	c := &mirrorRequest{
		srv: s, key: route.InnerKey(be.App, spec.Mirror.Service, spec.Mirror.Port), from: be.Service, count: count, length: r.ContentLength,
	}
	if c.length > mirrorBody {
		c.end()
	}
	return c
}

// head records the request head as it is sent to the replica.
func (c *mirrorRequest) head(r *http.Request) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.over {
		return
	}
	c.req = &http.Request{
		Method: r.Method, URL: r.URL, Host: r.Host, Header: r.Header.Clone(), Proto: r.Proto, ProtoMajor: 1, ProtoMinor: 1,
	}
	c.req.Header.Set(MirrorHeader, c.from)
	c.sendLocked()
}

// tee returns a reader of body that copies what is read.
func (c *mirrorRequest) tee(body io.Reader) io.Reader {
	if c == nil {
		return body
	}
	return teeReader{c, body}
}

type teeReader struct {
	copy *mirrorRequest
	from io.Reader
}

func (t teeReader) Read(p []byte) (int, error) {
	n, err := t.from.Read(p)
	t.copy.read(p[:n], err)
	return n, err
}

// read records the next part of the body.
func (c *mirrorRequest) read(p []byte, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.over {
		return
	}
	if len(c.body)+len(p) > mirrorBody || err != nil && !errors.Is(err, io.EOF) {
		c.endLocked()
		return
	}
	c.body = append(c.body, p...)
	if err != nil {
		c.length = int64(len(c.body))
	}
	c.sendLocked()
}

// sendLocked sends the copy once it is complete.
func (c *mirrorRequest) sendLocked() {
	if c.req == nil || int64(len(c.body)) != c.length {
		return
	}
	c.over = true
	c.req.ContentLength = c.length
	c.req.Body = http.NoBody
	if c.length > 0 {
		c.req.Body = io.NopCloser(bytes.NewReader(c.body))
	}
	go func() { c.count.End(c.srv.mirror(c.key, c.req)) }()
}

// end abandons the copy unless it was sent. It is called when the original request ends.
func (c *mirrorRequest) end() {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.endLocked()
}

func (c *mirrorRequest) endLocked() {
	if !c.over {
		c.over, c.body = true, nil
		c.count.End(false)
	}
}

// mirror sends r to a replica that is ready now, if there is one, and reports whether it responded.
func (s *Server) mirror(key string, r *http.Request) bool {
	be := s.cfg.Set.View().Named(key)
	if be == nil {
		return false
	}
	ep := be.Pick(rand.Uint64(), s.cfg.Set.Now(), nil)
	if ep == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ep.Replica.Gone(), mirrorTime)
	defer cancel()
	resp, err := s.send(ep, r.WithContext(ctx))
	if err != nil {
		if errors.As(err, new(dialError)) {
			ep.Refused(s.cfg.Set.Now())
		}
		return false
	}
	defer resp.Body.Close()
	_, err = io.CopyN(io.Discard, resp.Body, mirrorResponse)
	return err == nil || errors.Is(err, io.EOF)
}
