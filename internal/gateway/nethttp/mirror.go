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

// Bounds of a copy.
const (
	mirrorBody   = 64 << 10 // a request with a longer body is not copied
	mirrorAnswer = 1 << 20  // read of an answer, so that its connection can be used again
	mirrorTime   = 10 * time.Second
)

// MirrorHeader tells a replica that the request is a copy: whatever it answers is dropped. Its value is the service that
// answers the client.
const MirrorHeader = "X-Holdfast-Mirror"

// copied is the copy of a request for the service that mirrors its route. It is sent when the whole request has been:
// the real one waits for nothing. A nil copied does nothing.
type copied struct {
	srv   *Server
	key   string // of the backend that gets it
	from  string // the service that answers the client
	count *upstream.Mirror

	mu     sync.Mutex
	req    *http.Request // as a replica gets it
	body   []byte
	length int64 // of the whole body; -1 while it is not known
	over   bool  // sent, or given up
}

// copyOf returns the copy to make of r, or nil: its route has no mirror, this one is not of the share, it is too long or
// there are too many.
func (s *Server) copyOf(x *exchange, r *http.Request) *copied {
	spec := x.route.Spec
	if spec == nil || spec.Mirror == nil || rand.IntN(100) >= spec.Mirror.Percent || r.Header.Get("Upgrade") != "" {
		return nil
	}
	count := &x.view.Backend(x.route).Mirror
	if !count.Begin() {
		return nil
	}
	be := x.route.Backend
	c := &copied{
		srv: s, key: route.InnerKey(be.App, spec.Mirror.Service, spec.Mirror.Port), from: be.Service, count: count, length: r.ContentLength,
	}
	if c.length > mirrorBody {
		c.end()
	}
	return c
}

// head takes the head of the request as a replica gets it.
func (c *copied) head(r *http.Request) {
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
func (c *copied) tee(body io.Reader) io.Reader {
	if c == nil {
		return body
	}
	return teeReader{c, body}
}

type teeReader struct {
	copy *copied
	from io.Reader
}

func (t teeReader) Read(p []byte) (int, error) {
	n, err := t.from.Read(p)
	t.copy.read(p[:n], err)
	return n, err
}

// read takes the next part of the body.
func (c *copied) read(p []byte, err error) {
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

// sendLocked sends the copy once all of it is there.
func (c *copied) sendLocked() {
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

// end gives the copy up if it was not sent: its request has ended.
func (c *copied) end() {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.endLocked()
}

func (c *copied) endLocked() {
	if !c.over {
		c.over, c.body = true, nil
		c.count.End(false)
	}
}

// mirror sends r to a replica that is ready now, if there is one, and reports whether it answered.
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
	resp, err := s.ask(ep, r.WithContext(ctx))
	if err != nil {
		if errors.As(err, new(dialError)) {
			ep.Refused(s.cfg.Set.Now())
		}
		return false
	}
	defer resp.Body.Close()
	_, err = io.CopyN(io.Discard, resp.Body, mirrorAnswer)
	return err == nil || errors.Is(err, io.EOF)
}
