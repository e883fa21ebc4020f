package eventloop

import (
	"errors"
	"strconv"

	"github.com/holdfast/holdfast/internal/gateway/http1"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
)

// framing is how the end of a response body is determined.
type framing uint8

const (
	none framing = iota
	sized
	chunked
	untilClose // forwarded with chunked encoding
)

// copyUpTo is the largest body that is copied after its head. Larger ones use a vectored write,
// which has more overhead.
const copyUpTo = 4 << 10

// responseHeadBytes is the maximum size of a response head.
const responseHeadBytes = 64 << 10

var errConnectTimeout = errors.New("connect to the replica: timed out")

// backData processes the next data from a replica.
func (l *loop) backData(b *conn, data []byte) {
	b.x.received = true
	if b.phase == responseBody {
		l.forwardResponse(b.x, data, l.head[:0])
		return
	}
	if old := len(b.in); old > 0 {
		l.keep(b, data)
		data = b.in
		short := !http1.Complete(data, old) && len(data) < responseHeadBytes
		if b.x.whole > 0 {
			short = len(data) < b.x.whole
		}
		if short {
			return
		}
	}
	for gen := b.gen; b.gen == gen && b.phase == responseHead; {
		l.resp.DropHSTS, l.resp.DropAltSvc = b.x.hsts != "", b.x.altSvc != ""
		ok, err := l.resp.Parse(data, responseHeadBytes)
		switch {
		case err != nil:
			l.backFailed(b, upstream.ErrBadResponse)
			return
		case !ok:
			if len(b.in) == 0 {
				l.keep(b, data)
			}
			return
		case l.misdirected(b):
			return
		case l.resp.Status >= 200 || l.resp.Status == 101:
			if !l.short(b, data) {
				l.startResponse(b, data)
			}
			return
		}
		l.interim(b, data)
		if b.gen != gen {
			return
		}
		if len(b.in) > 0 {
			l.used(b, l.resp.Size)
			data = b.in
		} else {
			data = data[l.resp.Size:]
		}
		if len(data) == 0 {
			return
		}
	}
}

// short reports whether the response is incomplete and small enough to buffer in full. Its head is
// in l.resp and at the start of data.
func (l *loop) short(b *conn, data []byte) bool {
	x, resp := b.x, &l.resp
	size := int64(resp.Size) + resp.Length
	if resp.Chunked || resp.Length <= 0 || resp.Bodyless(x.head) || size > upstream.ShortResponse || int64(len(data)) >= size {
		return false
	}
	if x.whole = int(size); len(b.in) == 0 {
		l.keep(b, data)
	}
	return true
}

// interim forwards an interim response, except 100 Continue, which the client did not request.
func (l *loop) interim(b *conn, data []byte) {
	if l.resp.Status == 100 {
		return
	}
	if b.peer.stream != nil {
		l.streamInterim(b.peer, data)
		return
	}
	head := append(l.head[:0], "HTTP/1.1"...)
	head = append(head, l.resp.Reason...)
	head = append(head, "\r\n"...)
	head = l.resp.AppendFields(head, data)
	head = append(head, "\r\n"...)
	l.head = head[:0]
	if !l.write(b.peer, head) {
		l.abort(b.peer)
	}
}

// startResponse forwards the head in l.resp, which is at the start of data, and the data after it.
func (l *loop) startResponse(b *conn, data []byte) {
	x, resp := b.x, &l.resp
	if resp.Status == 101 && !x.upgrade {
		l.backFailed(b, upstream.ErrBadResponse)
		return
	}
	if x.reqCtx != nil {
		if err := l.edit(x, data); err != nil {
			l.backFailed(b, err)
			return
		}
	}
	in := b.in // data may alias it
	b.in = nil
	defer l.putBuffer(in)
	x.ep.Responded(l.now-x.began, l.now)
	x.status, x.started, x.reply = int32(resp.Status), true, extentOf(resp, x.head)
	x.reusable = !resp.Close && x.reply.framing != untilClose
	if x.front.stream != nil {
		l.respond(x, b, data)
		return
	}
	head := append(l.head[:0], "HTTP/1.1"...)
	head = append(head, resp.Reason...)
	head = append(head, "\r\n"...)
	if x.reqCtx == nil {
		head = resp.AppendFields(head, data)
	} else {
		head = l.fields.Append(head)
	}
	head = l.appendFraming(head, x, resp)
	head = x.appendSecure(head)
	head = append(head, "\r\n"...)
	l.wheel.set(x.front, never)
	b.phase = responseBody
	if resp.Status == 101 {
		l.startRelay(x, head, data[resp.Size:])
	} else {
		l.forwardResponse(x, data[resp.Size:], head)
	}
	l.head = head[:0]
}

