package nethttp

import (
	"context"
	"errors"
	"net/http"

	"github.com/holdfast/holdfast/internal/gateway/filter"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
)

// streamWindow is how much of its body an HTTP/2 or HTTP/3 request can send before it is read.
const streamWindow = 256 << 10

// heldBytes returns how much of r's body can accumulate in memory while r waits.
func heldBytes(r *http.Request) int64 {
	switch {
	case r.ProtoMajor < 2:
		return 0
	case r.ProtoMajor == 3 && r.ContentLength < 0 && (r.Method == http.MethodGet || r.Method == http.MethodHead):
		return 0 // quic-go reports an unknown length also for a request without a body
	case r.ContentLength < 0:
		return streamWindow
	}
	return min(r.ContentLength, streamWindow)
}

// whilePending runs work, a slow step of x's request r, within the backend's limit for such steps.
// It returns upstream.ErrHoldFull if there is no room, or if another client displaces x and work
// is canceled.
func (x *exchange) whilePending(r *http.Request, work func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(r.Context())
	defer cancel(nil)
	w := &upstream.Waiter{Client: x.request.Client, Bytes: heldBytes(r), Wake: func() { cancel(upstream.ErrHoldFull) }}
	if err := x.backend.AddPending(w); err != nil {
		x.backend.Refused.Add(1)
		return err
	}
	defer x.backend.RemovePending(w)
	err := work(ctx)
	if err != nil && errors.Is(context.Cause(ctx), upstream.ErrHoldFull) {
		x.backend.Refused.Add(1)
		return upstream.ErrHoldFull
	}
	return err
}

// admit runs the request filters of x's route. It returns the response that rejects r, or nil.
func (x *exchange) admit(r *http.Request) *filter.Response {
	chain := x.route.Filter
	rejection, rest, decided := chain.AdmitNow(x.request)
	if decided {
		return rejection
	}
	x.err = x.whilePending(r, func(ctx context.Context) error {
		rejection = chain.Admit(ctx, x.request, rest)
		return ctx.Err()
	})
	if x.err != nil {
		return FilterResponse(upstream.Failure(x.route.Backend.Owner(), x.err))
	}
	return rejection
}
