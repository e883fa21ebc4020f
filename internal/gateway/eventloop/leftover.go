package eventloop

import "time"

// A client that leaves would take the connection to its replica with it, and a new one costs both sides more than the rest of
// most answers: where many leave at once, those who come next would all wait for the replica to accept. So what comes within
// leftoverFor is read and dropped, up to leftoverBytes, and the connection goes on; otherwise it is closed, from which the
// replica sees that nobody waits any more.
const (
	leftoverFor   = time.Second
	leftoverBytes = 64 << 10
)

// leftover is what a replica still has to say to a client that has left.
type leftover struct {
	extent
	room     int  // bytes that may still come
	head     bool // the method was HEAD
	started  bool // extent is known
	reusable bool // the connection, afterwards
}

// outlive parts the connection to x's replica from x, whose client has left, if the rest of the answer is to be awaited.
func (l *loop) outlive(x *exchange) {
	b := x.back
	if b == nil || b.hup || !x.sentAll || int(x.sent) < len(x.buf) || x.upgrade || x.started && !x.reusable || x.front.site.closing {
		return
	}
	if b.phase != responseHead && b.phase != responseBody {
		return
	}
	if !x.got {
		b.ep.Unanswered()
	}
	b.late = &leftover{extent: x.reply, room: leftoverBytes, head: x.head, started: x.started, reusable: x.reusable}
	x.back, x.front.peer, b.x, b.peer, b.phase = nil, nil, nil, nil, outliving
	l.due(b, leftoverFor)
	if b.readable {
		l.readLeftover(b)
	}
}

// readLeftover drops what came of b's leftover.
func (l *loop) readLeftover(b *conn) {
	for gen := b.gen; b.gen == gen && b.phase == outliving; {
		n, ok := l.read(b, l.backBuf)
		switch {
		case ok && n == 0 && !b.eof:
			return
		case n == 0 || b.late.room < n:
			l.close(b)
		default:
			b.late.room -= n
			l.dropLeftover(b, l.backBuf[:n])
		}
	}
}

// dropLeftover drops data, the next of b's leftover, and has b go on when that was all.
func (l *loop) dropLeftover(b *conn, data []byte) {
	r := b.late
	if !r.started {
		l.keep(b, data)
		ok, err := l.resp.Parse(b.in, responseHeadBytes)
		switch {
		case err != nil || ok && l.resp.Status < 200: // an interim response is too rare to go on for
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
		b.late = nil
		l.letGo(b, r.reusable && n == len(data))
	}
}
