package eventloop

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"unsafe"

	"github.com/holdfast/holdfast/internal/gateway/affinity"
	"github.com/holdfast/holdfast/internal/gateway/filter"
	"github.com/holdfast/holdfast/internal/gateway/http1"
	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/internal/gateway/route"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// requestContext is the extra state of an exchange that needs more of the request than its host
// and path: the route has matchers, filters, sessions or a canary, or the path is not route.Plain.
// The head is copied once, so that blocking work (checking a password, fetching a token's keys,
// finding a session's owner) can run in a goroutine, which posts its result to the loop:
//
//	begin ─► beginWithContext ─► filter ─┬─► enter ─► dispatch ─► pick ─┬─► sendTo
//	                                     └─► goroutine ─► reject        └─► lookupOwner ─► assigned
type requestContext struct {
	message.Request
	fields      message.Fields // backs Header
	trace       []byte         // trace header lines for the replica
	affinity    *affinity.Affinity
	session     string                  // "": none
	newCookie   string                  // Set-Cookie value for a new session, or ""
	assignment  *affinity.Assignment    // for this attempt
	end         context.CancelCauseFunc // cancels the running goroutine; nil if there is none
	shared      bool                    // has been passed to a goroutine
	misdirected int                     // number of 421 responses

	// Offsets in the exchange's buf of the session epoch header and of the end of the head.
	epochAt, headEnd int

	next *requestContext // free list
}

// maxMisdirected limits how often a request is resent after a 421 response.
const maxMisdirected = 3

// newRequestContext copies the request in l.req, whose head is at the start of data.
func (l *loop) newRequestContext(from message.Origin, data []byte) *requestContext {
	v := l.freeContexts
	if v == nil {
		v = &requestContext{}
	} else {
		l.freeContexts = v.next
	}
	req := &l.req
	head := string(data[:req.Size])
	part := func(p []byte) string { // maps a subslice of data to its copy in head
		at := cap(data) - cap(p)
		return head[at : at+len(p)]
	}
	*v = requestContext{fields: v.fields[:0], trace: v.trace[:0]}
	req.Each(data, func(name, value []byte) {
		if !http1.Folded(name, "host") {
			v.fields = append(v.fields, message.Field{Name: part(name), Value: part(value)})
		}
	})
	if req.Upgrade != nil {
		v.fields = append(v.fields, message.Field{Name: "Upgrade", Value: part(req.Upgrade)})
	}
	v.Request = message.Request{
		Method: part(req.Method), Path: part(req.Path), Client: from.Client.Addr().Unmap().WithZone(""), Secure: from.Secure,
		Length: req.Length, Header: &v.fields,
	}
	if len(req.Host) > 0 {
		v.Host = part(req.Host)
	}
	if n := len(req.Path) + 1; n < len(req.Target) {
		v.Query = part(req.Target[n:])
	}
	if req.Chunked {
		v.Length = -1
	}
	return v
}

// freeRequestContext returns v to the free list, unless a goroutine may still refer to it.
func (l *loop) freeRequestContext(v *requestContext) {
	if v != nil && !v.shared {
		v.next, l.freeContexts = l.freeContexts, v
	}
}

// dropRequestContext releases v's session assignment and cancels its goroutine.
func (l *loop) dropRequestContext(v *requestContext) {
	v.assignment.Leave()
	if v.end != nil {
		v.end(nil)
	}
	l.freeRequestContext(v)
}

// supports reports whether the loops can serve the request in l.req on route r.
func (l *loop) supports(r *route.Route) bool {
	if r.Sessions != nil && r.Sessions.Mode == holdfast.OwnedSessions && l.req.Upgrade != nil {
		return false // a WebSocket may outlive its session's owner
	}
	return !r.Std
}

