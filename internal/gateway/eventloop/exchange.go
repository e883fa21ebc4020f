package eventloop

import (
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/gateway/access"
	"github.com/holdfast/holdfast/internal/gateway/http1"
	"github.com/holdfast/holdfast/internal/gateway/http2"
	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/internal/gateway/route"
	"github.com/holdfast/holdfast/internal/gateway/trace"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/sys/epoll"
	"github.com/holdfast/holdfast/internal/sys/handover"
)

// exchange is one in-flight request and its response.
type exchange struct {
	id      uint64 // lets a late wake-up detect that the exchange was reused
	front   *conn
	back    *conn
	view    *upstream.View
	route   *route.Route
	from    message.Origin
	backend *upstream.Backend
	ep      *upstream.Endpoint // counts this exchange as in flight
	last    *upstream.Endpoint // last endpoint tried
	avoid   *upstream.Endpoint
	waiter  upstream.Waiter
	entry   *access.Entry   // nil if not logged
	span    *trace.Span     // nil if not traced
	reqCtx  *requestContext // nil unless more of the request than host and path is needed
	file    *fileBody       // nil unless a static file is being sent
	next    *exchange       // free list
	since   time.Duration
	began   time.Duration // start of this attempt
	in, out int64
	hsts    string // Strict-Transport-Security value for the response, or ""
	altSvc  string // Alt-Svc value for the response, or ""

	// The request as sent to the replica.
	buf  []byte // the head, plus body bytes that are unsent or kept for a retry
	left int64  // body bytes remaining, if not chunked
	// maxBody is the body size limit; 0 means none.
	maxBody int64
	chunks  http1.Chunks
	sent    int32 // bytes of buf already sent
	tries   int32

	// The response.
	status int32
	reply  extent
	whole  int // size of a response that is being buffered in full, or 0

	// Request flags.
	keep       bool // buf holds everything that was sent
	sentAll    bool // the whole request has been read from the client
	touched    bool // data was sent in this attempt
	idempotent bool
	head       bool // the method is HEAD
	upgrade    bool
	closeAfter bool // close the client connection after the response
	chunked    bool
	sized      bool // the request has a Content-Length
	fresh      bool // do not use a pooled connection
	held       bool // waiting for a replica
	waited     bool

	// Response flags.
	started  bool // the head has been forwarded
	received bool // some response data has arrived
	reusable bool // the replica connection can be reused
	tcp      bool // a TCP relay, not HTTP
	orphan   bool // the replica is gone; only data that it already sent remains
}

func (l *loop) newExchange(c *conn) *exchange {
	x := l.xfree
	if x == nil {
		x = &exchange{}
	} else {
		l.xfree = x.next
	}
	l.serial++
	*x = exchange{id: l.serial, front: c, from: message.Origin{Client: c.client}, buf: l.buffer(), since: l.now}
	c.x = x
	return x
}

// drop frees x.
func (l *loop) drop(x *exchange) {
	if x.held {
		x.backend.Unhold(&x.waiter)
	}
	l.putBuffer(x.buf)
	if x.file != nil {
		l.putFileBody(x.file)
	}
	if x.span != nil {
		l.srv.cfg.Tracer.Drop(x.span)
	}
	if x.reqCtx != nil {
		l.dropRequestContext(x.reqCtx)
	}
	x.front.x = nil
	*x = exchange{next: l.xfree}
	l.xfree = x
}

// describe copies the properties of req that are needed later.
func (x *exchange) describe(req *http1.Request) {
	method := text(req.Method)
	x.idempotent = upstream.Idempotent(method)
	x.keep = x.idempotent
	x.head = method == "HEAD"
	x.closeAfter = req.Close
	x.upgrade = isWebSocket(req.Upgrade)
	x.chunked, x.sized, x.left = req.Chunked, req.Sized, req.Length
	x.sentAll = !req.HasBody()
}

// take scans p as the next part of the request body and returns how many bytes belong to the body.
func (x *exchange) take(p []byte) (int, error) {
	if x.sentAll {
		return 0, nil
	}
	n := int(min(x.left, int64(len(p))))
	if x.chunked {
		var err error
		if n, x.sentAll, err = x.chunks.Scan(p); err != nil {
			return 0, err
		}
	} else {
		x.left -= int64(n)
		x.sentAll = x.left == 0
	}
	x.in += int64(n)
	return n, nil
}

// body returns the length of the request body so far.
func (x *exchange) body() int64 {
	if x.chunked && x.front.stream == nil {
		return x.chunks.Data
	}
	return x.in
}

// dispatch picks a replica for x and starts sending. If there is none, it holds or fails x.
func (l *loop) dispatch(x *exchange) {
	x.sent, x.touched, x.received, x.whole = 0, false, false, 0
	for {
		if x.waited && l.now-x.since >= x.backend.HoldFor(l.srv.cfg.Limits.HoldFor) {
			x.backend.Refused.Add(1)
			l.fail(x, upstream.ErrHoldTimeout)
			return
		}
		ep, later := l.pick(x)
		if later || ep != nil && l.sendTo(x, ep) || ep == nil && l.hold(x) {
			return
		}
	}
}

// sendTo sends x to ep, which was picked for it. It reports false if connecting failed immediately.
func (l *loop) sendTo(x *exchange, ep *upstream.Endpoint) bool {
	x.ep, x.last, x.began = ep, ep, l.now
	if ep.Site != nil {
		l.serveHeld(x)
		return true
	}
	if b := l.pooled(x); b != nil {
		l.attach(x, b)
		b.phase = responseHead
		l.sendRequest(x)
		return true
	}
	if l.connect(x) {
		return true
	}
	x.waited = true // limit retries by the hold timeout
	return false
}

