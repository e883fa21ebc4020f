package eventloop

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"unsafe"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/gateway/affinity"
	"github.com/holdfast/holdfast/internal/gateway/filter"
	"github.com/holdfast/holdfast/internal/gateway/http1"
	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/internal/gateway/route"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
)

// visit is what an exchange has of whose request more matters than host and path: its route asks for more, has a filter,
// sessions or a canary, or its path is not route.Plain.
// The head is copied once, so that whatever must wait (a password, a token's keys, the owner of a
// session) can be left to a goroutine, which mails the loop what came of it:
//
//	begin ─► beginVisit ─► filter ─┬───────────────► enter ─► dispatch ─► pick ─┬─────────► sendTo
//	                               └─► goroutine ──► turnAway                   └─► seek ──► seated
type visit struct {
	message.Request
	fields   message.Fields // Header
	trace    []byte         // lines that tell the replica of the trace
	affinity *affinity.Affinity
	session  string                  // "": none
	made     string                  // the cookie with the session's new name, for the client; "": none
	seat     *affinity.Seat          // of this try
	end      context.CancelCauseFunc // of what goes on in a goroutine; nil: nothing does
	shared   bool                    // a goroutine has or had it
	mistaken int                     // replicas that said they do not own the session

	// In the exchange's buf: the line with the session's epoch, and what comes after the head.
	epochAt, headEnd int

	next *visit // free one
}

// maxMistaken is how often a request is sent on to another owner.
const maxMistaken = 3

