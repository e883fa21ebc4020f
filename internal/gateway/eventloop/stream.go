package eventloop

import (
	"bytes"
	"net/http"
	"strconv"

	"github.com/holdfast/holdfast/internal/gateway/filter"
	"github.com/holdfast/holdfast/internal/gateway/http1"
	"github.com/holdfast/holdfast/internal/gateway/http2"
)

// stream is the extra state of a conn that is an HTTP/2 stream.
type stream struct {
	*http2.Stream // nil once the stream is closed
	mux           *mux
	trailers      []byte // request trailers
	last          []byte // response trailers, as header lines
	ends          bool   // the response ends after out and last
	queued        bool   // in mux.pending
	bridge        *bridge
	next          *stream
}

var errHeadTooLarge = &http1.Error{Status: 431, Text: "the headers are too large"}

// asHTTP returns err as an *http1.Error. Any other value, such as nil for an incomplete head,
// becomes a 400.
func asHTTP(err error) *http1.Error {
	if e, ok := err.(*http1.Error); ok { //nolint:errorlint // the parser never wraps its errors
		return e
	}
	return &http1.Error{Status: 400, Text: "malformed request"}
}

// newStream creates a conn for s.
func (l *loop) newStream(m *mux, s *http2.Stream) *conn {
	c := l.free
	if c == nil {
		c = &conn{}
	} else {
		l.free = c.next
	}
	st := l.muxes.free
	if st == nil {
		st = &stream{}
	} else {
		l.muxes.free = st.next
	}
	l.gen++
	*st = stream{Stream: s, mux: m, trailers: st.trailers[:0], last: st.last[:0]}
	*c = conn{fd: -1, gen: l.gen, phase: readBody, front: true, hadRequest: true, stream: st, site: m.conn.site, client: m.conn.client}
	s.Owner = c
	return c
}

// closeStream frees a stream. It resets the stream first if it is still open.
func (l *loop) closeStream(c *conn) {
	st := c.stream
	m := st.mux
	if st.Stream != nil && m.conn != nil {
		l.touch(m)
		m.Abort(st.Stream, http2.InternalError)
	}
	if st.bridge != nil {
		st.bridge.cancel()
	}
	l.wheel.remove(c)
	l.putBuffer(c.in)
	l.putBuffer(c.out)
	*c = conn{fd: -1, next: l.free}
	l.free = c
	*st = stream{trailers: st.trailers, last: st.last, next: l.muxes.free}
	l.muxes.free = st
	if m.conn != nil && m.Streams() == 0 {
		l.muxIdle(m)
		if m.Refusing() {
			l.touch(m)
		}
	}
}

// streamBody handles p, the next part of c's request body.
func (l *loop) streamBody(c *conn, p []byte) {
	c.eof = c.stream.Ended()
	switch {
	case c.stream.bridge != nil:
		c.stream.bridge.body(p)
	case c.closing: // the response is already complete
		l.consumed(c, len(p))
	case len(c.in) == 0 && c.readyForBody():
		l.forwardBody(c, p)
	default:
		l.keep(c, p)
	}
}

// readyForBody reports whether the replica can be sent the next part of the body.
func (c *conn) readyForBody() bool {
	x := c.x
	return x != nil && c.phase == readBody && x.back != nil && x.back.phase != connecting && int(x.sent) == len(x.buf)
}

// streamEnd notes that c's request is complete.
func (l *loop) streamEnd(c *conn, trailers []byte) {
	c.eof = true
	c.stream.trailers = append(c.stream.trailers, trailers...)
	if b := c.stream.bridge; b != nil {
		b.bodyEnd()
		return
	}
	l.streamRead(c)
}

// streamRead forwards c's buffered request body.
func (l *loop) streamRead(c *conn) {
	if !c.readyForBody() || len(c.in) == 0 && !c.eof {
		return
	}
	data := c.in
	c.in = nil
	l.forwardBody(c, data)
	l.putBuffer(data)
}

// forwardBody sends p, the next part of c's request body, to the replica. It may close c.
func (l *loop) forwardBody(c *conn, p []byte) {
	x := c.x
	l.setTimeout(c, l.srv.cfg.Limits.Stall)
	l.consumed(c, len(p))
	if x.in += int64(len(p)); l.tooLong(x) {
		return
	}
	if x.keep && len(x.buf)+len(p)+len(c.stream.trailers)+chunkOverhead > l.srv.cfg.Limits.ReplayBytes {
		x.keep, x.buf, x.sent = false, x.buf[:0], 0
	}
	if x.chunked {
		x.buf = appendChunk(x.buf, p)
		if c.eof {
			x.buf = append(append(append(x.buf, "0\r\n"...), c.stream.trailers...), crlf...)
		}
	} else {
		x.buf = append(x.buf, p...)
	}
	if x.sentAll = c.eof; x.sentAll {
		c.phase = waiting
	}
	l.sendRequest(x)
}

