package eventloop

import (
	"time"

	"github.com/holdfast/holdfast/internal/gateway/http2"
)

// mux is a client's connection that speaks HTTP/2. Each of its streams is a conn of its own, without a file, so that
// exchanges go on as they do over HTTP/1.1. What is to be written is gathered, and written when the loop's round is over:
// one call for the answers of many streams.
type mux struct {
	http2.Conn
	loop    *loop
	conn    *conn        // nil: it is gone
	pending []unfinished // streams that have something to write and may, in turns
	dirty   bool         // it is to be settled when the round is over
	hurried bool         // the time to send a head runs
	over    bool         // it takes nothing any more, and is to be closed
	broken  bool         // it cannot be written to
}

// muxes is what the loop's muxes share.
type muxes struct {
	shared *http2.Shared
	dirty  []*mux
	stages [][]byte // for what is gathered
	free   *stream
	lower  []byte // a header's name
	emit   func(name, value []byte)
	to     *mux // of emit
}

const (
	// stageSize is how much is gathered before it is written.
	stageSize = 32 << 10
	// maxStreams is how many requests a client may have at once on a connection.
	maxStreams = 128
	// drainFor is how long a client may take to notice that it is to begin no more streams.
	drainFor = 2 * time.Second
)

func newMuxes(headBytes int) muxes {
	return muxes{shared: http2.NewShared(http2.Limits{HeadBytes: headBytes, Streams: maxStreams})}
}

// preface tells whether data, the first that came on c, begins as HTTP/2 does, and whether all of that is there.
func (c *conn) preface(data []byte) (begun, whole bool) {
	if c.spoken || len(data) < 3 || data[0] != 'P' || data[1] != 'R' {
		return false, false
	}
	n := min(len(data), len(http2.Preface))
	return string(data[:n]) == http2.Preface[:n], n == len(http2.Preface)
}

// startMux makes c, of which data was read and nothing used, one that speaks HTTP/2.
func (l *loop) startMux(c *conn, data []byte) {
	in := c.in // data may be in it
	c.in = nil
	m := &mux{loop: l, conn: c}
	c.mux, c.phase, c.seen = m, muxed, 0
	l.touch(m)
	m.Start(l.muxes.shared, m, l.now)
	if c.site.closing || c.site.heir != nil {
		m.Drain()
	}
	l.feed(m, data)
	l.putBuffer(in)
	l.muxRead(c)
}

// touch has m settled at the end of the round, and Out ready to be written to.
func (l *loop) touch(m *mux) {
	if m.dirty || m.conn == nil {
		return
	}
	m.dirty = true
	l.muxes.dirty = append(l.muxes.dirty, m)
	if n := len(l.muxes.stages); n > 0 {
		m.Out = l.muxes.stages[n-1]
		l.muxes.stages = l.muxes.stages[:n-1]
		return
	}
	m.Out = make([]byte, 0, stageSize)
}

// settleAll writes what was gathered in this round.
func (l *loop) settleAll() {
	for i := 0; i < len(l.muxes.dirty); i++ { // settling one may have others be touched
		l.settle(l.muxes.dirty[i])
		l.muxes.dirty[i] = nil
	}
	l.muxes.dirty = l.muxes.dirty[:0]
}

func (l *loop) settle(m *mux) {
	if m.conn != nil {
		l.serveStreams(m)
		l.writeOut(m)
	}
	if c := cap(m.Out); c >= stageSize && c <= 2*stageSize && len(l.muxes.stages) < 64 {
		l.muxes.stages = append(l.muxes.stages, m.Out[:0])
	}
	m.Out, m.dirty = nil, false
	c := m.conn
	switch {
	case c == nil:
	case m.broken:
		l.abort(c)
	case m.over || m.Refusing() && m.Streams() == 0:
		l.endStreams(m)
		m.over = true
		l.closeSoon(c)
	case c.blocked():
		l.due(c, l.srv.cfg.Limits.Stall)
	}
}

// writeOut writes what was gathered.
func (l *loop) writeOut(m *mux) {
	if len(m.Out) > 0 && !l.write(m.conn, m.Out) {
		m.broken = true
	}
	m.Out = m.Out[:0]
}

// makeRoom has room for n bytes in Out, where it can.
func (l *loop) makeRoom(m *mux, n int) {
	if len(m.Out)+n > cap(m.Out) {
		l.writeOut(m)
	}
}

