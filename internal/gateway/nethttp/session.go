package nethttp

import (
	"context"
	"net/http"
	"strconv"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/affinity"
	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
)

// resolveSession determines x's session. It reports false if it has sent an error response.
func (s *Server) resolveSession(x *exchange, w http.ResponseWriter) bool {
	if x.route.Sessions == nil {
		return true
	}
	if x.affinity = s.cfg.Affinity(x.route.Backend.App, x.route.Backend.Service); x.affinity == nil {
		x.err = upstream.ErrSessions
		write(w, upstream.Failure(x.route.Backend.App+"/"+x.route.Backend.Service, x.err))
		return false
	}
	session, made, err := x.affinity.Name(x.request)
	if err != nil {
		write(w, upstream.Response{Status: http.StatusBadRequest, Text: err.Error()})
		return false
	}
	if x.session = session; made != "" {
		w.Header().Add("Set-Cookie", made)
	}
	return true
}

// pick returns the endpoint for x: its session's, or any.
func (x *exchange) pick(r *http.Request, deadline time.Duration) (*upstream.Endpoint, error) {
	want := upstream.Want{Client: x.request.Client, Deadline: deadline, Avoid: x.last, Bytes: heldBytes(r)}
	if x.affinity == nil {
		return x.backend.Wait(r.Context(), want)
	}
	x.assignment.Leave()
	x.assignment = nil
	assignment, err := x.acquire(r, affinity.Request{Session: x.session, Backends: x.view.Candidates(x.route, x.backend), Want: want})
	if err != nil {
		return nil, err
	}
	x.assignment = assignment
	h := message.HTTP(r.Header)
	if x.affinity.Outgoing(h, x.request, x.session); x.affinity.Owned(x.session) {
		h.Set(affinity.EpochHeader, strconv.FormatInt(assignment.Epoch, 10))
	}
	return assignment.Endpoint, nil
}

// acquire returns the assignment of x's session. Looking up an owner counts as a slow step, except
// for WebSockets: all those of a replica move at once, and must not be refused.
func (x *exchange) acquire(r *http.Request, req affinity.Request) (*affinity.Assignment, error) {
	if !x.affinity.Owned(x.session) || r.Header.Get("Upgrade") != "" {
		return x.affinity.Acquire(r.Context(), req)
	}
	assignment := x.affinity.Known(req)
	if assignment != nil {
		return assignment, nil
	}
	req.Want.Bytes = 0 // whilePending counts them
	err := x.whilePending(r, func(ctx context.Context) (err error) {
		assignment, err = x.affinity.Acquire(ctx, req)
		return err
	})
	return assignment, err
}

// misdirected reports whether a replica rejected x because it does not own the session (421, RFC
// 9110) and x can be resent to the owner.
func (x *exchange) misdirected(resp *http.Response) bool {
	if x.session == "" || resp.StatusCode != http.StatusMisdirectedRequest || !x.body.replayable() {
		return false
	}
	x.assignment.Invalidate()
	x.tries++
	return x.tries <= maxMisdirected
}

// maxMisdirected limits how often a request is resent after a 421 response.
const maxMisdirected = 3

// editResponse applies session affinity to the headers of a replica's response.
func (x *exchange) editResponse(resp *http.Response) error {
	if x.affinity == nil {
		return nil
	}
	return x.affinity.EditResponse(message.HTTP(resp.Header), x.request, x.last.Replica.ID)
}
