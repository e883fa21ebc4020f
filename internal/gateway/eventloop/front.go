package eventloop

import (
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/gateway/http1"
	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/internal/gateway/nethttp"
	"github.com/holdfast/holdfast/internal/gateway/route"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/sys/handover"
)

// lingerFor is how long a client's input is discarded while waiting for it to close. Closing with
// unread input would send a reset and destroy the response in transit.
const lingerFor = 2 * time.Second

// never is an effectively infinite deadline.
const never = 1 << 20 * time.Hour

func (l *loop) frontEvent(c *conn, events uint32) {
	gen := c.gen
	if c.phase == handshaking {
		c.tls.socket.handshake.notify()
		return
	}
	if events&unix.EPOLLOUT != 0 && c.blocked() && !l.frontWritable(c) {
		return
	}
	if events&unix.EPOLLOUT != 0 && c.gen == gen && c.x != nil && c.x.file != nil {
		l.stream(c.x)
	}
	if c.gen != gen || !c.readable {
		return
	}
	switch c.phase {
	case proxyHeader:
		l.readProxyHeader(c)
	case hello:
		l.readHello(c)
	case relaying:
		l.relayRead(c)
	case linger:
		l.drain(c)
	case waiting:
		if c.hup && !c.x.tcp { // a TCP client may half-close before its data is relayed
			l.startDiscard(c.x)
			l.abort(c)
		}
	default:
		l.frontRead(c)
	}
}

// frontWritable flushes c's buffered output and resumes whatever was blocked on it. It reports
// false if c was closed.
func (l *loop) frontWritable(c *conn) bool {
	if !l.flush(c) {
		l.abort(c)
		return false
	}
	if c.blocked() {
		if c.phase != relaying || c.x.orphan { // relays have no stall timeout
			l.setTimeout(c, l.srv.cfg.Limits.Stall)
		}
		return true
	}
	gen := c.gen
	switch {
	case c.closing:
		l.closeNow(c)
	case c.mux != nil:
		l.muxWritable(c)
	case c.phase == relaying:
		l.relayWritable(c)
	case c.x != nil && c.x.file != nil:
		// frontEvent resumes it.
	case c.x != nil && c.x.back != nil && c.x.back.readable:
		l.clearStall(c)
		l.backRead(c.x.back)
		l.frontResume(c, gen)
	case c.x != nil:
		l.clearStall(c)
	default:
		l.setTimeout(c, l.srv.cfg.Limits.Idle)
		l.frontRead(c)
	}
	return c.gen == gen
}

// clearStall removes the deadline for the rest of c's response. If the replica is gone, the stall
// timeout still applies.
func (l *loop) clearStall(c *conn) {
	if c.x.orphan {
		l.setTimeout(c, l.srv.cfg.Limits.Stall)
	} else {
		l.wheel.set(c, never)
	}
}

// frontResume resumes reading from a client after its exchange made progress. gen detects whether c
// was closed meanwhile.
func (l *loop) frontResume(c *conn, gen uint32) {
	if c.gen == gen && (c.readable || len(c.in) > 0 || c.eof) {
		l.frontRead(c)
	}
}

// frontRead processes a client's input until it runs out or a response is pending.
func (l *loop) frontRead(c *conn) {
	switch {
	case c.mux != nil:
		l.muxRead(c)
		return
	case c.stream != nil:
		l.streamRead(c)
		return
	}
	gen := c.gen
	for n := 0; c.gen == gen && !c.blocked() && !c.closing; n++ {
		if n == maxBurst {
			l.later(c)
			return
		}
		switch c.phase {
		case readHead:
			if !l.readHead(c) {
				return
			}
		case readBody:
			if !l.readBody(c) {
				return
			}
		default:
			return
		}
	}
}