// muxRead takes what came from a client, for as long as it takes what it is sent.
func (l *loop) muxRead(c *conn) {
	m := c.mux
	for i := 0; m.conn == c && !c.blocked() && !m.over && !m.broken; i++ {
		if i == share {
			l.later(c)
			return
		}
		old := copy(l.frontBuf, c.in)
		n, ok := l.read(c, l.frontBuf[old:])
		if !ok || n == 0 && c.eof {
			l.abort(c)
			return
		}
		if n == 0 {
			return
		}
		l.used(c, old)
		l.feed(m, l.frontBuf[:old+n])
	}
}

// feed has m take data.
func (l *loop) feed(m *mux, data []byte) {
	c := m.conn
	l.touch(m)
	n, err := m.Feed(data, l.now)
	if err != nil {
		m.over = true
		return
	}
	l.keep(c, data[n:])
	switch {
	case !m.Reading():
		if m.hurried {
			m.hurried = false
			l.muxIdle(m)
		}
	case !m.hurried:
		m.hurried = true
		l.due(c, l.srv.cfg.Limits.Head)
	}
}

// muxIdle sets how long m may go on as it is, when a stream ended or a head was read.
func (l *loop) muxIdle(m *mux) {
	switch {
	case m.hurried || m.conn.blocked():
	case m.Draining():
		l.due(m.conn, drainFor)
	case m.Streams() == 0:
		l.due(m.conn, l.srv.cfg.Limits.Idle)
	default:
		l.wheel.set(m.conn, never)
	}
}

// muxWritable goes on after all that waited for the client was written.
func (l *loop) muxWritable(c *conn) {
	l.touch(c.mux)
	l.muxIdle(c.mux)
	l.muxRead(c)
}

// muxTimeout ends a client's connection that is slow or idle, and goes on with the end of one that drains.
func (l *loop) muxTimeout(c *conn) {
	m := c.mux
	if c.blocked() || c.closing {
		l.abort(c)
		return
	}
	l.touch(m)
	m.Refuse()
	if !m.Draining() || m.hurried {
		m.over = true
	}
}

// drainMux tells a client to begin no more streams.
func (l *loop) drainMux(m *mux) {
	l.touch(m)
	m.Drain()
	l.muxIdle(m)
}

// endStreams ends all streams of m without a word to the client.
func (l *loop) endStreams(m *mux) {
	m.Each(func(s *http2.Stream) {
		if c, ok := s.Owner.(*conn); ok {
			s.Owner, c.stream.Stream = nil, nil
			l.abort(c)
		}
	})
}

// endMux ends what m is at. Its connection is closed by whoever calls.
func (l *loop) endMux(m *mux) {
	c := m.conn
	m.conn = nil
	l.endStreams(m)
	c.mux = nil
}

// serveStreams has streams write in turns what waits for the client.
func (l *loop) serveStreams(m *mux) {
	for len(m.pending) > 0 && !m.conn.blocked() && !m.broken && m.Open() {
		c, gen := m.pending[0].conn, m.pending[0].gen
		m.pending = m.pending[:copy(m.pending, m.pending[1:])]
		if c.gen == gen {
			c.stream.queued = false
			l.streamFlush(c)
		}
	}
}

// What an http2.Conn tells of.
var _ http2.Handler = (*mux)(nil)

// Request implements http2.Handler.
func (m *mux) Request(s *http2.Stream, head []byte) {
	l := m.loop
	c := l.newStream(m, s)
	l.wheel.set(m.conn, never)
	ok, err := l.req.Parse(head, 2*len(head))
	if err != nil || !ok {
		l.refuse(c, asHTTP(err))
		return
	}
	l.begin(c, head)
}

// TooLarge implements http2.Handler.
func (m *mux) TooLarge(s *http2.Stream) {
	m.loop.refuse(m.loop.newStream(m, s), errHeadTooLarge)
}

// Body implements http2.Handler.
func (m *mux) Body(s *http2.Stream, p []byte) { m.loop.streamBody(s.Owner.(*conn), p) }

// End implements http2.Handler.
func (m *mux) End(s *http2.Stream, trailers []byte) { m.loop.streamEnd(s.Owner.(*conn), trailers) }

// Reset implements http2.Handler.
func (m *mux) Reset(s *http2.Stream) {
	c := s.Owner.(*conn)
	c.stream.Stream = nil
	m.loop.abort(c)
}

// Writable implements http2.Handler.
func (m *mux) Writable(s *http2.Stream) {
	if s != nil {
		m.loop.enqueue(s.Owner.(*conn))
	}
}

// Acked implements http2.Handler.
func (m *mux) Acked() { m.Refuse() }