const chunkOverhead = 32

func appendChunk(to, p []byte) []byte {
	if len(p) == 0 {
		return to
	}
	to = append(strconv.AppendInt(to, int64(len(p)), 16), crlf...)
	return append(append(to, p...), crlf...)
}

// consumed returns n bytes to the client's flow control window.
func (l *loop) consumed(c *conn, n int) {
	if n > 0 {
		l.touch(c.stream.mux)
		c.stream.mux.Consumed(c.stream.Stream, int64(n))
	}
}

// streamWrite writes p, the next part of c's response, and ends the response if end is true. Data
// that the client cannot accept yet is buffered.
func (l *loop) streamWrite(c *conn, p []byte, end bool) {
	st := c.stream
	m := st.mux
	l.touch(m)
	if len(p) == 0 && len(st.last) > 0 && !c.blocked() {
		l.streamLast(c)
		return
	}
	for !c.blocked() && !m.conn.blocked() {
		n := min(len(p), m.Room(st.Stream))
		if n == 0 && len(p) > 0 {
			break
		}
		l.makeRoom(m, n+http2.FrameOverhead)
		last := n == len(p)
		m.Data(st.Stream, p[:n], last && end && len(st.last) == 0)
		if p = p[n:]; last {
			if end {
				l.streamLast(c)
			}
			return
		}
	}
	st.ends = end
	if c.out == nil {
		c.out = l.buffer()
	}
	c.out = append(c.out, p...)
	l.enqueue(c)
}

// streamLast ends c's response after its body has been written.
func (l *loop) streamLast(c *conn) {
	st := c.stream
	if len(st.last) > 0 {
		st.mux.Trailers(st.Stream)
		http1.EachLine(st.last, l.emitTo(st.mux))
		st.mux.EndHead(true)
	}
	st.Stream = nil
}

// enqueue schedules c's buffered output, if flow control allows.
func (l *loop) enqueue(c *conn) {
	st := c.stream
	if st.queued || !c.blocked() && !st.ends || st.Stream == nil || st.mux.Stalled(st.Stream) {
		return
	}
	st.queued = true
	l.touch(st.mux)
	st.mux.pending = append(st.mux.pending, connRef{c, c.gen})
}

// streamFlush writes one frame of c's buffered output.
func (l *loop) streamFlush(c *conn) {
	st := c.stream
	m := st.mux
	rest := c.out[c.outAt:]
	n := min(len(rest), m.Room(st.Stream))
	if n > 0 || len(rest) == 0 {
		l.makeRoom(m, n+http2.FrameOverhead)
		m.Data(st.Stream, rest[:n], st.ends && n == len(rest) && len(st.last) == 0)
		c.outAt += int32(n)
	}
	if c.blocked() {
		l.enqueue(c)
		l.setTimeout(c, l.srv.cfg.Limits.Stall)
		return
	}
	l.putBuffer(c.out)
	c.out, c.outAt = nil, 0
	if st.ends {
		st.ends = false
		l.streamLast(c)
	}
	l.streamWritable(c)
}

// streamWritable resumes c after its buffered output was written.
func (l *loop) streamWritable(c *conn) {
	gen := c.gen
	switch {
	case c.closing:
		l.closeStream(c)
	case c.stream.bridge != nil:
		l.pump(c)
	case c.x != nil && c.x.file != nil:
		l.stream(c.x)
	case c.x != nil && c.x.back != nil && c.x.back.readable:
		l.clearStall(c)
		l.backRead(c.x.back)
		l.frontResume(c, gen)
	case c.x != nil:
		l.clearStall(c)
	}
}

// endStream frees c once its response is written.
func (l *loop) endStream(c *conn) {
	if c.stream.Stream == nil {
		l.closeStream(c)
		return
	}
	c.closing = true
	l.consumed(c, len(c.in))
	l.putBuffer(c.in)
	c.in = nil
	l.setTimeout(c, l.srv.cfg.Limits.Stall)
}