// readHead reads input and begins a request once its head is complete. It reports false if there is
// nothing more to do.
func (l *loop) readHead(c *conn) bool {
	limit := l.srv.cfg.Limits.HeadBytes
	data := c.in
	if len(c.in) == int(c.seen) {
		n := l.readFront(c)
		if n == 0 {
			return false
		}
		data = l.frontBuf[:n]
		if old := len(c.in); old > 0 {
			l.keep(c, data)
			data = c.in
			if len(data) < limit && !http1.Complete(data, old) {
				c.seen = int32(len(data))
				return true
			}
		}
	}
	muxed, whole := c.preface(data)
	if whole {
		l.startMux(c, data)
		return false
	}
	ok, err := false, error(nil)
	if !muxed {
		ok, err = l.req.Parse(data, limit)
	}
	switch {
	case err != nil:
		l.refuse(c, err.(*http1.Error)) //nolint:errorlint // the parser never wraps its errors
		return false
	case ok:
		l.begin(c, data)
		return true
	}
	if c.seen == 0 {
		l.setTimeout(c, l.srv.cfg.Limits.Head)
	}
	if len(c.in) == 0 {
		l.keep(c, data)
	}
	c.seen = int32(len(c.in))
	return true
}

// readFront reads from the client into frontBuf. It returns 0 if no data is available. On an error
// or EOF it aborts the connection and returns 0.
func (l *loop) readFront(c *conn) int {
	n, ok := l.read(c, l.frontBuf)
	if !ok || n == 0 && c.eof {
		l.abort(c)
		return 0
	}
	return n
}

// begin starts the exchange of the request in l.req, whose head is at the start of data.
func (l *loop) begin(c *conn, data []byte) {
	c.hadRequest = true
	req := &l.req
	if c.site.successor != nil && c.stream == nil && len(data) <= handover.MaxBuffered {
		l.handOverConn(c, data)
		return
	}
	view := l.srv.cfg.Set.View()
	from := originOf(c, view.Table, req, data)
	if l.srv.cfg.DelegateAll || rare(req) || c.stream != nil && isGRPC(req, data) || l.srv.cfg.Std.HandlesCleartext(view, c.site.Site, from, text(req.Host), text(req.Path)) {
		l.delegate(c, data)
		return
	}
	r := c.site.Route(view, text(req.Host), text(req.Path))
	var v *requestContext
	var refused error
	if r != nil && (r.NeedsRequest || c.site.Port == nil && !route.Plain(text(req.Path))) {
		v = l.newRequestContext(from, data)
		r, refused = c.site.Resolve(view, &v.Request)
	}
	if r == nil {
		a, head := nethttp.Unrouted(string(req.Host), refused), string(req.Method) == "HEAD"
		l.freeRequestContext(v)
		l.consume(c, data, req.Size)
		l.reply(c, a, head, !req.Close && !req.HasBody())
		return
	}
	if !l.supports(r) {
		l.freeRequestContext(v)
		l.delegate(c, data)
		return
	}
	x := l.newExchange(c)
	x.view, x.route, x.backend, x.reqCtx, x.from = view, r, view.Backend(r), v, from
	x.hsts, x.altSvc = l.srv.cfg.Std.HSTS(from, text(req.Host)), l.srv.cfg.Std.AltSvc(from)
	t := l.trace(x, req, data)
	l.newLogEntry(x, req, t)
	if v != nil {
		l.beginWithContext(x, data, t)
		return
	}
	if r.Backend.Static && !req.HasBody() && l.beginStatic(x, data) {
		return
	}
	x.backend.Earn()
	x.describe(req)
	x.buf = appendHead(x.buf, req, data, x, t)
	n, err := x.take(data[req.Size:])
	if err != nil {
		l.drop(x)
		l.refuse(c, err.(*http1.Error)) //nolint:errorlint // the parser never wraps its errors
		return
	}
	x.buf = append(x.buf, data[req.Size:req.Size+n]...)
	l.consume(c, data, req.Size+n)
	view.Traffic(r).Begin()
	if c.phase = waiting; !x.sentAll {
		c.phase = readBody
	}
	l.dispatch(x)
}

// originOf returns the peer of c or, if that is a trusted proxy, the client that the request names.
func originOf(c *conn, t *route.Table, req *http1.Request, data []byte) message.Origin {
	peer := message.Origin{Client: c.client, Secure: c.site.TLS != nil}
	if !t.TrustedProxies.Has(c.client.Addr()) {
		return peer
	}
	var hops, protos []string
	for name, value := range req.Fields(data) {
		switch {
		case http1.Folded(name, "x-forwarded-for"):
			hops = append(hops, text(value))
		case http1.Folded(name, "x-forwarded-proto"):
			protos = append(protos, text(value))
		}
	}
	return peer.Forwarded(t.TrustedProxies.Has, hops, protos)
}

