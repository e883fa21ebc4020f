package eventloop

import "time"

// When a client disconnects, closing its replica connection is costly: a new connection costs both
// sides more than the rest of most responses. If many clients left at once, later requests would
// all wait for the replica to accept. So the loop discards up to discardBytes of the response
// within discardTimeout and then reuses the connection. Beyond these limits it closes the
// connection, which tells the replica that the client is gone.
const (
	discardTimeout = time.Second
	discardBytes   = 64 << 10
)

// discardBody tracks the rest of a response whose client has disconnected.
type discardBody struct {
	extent
	room     int  // bytes that may still be discarded
	head     bool // the method was HEAD
	started  bool // extent is known
	reusable bool // the connection can be reused afterwards
}

// startDiscard detaches the replica connection from x, whose client has disconnected, if the rest
// of the response is worth discarding.
func (l *loop) startDiscard(x *exchange) {
	b := x.back
	if b == nil || b.hup || !x.sentAll || int(x.sent) < len(x.buf) || x.upgrade || x.started && !x.reusable || x.front.site.closing {
		return
	}
	if b.phase != responseHead && b.phase != responseBody {
		return
	}
	if !x.received {
		b.ep.Unanswered()
	}
	b.discard = &discardBody{extent: x.reply, room: discardBytes, head: x.head, started: x.started, reusable: x.reusable}
	x.back, x.front.peer, b.x, b.peer, b.phase = nil, nil, nil, nil, discarding
	l.setTimeout(b, discardTimeout)
	if b.readable {
		l.readDiscard(b)
	}
}

// readDiscard reads and discards the available response data on b.
func (l *loop) readDiscard(b *conn) {
	for gen := b.gen; b.gen == gen && b.phase == discarding; {
		n, ok := l.read(b, l.backBuf)
		switch {
		case ok && n == 0 && !b.eof:
			return
		case n == 0 || b.discard.room < n:
			l.close(b)
		default:
			b.discard.room -= n
			l.discardData(b, l.backBuf[:n])
		}
	}
}

// discardData discards data, the next part of b's response. When the response is complete, b
// returns to the pool.
func (l *loop) discardData(b *conn, data []byte) {
	r := b.discard
	if !r.started {
		l.keep(b, data)
		ok, err := l.resp.Parse(b.in, responseHeadBytes)
		switch {
		case err != nil || ok && l.resp.Status < 200: // interim responses are too rare to handle here
			l.close(b)
			return
		case !ok:
			return
		}
		r.extent, r.started, r.reusable = extentOf(&l.resp, r.head), true, !l.resp.Close
		data = b.in[l.resp.Size:]
	}
	n, done, err := r.take(data)
	l.putBuffer(b.in)
	b.in = nil
	switch {
	case err != nil:
		l.close(b)
	case done:
		b.discard = nil
		l.putIdle(b, r.reusable && n == len(data))
	}
}