// extent tracks where a response body ends.
type extent struct {
	framing framing
	chunks  http1.Chunks
	rest    int64 // bytes remaining, if sized
}

// extentOf returns the extent of resp. head is true if the request method was HEAD.
func extentOf(resp *http1.Response, head bool) extent {
	switch {
	case resp.Bodyless(head):
		return extent{framing: none}
	case resp.Chunked:
		return extent{framing: chunked}
	case resp.Length >= 0:
		return extent{framing: sized, rest: resp.Length}
	}
	return extent{framing: untilClose}
}

// take returns how much of p belongs to the body, and whether it ends there.
func (e *extent) take(p []byte) (n int, done bool, err error) {
	switch e.framing {
	case none:
		return 0, true, nil
	case sized:
		n = int(min(e.rest, int64(len(p))))
		e.rest -= int64(n)
		return n, e.rest == 0, nil
	case chunked:
		return e.chunks.Scan(p)
	}
	return len(p), false, nil
}

func (l *loop) appendFraming(head []byte, x *exchange, resp *http1.Response) []byte {
	switch {
	case resp.Status == 101:
		return append(head, "Connection: Upgrade\r\nUpgrade: websocket\r\n"...)
	case x.reply.framing == untilClose || resp.Chunked && resp.Status != 204:
		head = append(head, "Transfer-Encoding: chunked\r\n"...)
	case resp.Length >= 0:
		head = append(head, "Content-Length: "...)
		head = strconv.AppendInt(head, resp.Length, 10)
		head = append(head, "\r\n"...)
	}
	if x.closeAfter || x.front.site.closing {
		x.closeAfter = true
		head = append(head, "Connection: close\r\n"...)
	}
	return head
}

// appendSecure appends the HSTS and Alt-Svc headers.
func (x *exchange) appendSecure(head []byte) []byte {
	head = appendField(head, "Strict-Transport-Security: ", x.hsts)
	return appendField(head, "Alt-Svc: ", x.altSvc)
}

// appendField appends a header line, unless value is empty. name must include the colon.
func appendField(head []byte, name, value string) []byte {
	if value == "" {
		return head
	}
	head = append(head, name...)
	head = append(head, value...)
	return append(head, "\r\n"...)
}

// forwardResponse writes head, if any, and data, the next part of the response body, to the client.
func (l *loop) forwardResponse(x *exchange, data, head []byte) {
	if x.front.stream != nil {
		l.streamOn(x, data)
		return
	}
	n, done, err := x.reply.take(data)
	c := x.front
	x.out += int64(n)
	ok := true
	switch {
	case err != nil:
		l.abort(c)
		return
	case x.reply.framing == untilClose && n > 0:
		head = strconv.AppendInt(head, int64(n), 16)
		head = append(head, "\r\n"...)
		ok = l.write(c, head, data[:n], crlf)
	case n > 0 && len(head) > 0 && n <= copyUpTo:
		ok = l.write(c, append(head, data[:n]...))
	case n > 0 && len(head) > 0:
		ok = l.write(c, head, data[:n])
	case n > 0:
		ok = l.write(c, data[:n])
	case len(head) > 0:
		ok = l.write(c, head)
	}
	switch {
	case !ok:
		l.abort(c)
	case done:
		x.reusable = x.reusable && n == len(data)
		l.complete(x)
	case c.blocked():
		l.setTimeout(c, l.srv.cfg.Limits.Stall)
	}
}

var (
	crlf      = []byte("\r\n")
	lastChunk = []byte("0\r\n\r\n")
)

// backEnd handles EOF from a replica.
func (l *loop) backEnd(b *conn) {
	x := b.x
	switch {
	case b.phase != responseBody:
		l.backFailed(b, upstream.ErrBroken)
	case x.reply.framing == untilClose && x.front.stream != nil:
		l.streamWrite(x.front, nil, true)
		l.complete(x)
	case x.reply.framing == untilClose:
		if !l.write(x.front, lastChunk) {
			l.abort(x.front)
			return
		}
		l.complete(x)
	default:
		l.abort(x.front) // the client sees a truncated response
	}
}
