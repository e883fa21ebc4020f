package nethttp

import (
	"net/http"
	"strconv"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/affinity"
	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
)

// seatFor finds out which session x is of. It reports false when it answered itself.
func (s *Server) seatFor(x *exchange, w http.ResponseWriter) bool {
	if x.route.Sessions == nil {
		return true
	}
	if x.affinity = s.cfg.Affinity(x.route.Backend.App, x.route.Backend.Service); x.affinity == nil {
		x.err = upstream.ErrSessions
		write(w, upstream.Failure(x.route.Backend.App+"/"+x.route.Backend.Service, x.err))
		return false
	}
	session, made, err := x.affinity.Name(x.asked)
	if err != nil {
		write(w, upstream.Answer{Status: http.StatusBadRequest, Text: err.Error()})
		return false
	}
	if x.session = session; made != "" {
		w.Header().Add("Set-Cookie", made)
	}
	return true
}

// pick returns the endpoint that answers x: any, or its session's.
func (x *exchange) pick(r *http.Request, deadline time.Duration) (*upstream.Endpoint, error) {
	want := upstream.Want{Client: x.asked.Client, Deadline: deadline, Avoid: x.last}
	if x.affinity == nil {
		return x.backend.Wait(r.Context(), want)
	}
	x.seat.Leave()
	x.seat = nil
	seat, err := x.affinity.Acquire(r.Context(), affinity.Request{Session: x.session, Backends: x.view.Answering(x.route, x.backend), Want: want})
	if err != nil {
		return nil, err
	}
	x.seat = seat
	h := message.HTTP(r.Header)
	if x.affinity.Outgoing(h, x.asked, x.session); x.affinity.Owned(x.session) {
		h.Set(affinity.EpochHeader, strconv.FormatInt(seat.Epoch, 10))
	}
	return seat.Endpoint, nil
}

// misdirected reports whether a replica refused x because it does not own the session (421, RFC 9110), and x may be sent
// to the one that does.
func (x *exchange) misdirected(resp *http.Response) bool {
	if x.session == "" || resp.StatusCode != http.StatusMisdirectedRequest || !x.body.replayable() {
		return false
	}
	x.seat.Mistaken()
	x.tries++
	return x.tries <= maxMisdirected
}

// maxMisdirected is how often a request is sent on to another owner.
const maxMisdirected = 3

// answer makes the client's answer of a replica's.
func (x *exchange) answer(resp *http.Response) error {
	if x.affinity == nil {
		return nil
	}
	return x.affinity.Answer(message.HTTP(resp.Header), x.asked, x.last.Replica.ID)
}