// hold queues x until a replica is usable. It reports false if the caller should pick again
// instead.
func (l *loop) hold(x *exchange) bool {
	id := x.id
	x.waiter.Client, x.waiter.Bytes = x.from.Client.Addr(), x.maxHeldBytes()
	x.waiter.Wake = func() { l.post(func() { l.wake(x, id) }) }
	queued, err := x.backend.Hold(&x.waiter, l.now)
	switch {
	case err != nil && x.fallBack():
		return false
	case err != nil:
		x.backend.Refused.Add(1)
		l.fail(x, err)
		return true
	case !queued:
		return false
	}
	if !x.waited {
		x.backend.Held.Add(1)
	}
	x.held, x.waited = true, true
	l.wheel.set(x.front, x.since+x.backend.HoldFor(l.srv.cfg.Limits.HoldFor))
	return true
}

// maxHeldBytes returns how much memory x may use while it waits.
func (x *exchange) maxHeldBytes() int64 {
	n := int64(cap(x.buf))
	if x.front.stream != nil && !x.sentAll {
		n += http2.StreamWindow
	}
	return n
}

// wake dispatches a held exchange again, unless x has been reused since it had this id.
func (l *loop) wake(x *exchange, id uint64) {
	if x.id != id || !x.held {
		return
	}
	x.held = false
	c := x.front
	gen := c.gen
	l.dispatch(x)
	l.frontResume(c, gen)
}

// connect starts connecting to x's endpoint. It reports false if that fails immediately.
func (l *loop) connect(x *exchange) bool {
	var from epoll.Origin // unset for HTTP: those connections are shared between clients
	if x.tcp {
		from = origin(x.front.client, x.ep)
	}
	fd, err := epoll.Connect(x.ep.Addr, from)
	if err == nil {
		if b := l.open(fd, bothEvents); b != nil {
			b.phase = connecting
			l.attach(x, b)
			l.wheel.set(x.front, never)
			l.setTimeout(b, l.srv.cfg.Limits.Connect)
			return true
		}
	}
	x.ep.Refused(l.now)
	x.ep.Done()
	x.avoid, x.ep = x.ep, nil
	return false
}

func (l *loop) attach(x *exchange, b *conn) {
	x.back, b.ep, b.peer, x.front.peer = b, x.ep, x.front, b
	b.x = x
}

// sendRequest sends the unsent part of x.buf.
func (l *loop) sendRequest(x *exchange) {
	for b := x.back; int(x.sent) < len(x.buf); {
		n, errno := epoll.Send(b.fd, x.buf[x.sent:])
		switch {
		case errno == unix.EAGAIN:
			l.arm(b)
			l.setTimeout(x.front, l.srv.cfg.Limits.Response)
			return
		case errno == unix.EINTR:
			continue
		case errno != 0:
			b.readable = true // the replica may have responded before closing; prefer the response
			l.backRead(b)
			return
		}
		x.sent += int32(n)
		x.touched = true
	}
	if !x.keep {
		x.buf, x.sent = x.buf[:0], 0
	}
	switch {
	case x.started:
	case x.sentAll:
		l.setTimeout(x.front, x.route.Timeout(l.srv.cfg.Limits.Response))
	default:
		l.setTimeout(x.front, l.srv.cfg.Limits.Stall)
	}
}

// sendBody sends p, the next part of x's body, and keeps it if x may be retried. It reports whether
// the same attempt is still in progress.
func (l *loop) sendBody(x *exchange, p []byte) bool {
	if len(p) == 0 {
		return true
	}
	if x.keep && len(x.buf)+len(p) > l.srv.cfg.Limits.ReplayBytes {
		x.keep, x.buf, x.sent = false, x.buf[:0], 0
	}
	c, back, gen := x.front, x.back, x.front.gen
	x.buf = append(x.buf, p...)
	l.sendRequest(x)
	return c.gen == gen && c.x == x && x.back == back
}

// finish records x's statistics and releases its replica connection and endpoint.
func (l *loop) finish(x *exchange) {
	if b := x.back; b != nil {
		if b.phase == connecting || !x.tcp && !x.received && !x.started {
			b.ep.Unanswered()
		}
		b.peer, b.x = nil, nil
		l.putIdle(b, x.reusable && x.sentAll)
	}
	x.front.peer = nil
	if x.ep != nil {
		x.ep.Done()
	}
	took := l.now - x.since
	if x.tcp {
		if x.last != nil {
			x.last.Traffic.Bytes(x.in, x.out)
		}
		return
	}
	if x.route != nil { // nil if it started in the previous gateway
		x.view.Traffic(x.route).Count(int(x.status), took, x.in, x.out)
	}
	if x.last != nil {
		x.last.Traffic.Count(int(x.status), took, x.in, x.out)
		x.last.RecordResult(x.status < 500, l.now)
	}
	if x.entry != nil {
		l.log(x, took)
	}
	if x.span != nil {
		l.endSpan(x, took)
	}
}

// complete ends an exchange whose response has been forwarded.
func (l *loop) complete(x *exchange) {
	c := x.front
	whole := x.sentAll
	last := x.closeAfter || c.site.closing || !whole
	l.finish(x)
	l.drop(x)
	l.nextRequest(c, last)
}

// nextRequest makes c ready for its next request, or closes it.
func (l *loop) nextRequest(c *conn, last bool) {
	if c.stream != nil {
		l.endStream(c)
		return
	}
	if last {
		l.closeSoon(c)
		return
	}
	c.phase = readHead
	if c.blocked() {
		l.setTimeout(c, l.srv.cfg.Limits.Stall)
		return
	}
	l.setTimeout(c, l.srv.cfg.Limits.Idle)
	if c.site.successor != nil && len(c.in) <= handover.MaxBuffered {
		l.handOverConn(c, c.in)
	}
}