// beginWithContext starts x, which has a requestContext. The head in l.req is at the start of data.
func (l *loop) beginWithContext(x *exchange, data []byte, t traced) {
	c, v, r := x.front, x.reqCtx, x.route
	x.describe(&l.req)
	v.trace = t.append(v.trace, &l.req, data)
	x.view.Traffic(r).Begin()
	l.consume(c, data, l.req.Size)
	if c.phase = waiting; !x.sentAll {
		c.phase = readBody
	}
	if r.Canary.Selects(&v.Request) {
		x.backend = x.view.Backends[r.Canary.Backend.Index]
	}
	if r.Filter == nil {
		l.enter(x)
		return
	}
	x.maxBody = r.Filter.MaxBody()
	a, rest, ok := r.Filter.AdmitNow(&v.Request)
	if !ok {
		l.admit(x, rest)
		return
	}
	l.admitted(x, a)
}

// offload runs work, which may block, in a goroutine while x waits. It then calls resume on the
// loop with the result, or gone if x has ended by then. ctx is canceled when x ends or must stop
// waiting; its cause says which.
func offload[T any](l *loop, x *exchange, work func(ctx context.Context) T, resume func(ctx context.Context, done T), gone func(done T)) {
	id, v, b := x.id, x.reqCtx, x.backend
	ctx, end := context.WithCancelCause(context.Background())
	aside := &upstream.Waiter{Client: x.from.Client.Addr(), Bytes: x.maxHeldBytes(), Wake: func() { end(upstream.ErrHoldFull) }}
	if err := b.AddPending(aside); err != nil {
		end(err)
		b.Refused.Add(1)
		l.fail(x, err)
		return
	}
	v.end, v.shared = end, true
	l.wheel.set(x.front, never)
	go func() {
		done := work(ctx)
		b.RemovePending(aside)
		l.post(func() {
			if x.id != id {
				gone(done)
				return
			}
			c, gen := x.front, x.front.gen
			v.end(nil)
			v.end = nil
			resume(ctx, done)
			l.frontResume(c, gen)
		})
	}()
}

// admit runs the remaining steps of x's filter chain, which may block.
func (l *loop) admit(x *exchange, rest int) {
	v, chain := x.reqCtx, x.route.Filter
	offload(l, x, func(ctx context.Context) *filter.Response {
		return chain.Admit(ctx, &v.Request, rest)
	}, func(ctx context.Context, a *filter.Response) {
		if err := context.Cause(ctx); errors.Is(err, upstream.ErrHoldFull) {
			x.backend.Refused.Add(1)
			l.fail(x, err)
			return
		}
		l.admitted(x, a)
	}, func(*filter.Response) {})
}

func (l *loop) admitted(x *exchange, a *filter.Response) {
	if a != nil {
		l.reject(x, a)
		return
	}
	l.enter(x)
}

// enter dispatches x after its filters have admitted it.
func (l *loop) enter(x *exchange) {
	v, r := x.reqCtx, x.route
	if r.Sessions != nil {
		if v.affinity = l.srv.cfg.Affinity(r.Backend.App, r.Backend.Service); v.affinity == nil {
			l.fail(x, upstream.ErrSessions)
			return
		}
		var err error
		if v.session, v.newCookie, err = v.affinity.Name(&v.Request); err != nil {
			l.reject(x, filter.Plain(http.StatusBadRequest, err.Error()))
			return
		}
		x.keep = x.keep || v.session != "" // safe to resend: a replica that does not own the session does nothing
	}
	x.backend.Earn()
	l.appendContextHead(x)
	if l.takeBody(x) {
		l.dispatch(x)
	}
}

// reject sends x's client a response from a filter.
func (l *loop) reject(x *exchange, a *filter.Response) {
	if x.buf = x.buf[:0]; !l.takeBody(x) {
		return
	}
	x.status, x.reusable = int32(a.Status), false
	l.end(x, a)
}

// takeBody moves body bytes that arrived with the head to x.buf. It reports false if x has ended.
func (l *loop) takeBody(x *exchange) bool {
	c := x.front
	if c.stream != nil || len(c.in) == 0 || x.sentAll {
		return true
	}
	n, err := x.take(c.in)
	if err != nil {
		l.badBody(x, err.(*http1.Error)) //nolint:errorlint // the parser never wraps its errors
		return false
	}
	x.buf = append(x.buf, c.in[:n]...)
	l.used(c, n)
	if x.sentAll {
		c.phase = waiting
	}
	return !l.tooLong(x)
}