// visitOf returns a copy of the request in l.req, whose head is at the start of data.
func (l *loop) visitOf(c *conn, data []byte) *visit {
	v := l.visits
	if v == nil {
		v = &visit{}
	} else {
		l.visits = v.next
	}
	req := &l.req
	head := string(data[:req.Size])
	part := func(p []byte) string { // the copy of a part of data: it ends where data does
		at := cap(data) - cap(p)
		return head[at : at+len(p)]
	}
	*v = visit{fields: v.fields[:0], trace: v.trace[:0]}
	req.Each(data, func(name, value []byte) {
		if !http1.Folded(name, "host") {
			v.fields = append(v.fields, message.Field{Name: part(name), Value: part(value)})
		}
	})
	if req.Upgrade != nil {
		v.fields = append(v.fields, message.Field{Name: "Upgrade", Value: part(req.Upgrade)})
	}
	v.Request = message.Request{
		Method: part(req.Method), Path: part(req.Path), Client: c.client.Addr().Unmap().WithZone(""), Secure: c.site.TLS != nil,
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

// freeVisit takes a visit back that no goroutine knows.
func (l *loop) freeVisit(v *visit) {
	if v != nil && !v.shared {
		v.next, l.visits = l.visits, v
	}
}

// dropVisit ends v's part in its session, and what goes on for it.
func (l *loop) dropVisit(v *visit) {
	v.seat.Leave()
	if v.end != nil {
		v.end(nil)
	}
	l.freeVisit(v)
}

// stays reports whether the loops serve a request of r, which is in l.req.
func (l *loop) stays(r *route.Route) bool {
	if r.Sessions != nil && r.Sessions.Mode == holdfast.OwnedSessions && l.req.Upgrade != nil {
		return false // a WebSocket may outlive its session's owner
	}
	return !r.Std
}

// beginVisit begins x, which has a visit. The head in l.req is at the start of data.
func (l *loop) beginVisit(x *exchange, data []byte, t traced) {
	c, v, r := x.front, x.visit, x.route
	x.describe(&l.req)
	v.trace = t.append(v.trace, &l.req, data)
	x.view.Traffic(r).Begin()
	l.consume(c, data, l.req.Size)
	if c.phase = waiting; !x.sentAll {
		c.phase = readBody
	}
	if r.Canary.Takes(&v.Request) {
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

// elsewhere has work, which may take its time, done by a goroutine while x waits, and then the loop go on with what it
// returned; gone is called when x is over by then. ctx ends with x, or when x is to wait no longer, as its cause says.
func elsewhere[T any](l *loop, x *exchange, work func(ctx context.Context) T, resume func(ctx context.Context, done T), gone func(done T)) {
	id, v, b := x.id, x.visit, x.backend
	ctx, end := context.WithCancelCause(context.Background())
	aside := &upstream.Waiter{Client: x.front.client.Addr(), Bytes: x.mayHold(), Wake: func() { end(upstream.ErrHoldFull) }}
	if err := b.Aside(aside); err != nil {
		end(err)
		b.Refused.Add(1)
		l.fail(x, err)
		return
	}
	v.end, v.shared = end, true
	l.wheel.set(x.front, never)
	go func() {
		done := work(ctx)
		b.Back(aside)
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

// admit takes x through the rest of its route's filter, which may take its time.
func (l *loop) admit(x *exchange, rest int) {
	v, chain := x.visit, x.route.Filter
	elsewhere(l, x, func(ctx context.Context) *filter.Answer {
		return chain.Admit(ctx, &v.Request, rest)
	}, func(ctx context.Context, a *filter.Answer) {
		if err := context.Cause(ctx); errors.Is(err, upstream.ErrHoldFull) {
			x.backend.Refused.Add(1)
			l.fail(x, err)
			return
		}
		l.admitted(x, a)
	}, func(*filter.Answer) {})
}

func (l *loop) admitted(x *exchange, a *filter.Answer) {
	if a != nil {
		l.turnAway(x, a)
		return
	}
	l.enter(x)
}

// enter sends x, which its filter let pass, on to a replica.
func (l *loop) enter(x *exchange) {
	v, r := x.visit, x.route
	if r.Sessions != nil {
		if v.affinity = l.srv.cfg.Affinity(r.Backend.App, r.Backend.Service); v.affinity == nil {
			l.fail(x, upstream.ErrSessions)
			return
		}
		var err error
		if v.session, v.made, err = v.affinity.Name(&v.Request); err != nil {
			l.turnAway(x, filter.Plain(http.StatusBadRequest, err.Error()))
			return
		}
		x.keep = x.keep || v.session != "" // who does not own the session has done nothing
	}
	x.backend.Earn()
	l.appendVisit(x)
	if l.takeBody(x) {
		l.dispatch(x)
	}
}

// turnAway gives x's client an answer of the filter's.
func (l *loop) turnAway(x *exchange, a *filter.Answer) {
	if x.buf = x.buf[:0]; !l.takeBody(x) {
		return
	}
	x.status, x.reusable = int32(a.Status), false
	l.end(x, a)
}

// takeBody moves what came of x's body with its head to what is sent. It reports false when x is over.
func (l *loop) takeBody(x *exchange) bool {
	c := x.front
	if c.stream != nil || len(c.in) == 0 || x.sentAll {
		return true
	}
	n, err := x.take(c.in)
	if err != nil {
		l.badBody(x, err.(*http1.Error))
		return false
	}
	x.buf = append(x.buf, c.in[:n]...)
	l.used(c, n)
	if x.sentAll {
		c.phase = waiting
	}
	return !l.tooLong(x)
}

// tooLong ends x if its body is longer than its route takes.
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

// appendVisit appends x's head as the replica gets it.
func (l *loop) appendVisit(x *exchange) {
	v, out, host := x.visit, l.fields[:0], x.visit.Host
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
	x.buf = appendForwarded(to, viewOf(v.Host), &out, v.Client, x.front.site.scheme)
	v.epochAt, v.headEnd = len(x.buf)-len(crlf), len(x.buf)
	l.fields = out[:0]
}

// viewOf views s as bytes without a copy, to be read.
func viewOf(s string) []byte { return unsafe.Slice(unsafe.StringData(s), len(s)) }

// pick chooses the replica that x goes to: its session's or any. later is true when that is looked for elsewhere.
func (l *loop) pick(x *exchange) (ep *upstream.Endpoint, later bool) {
	v := x.visit
	if v == nil || v.affinity == nil {
		return x.backend.Pick(l.rand(), l.now, x.avoid), false
	}
	v.seat.Leave()
	v.seat = nil
	r := affinity.Request{
		Session: v.session, Backends: x.view.Answering(x.route, x.backend),
		Want: upstream.Want{Client: v.Client, Deadline: x.since + x.backend.HoldFor(l.srv.cfg.Limits.HoldFor), Avoid: x.avoid},
	}
	if seat := v.affinity.Known(r); seat != nil {
		l.sit(x, seat)
		return seat.Endpoint, false
	}
	if v.affinity.Owned(v.session) {
		l.seek(x, r)
		return nil, true
	}
	return x.backend.Pick(l.rand(), l.now, x.avoid), false
}

// found is what came of the search for a session's owner.
type found struct {
	seat *affinity.Seat
	err  error
}

// seek looks for the owner of x's session, or makes a replica its owner.
func (l *loop) seek(x *exchange, r affinity.Request) {
	a := x.visit.affinity
	elsewhere(l, x, func(ctx context.Context) found {
		seat, err := a.Acquire(ctx, r)
		return found{seat, err}
	}, func(_ context.Context, f found) { l.seated(x, f.seat, f.err) }, func(f found) { giveUp(f.seat) })
}

// giveUp frees a seat that nobody wants any more.
func giveUp(s *affinity.Seat) {
	if s != nil {
		s.Done()
		s.Leave()
	}
}

func (l *loop) seated(x *exchange, seat *affinity.Seat, err error) {
	switch {
	case err != nil && !x.fallBack():
		l.fail(x, err)
		return
	case err == nil && seat.Taken(): // while the loop was at something else
		giveUp(seat)
	case err == nil:
		l.sit(x, seat)
		if l.sendTo(x, seat.Endpoint) {
			return
		}
	}
	l.dispatch(x)
}

// sit notes x's seat, and tells the replica since when it owns the session.
func (l *loop) sit(x *exchange, seat *affinity.Seat) {
	v := x.visit
	if v.seat = seat; !v.affinity.Owned(v.session) {
		return
	}
	var line [48]byte
	text := append(append(line[:0], affinity.EpochHeader...), ": "...)
	text = append(strconv.AppendInt(text, seat.Epoch, 10), "\r\n\r\n"...)
	x.buf = slices.Replace(x.buf, v.epochAt, v.headEnd, text...)
	v.headEnd = v.epochAt + len(text)
}

// fallBack has the rest of the route's replicas answer what the canary could not, and reports whether it had been asked.
func (x *exchange) fallBack() bool {
	if x.route == nil {
		return false
	}
	was := x.backend
	x.backend = x.view.Backend(x.route)
	return x.backend != was
}

// misdirected sends x on when its replica says that it does not own the session (421, RFC 9110). It reports whether it did.
func (l *loop) misdirected(b *conn) bool {
	x, c := b.x, b.peer
	v := x.visit
	if l.resp.Status != http.StatusMisdirectedRequest || v == nil || v.session == "" || !x.keep || v.mistaken == maxMistaken {
		return false
	}
	v.mistaken++
	x.tries++
	v.seat.Mistaken()
	ep := x.ep
	l.close(b)
	x.back, c.peer, x.ep = nil, nil, nil
	ep.Done()
	l.dispatch(x)
	return true
}

// Sever ends what is in flight at former owners of sessions that were taken over. It may be called from anywhere.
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
			if b.flow.seat.Taken() {
				l.endFlow(b)
			}
		case b.peer != nil && b.x != nil && b.x.visit != nil && b.x.visit.seat.Taken():
			c, gen := b.peer, b.peer.gen
			l.backFailed(b, affinity.ErrMoved)
			l.frontResume(c, gen)
		}
	}
}

// edit puts what of the head in l.resp, which is at the start of data, is passed on to x's client into l.fields.
func (l *loop) edit(x *exchange, data []byte) error {
	l.fields = l.fields[:0]
	l.resp.Each(data, func(name, value []byte) {
		l.fields = append(l.fields, message.Field{Name: text(name), Value: text(value)})
	})
	if v := x.visit; v.affinity != nil {
		if err := v.affinity.Answer(&l.fields, &v.Request, x.ep.Replica.ID); err != nil {
			return err
		}
	}
	x.dress(&l.fields)
	return nil
}

// dress has the rules of x's route change the header of its answer, whoever gives it.
func (x *exchange) dress(h *message.Fields) {
	v := x.visit
	if v == nil {
		return
	}
	if v.made != "" {
		h.Add("Set-Cookie", v.made)
	}
	if x.route.Filter != nil {
		x.route.Filter.Finish(&v.Request, h)
	}
}

// dressLines is dress for a head that is written already.
func (l *loop) dressLines(x *exchange, head []byte) []byte {
	at := slices.Index(head, '\n') + 1
	l.fields = l.fields[:0]
	http1.EachLine([]byte(string(head[at:])), func(name, value []byte) {
		l.fields = append(l.fields, message.Field{Name: text(name), Value: text(value)})
	})
	x.dress(&l.fields)
	return l.fields.Append(head[:at])
}

// end gives x's client an answer of the gateway's own, and forgets x.
func (l *loop) end(x *exchange, a *filter.Answer) {
	x.dress(&a.Header)
	for _, f := range []message.Field{{Name: "Strict-Transport-Security", Value: x.hsts}, {Name: "Alt-Svc", Value: x.altSvc}} {
		if f.Value != "" {
			a.Header.Set(f.Name, f.Value)
		}
	}
	c, again, head := x.front, x.sentAll && !x.lastly && !a.Close, x.head
	l.finish(x)
	l.drop(x)
	l.answer(c, a, head, again)
}