// emitTo returns a function that adds a field to the head that m is writing.
func (l *loop) emitTo(m *mux) func(name, value []byte) {
	mx := &l.muxes
	mx.to = m
	if mx.emit == nil {
		mx.emit = func(name, value []byte) {
			mx.lower = mx.lower[:0]
			for _, c := range name {
				mx.lower = append(mx.lower, http1.Lower(c))
			}
			mx.to.Field(mx.lower, value)
		}
	}
	return mx.emit
}

// respond forwards the head in l.resp, which is at the start of data, and the data after it to an
// HTTP/2 client.
func (l *loop) respond(x *exchange, b *conn, data []byte) {
	c, resp := x.front, &l.resp
	st := c.stream
	m := st.mux
	l.touch(m)
	l.makeRoom(m, resp.Size+http2.FrameOverhead)
	m.Respond(st.Stream, resp.Status)
	if emit := l.emitTo(m); x.reqCtx == nil {
		resp.Each(data, emit)
	} else {
		for _, f := range l.fields {
			emit(viewOf(f.Name), viewOf(f.Value))
		}
	}
	if resp.Length >= 0 && !resp.Chunked {
		m.NumberField("content-length", resp.Length)
	}
	if x.hsts != "" {
		m.Field([]byte("strict-transport-security"), []byte(x.hsts))
	}
	if x.altSvc != "" {
		m.Field([]byte("alt-svc"), []byte(x.altSvc))
	}
	end := x.reply.framing == none || x.reply.framing == sized && x.reply.rest == 0
	m.EndHead(end)
	if end {
		st.Stream = nil
	}
	l.wheel.set(c, never)
	b.phase = responseBody
	l.streamOn(x, data[resp.Size:])
}

// streamHead sends c a response head given in HTTP/1 format. end is true if no body follows.
func (l *loop) streamHead(c *conn, status int, head []byte, end bool) {
	st := c.stream
	m := st.mux
	l.touch(m)
	l.makeRoom(m, len(head)+http2.FrameOverhead)
	m.Respond(st.Stream, status)
	http1.EachLine(head[bytes.IndexByte(head, '\n')+1:], l.emitTo(m))
	if m.EndHead(end); end {
		st.Stream = nil
	}
}

// streamOn forwards data, the next part of x's response body.
func (l *loop) streamOn(x *exchange, data []byte) {
	c := x.front
	var n int
	var done bool
	var err error
	if x.reply.framing == chunked {
		n, done, err = l.streamChunks(x, data)
	} else if n, done, _ = x.reply.take(data); n > 0 {
		l.streamWrite(c, data[:n], done)
		x.out += int64(n)
	}
	switch {
	case err != nil:
		l.abort(c)
	case done:
		x.reusable = x.reusable && n == len(data)
		l.complete(x)
	case c.blocked():
		l.setTimeout(c, l.srv.cfg.Limits.Stall)
	}
}

// streamChunks forwards the payload of the chunks in data. Each piece is held until the next is
// found, so that the last one can end the stream.
func (l *loop) streamChunks(x *exchange, data []byte) (n int, done bool, err error) {
	c := x.front
	var piece []byte
	for !done && n < len(data) {
		part, used, end, err := x.reply.chunks.Next(data[n:], &c.stream.last)
		if err != nil {
			return n, false, err
		}
		n, done = n+used, end
		if len(part) > 0 {
			if len(piece) > 0 {
				l.streamWrite(c, piece, false)
			}
			piece = part
			x.out += int64(len(part))
		}
	}
	if len(piece) > 0 || done {
		l.streamWrite(c, piece, done)
	}
	return n, done, nil
}

// replyStream sends stream c a response generated by the gateway.
func (l *loop) replyStream(c *conn, a *filter.Response, head bool) {
	st := c.stream
	m := st.mux
	l.touch(m)
	m.Respond(st.Stream, a.Status)
	emit := l.emitTo(m)
	for _, f := range a.Header {
		emit(viewOf(f.Name), viewOf(f.Value))
	}
	if a.Status != http.StatusNoContent {
		m.NumberField("content-length", int64(len(a.Body)))
	}
	if head = head || len(a.Body) == 0; head {
		m.EndHead(true)
		st.Stream = nil
	} else {
		m.EndHead(false)
		l.streamWrite(c, a.Body, true)
	}
	l.endStream(c)
}

// streamInterim forwards the interim response in l.resp.
func (l *loop) streamInterim(c *conn, data []byte) {
	m := c.stream.mux
	l.touch(m)
	m.Respond(c.stream.Stream, l.resp.Status)
	l.resp.Each(data, l.emitTo(m))
	m.EndHead(false)
}