// tooLong ends x and reports true if its body exceeds the route's limit.
func (l *loop) tooLong(x *exchange) bool {
	if x.maxBody == 0 || x.body() <= x.maxBody {
		return false
	}
	if x.started {
		l.abort(x.front)
		return true
	}
	a := filter.TooLarge(x.maxBody)
	x.status, x.reusable = int32(a.Status), false
	l.end(x, a)
	return true
}

// appendContextHead builds the request head for the replica from x's requestContext.
func (l *loop) appendContextHead(x *exchange) {
	v, out, host := x.reqCtx, l.fields[:0], x.reqCtx.Host
	for _, f := range v.fields {
		if !http1.Special(viewOf(f.Name)) {
			out = append(out, f)
		}
	}
	path, chain := x.route.StripPath(v.Path), x.route.Filter
	if chain != nil {
		path, host = chain.Path(path), chain.Outgoing(&out, host)
	}
	if v.affinity != nil {
		v.affinity.Outgoing(&out, &v.Request, v.session)
	}
	to := append(append(append(x.buf, v.Method...), ' '), path...)
	if v.Query != "" {
		to = append(append(to, '?'), v.Query...)
	}
	to = append(append(append(to, " HTTP/1.1\r\nHost: "...), host...), crlf...)
	to = out.Append(to)
	to = append(x.appendBodyHead(to), v.trace...)
	x.buf = appendForwarded(to, viewOf(v.Host), &out, v.Client, x.from.Scheme())
	v.epochAt, v.headEnd = len(x.buf)-len(crlf), len(x.buf)
	l.fields = out[:0]
}

// viewOf converts s to a read-only byte slice without copying.
func viewOf(s string) []byte { return unsafe.Slice(unsafe.StringData(s), len(s)) }

// pick chooses x's replica: its session's, or any. later is true if the lookup continues in a
// goroutine.
func (l *loop) pick(x *exchange) (ep *upstream.Endpoint, later bool) {
	v := x.reqCtx
	if v == nil || v.affinity == nil {
		return x.backend.Pick(l.rand(), l.now, x.avoid), false
	}
	v.assignment.Leave()
	v.assignment = nil
	r := affinity.Request{
		Session: v.session, Backends: x.view.Candidates(x.route, x.backend),
		Want: upstream.Want{Client: v.Client, Deadline: x.since + x.backend.HoldFor(l.srv.cfg.Limits.HoldFor), Avoid: x.avoid},
	}
	if assignment := v.affinity.Known(r); assignment != nil {
		l.bind(x, assignment)
		return assignment.Endpoint, false
	}
	if v.affinity.Owned(v.session) {
		l.lookupOwner(x, r)
		return nil, true
	}
	return x.backend.Pick(l.rand(), l.now, x.avoid), false
}

// lookupResult is the result of looking up a session's owner.
type lookupResult struct {
	assignment *affinity.Assignment
	err        error
}

// lookupOwner finds or assigns the owner of x's session.
func (l *loop) lookupOwner(x *exchange, r affinity.Request) {
	a := x.reqCtx.affinity
	offload(l, x, func(ctx context.Context) lookupResult {
		assignment, err := a.Acquire(ctx, r)
		return lookupResult{assignment, err}
	}, func(_ context.Context, f lookupResult) { l.assigned(x, f.assignment, f.err) }, func(f lookupResult) { releaseAssignment(f.assignment) })
}

// releaseAssignment releases an assignment that will not be used.
func releaseAssignment(s *affinity.Assignment) {
	if s != nil {
		s.Done()
		s.Leave()
	}
}

func (l *loop) assigned(x *exchange, assignment *affinity.Assignment, err error) {
	switch {
	case err != nil && !x.fallBack():
		l.fail(x, err)
		return
	case err == nil && assignment.TakenOver(): // taken over while the result was queued
		releaseAssignment(assignment)
	case err == nil:
		l.bind(x, assignment)
		if l.sendTo(x, assignment.Endpoint) {
			return
		}
	}
	l.dispatch(x)
}

