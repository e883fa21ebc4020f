package nethttp

import (
	"errors"
	"fmt"
	"net/http"

	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
)

// Service returns a transport to the backend with the given key, looked up in the current table for
// each request. Requests count as in flight, are held while no replica is ready, and are retried if
// a replica refuses the connection.
func (s *Server) Service(key string) http.RoundTripper { return service{s, key} }

type service struct {
	*Server
	key string
}

func (t service) RoundTrip(r *http.Request) (*http.Response, error) {
	be := t.cfg.Set.View().Named(t.key)
	if be == nil {
		return nil, fmt.Errorf("reach %s: %w", t.key, upstream.ErrIdle)
	}
	deadline := t.cfg.Set.Now() + be.HoldFor(t.cfg.Limits.HoldFor)
	var last *upstream.Endpoint
	for {
		ep, err := be.Wait(r.Context(), upstream.Want{Client: message.Of(r).Client, Deadline: deadline, Avoid: last})
		if err != nil {
			return nil, fmt.Errorf("reach %s: %w", t.key, err)
		}
		resp, err := t.send(ep, r)
		if err == nil {
			return resp, nil
		}
		now := t.cfg.Set.Now()
		if !errors.As(err, new(dialError)) || r.Body != nil && r.Body != http.NoBody || now >= deadline {
			return nil, fmt.Errorf("reach %s: %w", t.key, err)
		}
		ep.Refused(now)
		last = ep
	}
}

// send sends r to ep, which was picked for it. The request counts as in flight until the response
// body is closed.
func (s *Server) send(ep *upstream.Endpoint, r *http.Request) (*http.Response, error) {
	began := s.cfg.Set.Now()
	resp, err := s.pool(ep).of(r, ep.HTTP2).RoundTrip(r)
	if err != nil {
		ep.Done()
		return nil, err
	}
	now := s.cfg.Set.Now()
	ep.Responded(now-began, now)
	resp.Body = guard(resp.Body, func() {
		ep.Done()
		s.closeIdle(ep)
	})
	return resp, nil
}