// rare reports whether the request uses a feature that only package nethttp supports.
func rare(r *http1.Request) bool {
	return r.Minor == 0 || r.Path == nil || r.Expect || r.Upgrade != nil && (r.HasBody() || !isWebSocket(r.Upgrade)) || string(r.Method) == "CONNECT"
}

// text converts b to a string without copying. Use it only for lookups.
func text(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }

// consume marks the first n bytes of data as consumed. data is either c.in or freshly read input.
func (l *loop) consume(c *conn, data []byte, n int) {
	if len(c.in) > 0 {
		l.used(c, n)
		return
	}
	l.keep(c, data[n:])
}

// readBody forwards the next part of a request body. It reports false if no data is available or
// the replica has not yet accepted the previous part.
func (l *loop) readBody(c *conn) bool {
	x := c.x
	if x.back == nil || x.back.phase == connecting || int(x.sent) < len(x.buf) {
		return false
	}
	n := l.readFront(c)
	if n == 0 {
		return false
	}
	l.setTimeout(c, l.srv.cfg.Limits.Stall)
	data := l.frontBuf[:n]
	n, err := x.take(data)
	if err != nil {
		l.badBody(x, err.(*http1.Error)) //nolint:errorlint // the parser never wraps its errors
		return false
	}
	l.keep(c, data[n:])
	if x.sentAll {
		c.phase = waiting
	}
	if l.tooLong(x) {
		return false
	}
	return l.sendBody(x, data[:n])
}

// drain discards a client's remaining input.
func (l *loop) drain(c *conn) {
	for {
		n, ok := l.read(c, l.frontBuf)
		switch {
		case !ok || c.eof:
			l.closeFront(c)
			return
		case n == 0:
			return
		}
	}
}

func (l *loop) frontTimeout(c *conn) {
	if c.mux != nil {
		l.muxTimeout(c)
		return
	}
	x := c.x
	switch {
	case x == nil || c.blocked() || x.started:
		l.abort(c)
	case x.held:
		x.backend.Unhold(&x.waiter)
		x.held = false
		x.backend.Refused.Add(1)
		l.fail(x, upstream.ErrHoldTimeout)
	case c.phase == readBody && int(x.sent) == len(x.buf):
		l.abort(c)
	default:
		l.fail(x, upstream.ErrSlow)
	}
	// An exchange that failed may have left the connection ready for the next request.
	if c.fd >= 0 && c.phase == readHead {
		l.frontResume(c, c.gen)
	}
}

// closeFront closes a client connection that has no exchange.
func (l *loop) closeFront(c *conn) {
	if c.stream != nil {
		l.closeStream(c)
		return
	}
	s := c.site
	l.close(c)
	l.connClosed(s)
}

// closeSoon closes c after its buffered output is written.
func (l *loop) closeSoon(c *conn) {
	if !l.closeNotify(c) {
		l.closeFront(c)
		return
	}
	c.closing = true
	if c.blocked() {
		l.setTimeout(c, l.srv.cfg.Limits.Stall)
		return
	}
	l.closeNow(c)
}

// closeNow shuts down c's write side and lingers so that the client can read the response.
func (l *loop) closeNow(c *conn) {
	if c.hup || unix.Shutdown(int(c.fd), unix.SHUT_WR) != nil {
		l.closeFront(c)
		return
	}
	c.phase, c.closing, c.tls = linger, false, nil
	l.setTimeout(c, lingerFor)
	if c.readable {
		l.drain(c)
	}
}

// isGRPC reports whether the request, whose head is at the start of data, is a gRPC request. gRPC
// servers require HTTP/2.
func isGRPC(r *http1.Request, data []byte) bool {
	if string(r.Method) != "POST" {
		return false
	}
	for name, value := range r.Fields(data) {
		if http1.Folded(name, "content-type") {
			return upstream.GRPC(text(value))
		}
	}
	return false
}