// bind records x's assignment and, for an owned session, sets the epoch header for the replica.
func (l *loop) bind(x *exchange, assignment *affinity.Assignment) {
	v := x.reqCtx
	if v.assignment = assignment; !v.affinity.Owned(v.session) {
		return
	}
	var line [48]byte
	text := append(append(line[:0], affinity.EpochHeader...), ": "...)
	text = append(strconv.AppendInt(text, assignment.Epoch, 10), "\r\n\r\n"...)
	x.buf = slices.Replace(x.buf, v.epochAt, v.headEnd, text...)
	v.headEnd = v.epochAt + len(text)
}

// fallBack switches x from the canary to the route's stable backend. It reports whether x was on
// the canary.
func (x *exchange) fallBack() bool {
	if x.route == nil {
		return false
	}
	was := x.backend
	x.backend = x.view.Backend(x.route)
	return x.backend != was
}

// misdirected resends x if its replica responds that it does not own the session (421, RFC 9110).
// It reports whether it did.
func (l *loop) misdirected(b *conn) bool {
	x, c := b.x, b.peer
	v := x.reqCtx
	if l.resp.Status != http.StatusMisdirectedRequest || v == nil || v.session == "" || !x.keep || v.misdirected == maxMisdirected {
		return false
	}
	v.misdirected++
	x.tries++
	v.assignment.Invalidate()
	ep := x.ep
	l.close(b)
	x.back, c.peer, x.ep = nil, nil, nil
	ep.Done()
	l.dispatch(x)
	return true
}

// Sever aborts in-flight traffic to the previous owners of sessions that were taken over. Safe for
// concurrent use.
func (s *Server) Sever() {
	for _, l := range s.loops {
		l.post(l.sever)
	}
}

func (l *loop) sever() {
	for _, b := range l.conns {
		switch {
		case b == nil || b.front:
		case b.flow != nil:
			if b.flow.assignment.TakenOver() {
				l.endFlow(b)
			}
		case b.peer != nil && b.x != nil && b.x.reqCtx != nil && b.x.reqCtx.assignment.TakenOver():
			c, gen := b.peer, b.peer.gen
			l.backFailed(b, affinity.ErrMoved)
			l.frontResume(c, gen)
		}
	}
}

// edit fills l.fields with the response headers for x's client. The head is in l.resp and at the
// start of data.
func (l *loop) edit(x *exchange, data []byte) error {
	l.fields = l.fields[:0]
	l.resp.Each(data, func(name, value []byte) {
		l.fields = append(l.fields, message.Field{Name: text(name), Value: text(value)})
	})
	if v := x.reqCtx; v.affinity != nil {
		if err := v.affinity.EditResponse(&l.fields, &v.Request, x.ep.Replica.ID); err != nil {
			return err
		}
	}
	x.editHeader(&l.fields)
	return nil
}

// editHeader applies the route's header rules to a response, whether it comes from a replica or
// from the gateway.
func (x *exchange) editHeader(h *message.Fields) {
	v := x.reqCtx
	if v == nil {
		return
	}
	if v.newCookie != "" {
		h.Add("Set-Cookie", v.newCookie)
	}
	if x.route.Filter != nil {
		x.route.Filter.Finish(&v.Request, h)
	}
}

// editHead is like editHeader for a serialized head.
func (l *loop) editHead(x *exchange, head []byte) []byte {
	at := slices.Index(head, '\n') + 1
	l.fields = l.fields[:0]
	http1.EachLine([]byte(string(head[at:])), func(name, value []byte) {
		l.fields = append(l.fields, message.Field{Name: text(name), Value: text(value)})
	})
	x.editHeader(&l.fields)
	return l.fields.Append(head[:at])
}

// end sends x's client a response generated by the gateway and frees x.
func (l *loop) end(x *exchange, a *filter.Response) {
	x.editHeader(&a.Header)
	for _, f := range []message.Field{{Name: "Strict-Transport-Security", Value: x.hsts}, {Name: "Alt-Svc", Value: x.altSvc}} {
		if f.Value != "" {
			a.Header.Set(f.Name, f.Value)
		}
	}
	c, again, head := x.front, x.sentAll && !x.closeAfter && !a.Close, x.head
	l.finish(x)
	l.drop(x)
	l.reply(c, a, head, again)
}
