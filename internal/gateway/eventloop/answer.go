package eventloop

import (
	"net/http"
	"net/netip"
	"strconv"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/access"
	"github.com/holdfast/holdfast/internal/gateway/filter"
	"github.com/holdfast/holdfast/internal/gateway/http1"
	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/internal/gateway/nethttp"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
)

// answer gives c an answer of the gateway's own, without its body when the request was a HEAD. The connection goes on when
// again is true.
func (l *loop) answer(c *conn, a *filter.Answer, head, again bool) {
	if c.stream != nil {
		l.answerStream(c, a, head)
		return
	}
	again = again && !c.site.closing
	out := append(l.head[:0], "HTTP/1.1 "...)
	out = strconv.AppendInt(out, int64(a.Status), 10)
	out = append(out, ' ')
	out = append(out, http.StatusText(a.Status)...)
	out = a.Header.Append(append(out, crlf...))
	if a.Status != http.StatusNoContent {
		out = append(out, "Content-Length: "...)
		out = append(strconv.AppendInt(out, int64(len(a.Body)), 10), crlf...)
	}
	if !again {
		out = append(out, "Connection: close\r\n"...)
	}
	out = append(out, crlf...)
	if !head {
		out = append(out, a.Body...)
	}
	l.head = out[:0]
	if !l.write(c, out) {
		l.closeFront(c)
		return
	}
	l.nextRequest(c, !again)
}

// refuse answers a request that is not understood, and ends the connection: nothing after it can be trusted.
func (l *loop) refuse(c *conn, err *http1.Error) {
	l.answer(c, filter.Plain(err.Status, err.Text), false, false)
}

// fail answers x's request, which no replica answered.
func (l *loop) fail(x *exchange, err error) {
	if x.bare {
		c := x.front
		l.finish(x)
		l.drop(x)
		l.reset(c)
		return
	}
	be := x.backend.Desc()
	a := upstream.Failure(be.App+"/"+be.Service, err)
	x.status, x.reusable = int32(a.Status), false
	if x.entry != nil {
		x.entry.Error = err.Error()
	}
	if x.span != nil {
		x.span.Error = err.Error()
	}
	l.end(x, nethttp.Own(a))
}

// badBody ends an exchange whose client sent a malformed body.
func (l *loop) badBody(x *exchange, err *http1.Error) {
	c, started := x.front, x.started
	if started {
		l.abort(c)
		return
	}
	x.status, x.reusable = int32(err.Status), false
	l.finish(x)
	l.drop(x)
	l.refuse(c, err)
}

// abort closes a client's connection at once, and ends what it is at.
func (l *loop) abort(c *conn) {
	if c.phase == shaking {
		l.cutHandshake(c)
		return
	}
	if c.mux != nil {
		l.endMux(c.mux)
	}
	if x := c.x; x != nil {
		x.reusable = false
		l.finish(x)
		l.drop(x)
	}
	l.closeFront(c)
}

// note makes the access log's entry of x, if it may be logged.
func (l *loop) note(x *exchange, req *http1.Request, t traced) {
	if !l.srv.cfg.Access.May(x.route.AccessLog()) {
		return
	}
	x.entry = &access.Entry{
		Start: time.Now(), Client: x.front.client.String(), Method: string(req.Method), Host: string(req.Host),
		Path: string(req.Target), App: x.route.Backend.App, Service: x.route.Backend.Service, Trace: t.id(req),
	}
}

func (l *loop) log(x *exchange, took time.Duration) {
	if !l.srv.cfg.Access.Wants(int(x.status), x.route.AccessLog()) {
		return
	}
	e := x.entry
	e.Status, e.In, e.Out, e.Took, e.Tries = int(x.status), x.in, x.out, took, int(x.tries)
	if x.last != nil {
		e.Release, e.Replica = x.last.Release, x.last.Replica.ID
	}
	l.srv.cfg.Access.Write(e)
}

// appendHead appends the request's head as the replica gets it.
func appendHead(to []byte, req *http1.Request, data []byte, x *exchange, t traced) []byte {
	to = append(to, req.Method...)
	to = append(to, ' ')
	if x.route.Strip {
		to = append(to, x.route.StripPath(string(req.Path))...)
		to = append(to, req.Target[len(req.Path):]...)
	} else {
		to = append(to, req.Target...)
	}
	to = append(to, " HTTP/1.1\r\n"...)
	to = x.appendBodyHead(req.AppendFields(to, data))
	to = t.append(to, req, data)
	return appendForwarded(to, req.Host, nil, x.front.client.Addr(), x.front.site.scheme)
}

// appendBodyHead appends how the body comes, and to what the protocol is to change.
func (x *exchange) appendBodyHead(to []byte) []byte {
	switch {
	case x.chunked:
		to = append(to, "Transfer-Encoding: chunked\r\n"...)
	case x.sized:
		to = append(to, "Content-Length: "...)
		to = append(strconv.AppendInt(to, x.left, 10), crlf...)
	}
	if x.upgrade {
		to = append(to, "Connection: Upgrade\r\nUpgrade: websocket\r\n"...)
	}
	return to
}

// appendForwarded appends who the client is, where that is not in the fields, which may be nil, already, and the end of the
// head.
func appendForwarded(to, host []byte, have *message.Fields, client netip.Addr, scheme string) []byte {
	lacks := func(name string) bool { return have == nil || have.Get(name) == "" }
	if lacks("X-Forwarded-For") {
		to = client.AppendTo(append(to, "X-Forwarded-For: "...))
		to = append(to, crlf...)
	}
	if lacks("X-Forwarded-Host") {
		to = append(append(append(to, "X-Forwarded-Host: "...), host...), crlf...)
	}
	if lacks("X-Forwarded-Proto") {
		to = append(append(append(to, "X-Forwarded-Proto: "...), scheme...), crlf...)
	}
	if !lacks("Forwarded") {
		return append(to, crlf...)
	}
	to = append(to, "Forwarded: for="...)
	if client.Is6() {
		to = append(to, `"[`...)
		to = client.AppendTo(to)
		to = append(to, `]"`...)
	} else {
		to = client.AppendTo(to)
	}
	to = append(to, `;host="`...)
	to = append(to, host...)
	to = append(to, "\";proto="...)
	to = append(to, scheme...)
	return append(to, "\r\n\r\n"...)
}

func isWebSocket(protocol []byte) bool {
	const want = "websocket"
	if len(protocol) != len(want) {
		return false
	}
	for i := range want {
		if protocol[i]|0x20 != want[i] {
			return false
		}
	}
	return true
}
