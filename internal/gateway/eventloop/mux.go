package eventloop

import (
	"time"

	"github.com/holdfast/holdfast/internal/gateway/http2"
)

// mux is an HTTP/2 client connection. Each stream is a conn without a descriptor, so exchanges work
// as they do for HTTP/1.1. Output is buffered and written at the end of the loop iteration, so one
// system call carries the responses of many streams.
type mux struct {
	http2.Conn
	loop      *loop
	conn      *conn     // nil after close
	pending   []connRef // streams ready to write, served round-robin
	dirty     bool      // must be flushed at the end of the iteration
	headTimer bool      // the head timeout is running
	used      bool      // has had a request
	deferred  bool      // drains at its first request
	over      bool      // accepts no more input and must be closed
	broken    bool      // a write failed
}

// muxes is the state shared by a loop's muxes.
type muxes struct {
	shared *http2.Shared
	dirty  []*mux
	stages [][]byte // free output buffers
	free   *stream
	lower  []byte // scratch space for a lower-case header name
	emit   func(name, value []byte)
	to     *mux // the target of emit
}

const (
	// stageSize is how much output is buffered before it is written.
	stageSize = 32 << 10
	// maxStreams limits the concurrent streams per connection.
	maxStreams = 128
	// drainFor is how long a client has to acknowledge a graceful shutdown.
	drainFor = 2 * time.Second
)

func newMuxes(headBytes int) muxes {
	return muxes{shared: http2.NewShared(http2.Limits{HeadBytes: headBytes, Streams: maxStreams})}
}

// preface reports whether data, the first input on c, starts like the HTTP/2 preface, and whether
// the preface is complete.
func (c *conn) preface(data []byte) (begun, whole bool) {
	if c.hadRequest || len(data) < 3 || data[0] != 'P' || data[1] != 'R' {
		return false, false
	}
	n := min(len(data), len(http2.Preface))
	begun = string(data[:n]) == http2.Preface[:n]
	return begun, begun && n == len(http2.Preface)
}

// startMux switches c to HTTP/2. data is input that was read but not consumed.
func (l *loop) startMux(c *conn, data []byte) {
	in := c.in // data may alias it
	c.in = nil
	m := &mux{loop: l, conn: c}
	c.mux, c.phase, c.seen = m, muxed, 0
	l.touch(m)
	m.Start(l.muxes.shared, m, l.now)
	if c.site.closing || c.site.successor != nil {
		l.drainMux(m)
	}
	l.feed(m, data)
	l.putBuffer(in)
	l.muxRead(c)
}

// touch marks m for flushing at the end of the iteration and gives it an output buffer.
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

// flushMuxes writes the output buffered in this iteration.
func (l *loop) flushMuxes() {
	for i := 0; i < len(l.muxes.dirty); i++ { // flushing one may touch others
		l.flushMux(l.muxes.dirty[i])
		l.muxes.dirty[i] = nil
	}
	l.muxes.dirty = l.muxes.dirty[:0]
}

func (l *loop) flushMux(m *mux) {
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
		l.setTimeout(c, l.srv.cfg.Limits.Stall)
	}
}

// writeOut writes m's buffered output.
func (l *loop) writeOut(m *mux) {
	if len(m.Out) > 0 && !l.write(m.conn, m.Out) {
		m.broken = true
	}
	m.Out = m.Out[:0]
}

// makeRoom writes out m.Out if n more bytes would not fit.
func (l *loop) makeRoom(m *mux, n int) {
	if len(m.Out)+n > cap(m.Out) {
		l.writeOut(m)
	}
}

// muxRead processes a client's input for as long as the client accepts output.
func (l *loop) muxRead(c *conn) {
	m := c.mux
	for i := 0; m.conn == c && !c.blocked() && !m.over && !m.broken; i++ {
		if i == maxBurst {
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

// feed passes data to the HTTP/2 parser.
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
		if m.headTimer {
			m.headTimer = false
			l.muxIdle(m)
		}
	case !m.headTimer:
		m.headTimer = true
		l.setTimeout(c, l.srv.cfg.Limits.Head)
	}
}

// muxIdle updates m's deadline after a stream ended or a head was read.
func (l *loop) muxIdle(m *mux) {
	switch {
	case m.headTimer || m.conn.blocked():
	case m.deferred:
		l.setTimeout(m.conn, firstRequestTimeout)
	case m.Draining():
		l.setTimeout(m.conn, drainFor)
	case m.Streams() == 0:
		l.setTimeout(m.conn, l.srv.cfg.Limits.Idle)
	default:
		l.wheel.set(m.conn, never)
	}
}

// muxWritable resumes c after its buffered output was written.
func (l *loop) muxWritable(c *conn) {
	l.touch(c.mux)
	l.muxIdle(c.mux)
	l.muxRead(c)
}

// muxTimeout closes a slow or idle connection, or advances the shutdown of a draining one.
func (l *loop) muxTimeout(c *conn) {
	m := c.mux
	if c.blocked() || c.closing {
		l.abort(c)
		return
	}
	l.touch(m)
	m.Refuse()
	if !m.Draining() || m.headTimer {
		m.over = true
	}
}

// drainMux tells the client to open no more streams. A client that has just connected may send a request first, because
// clients report a new connection that they cannot use as an error instead of retrying.
func (l *loop) drainMux(m *mux) {
	l.touch(m)
	if m.deferred = !m.used; m.used {
		m.Drain()
	}
	l.muxIdle(m)
}

// endStreams aborts all of m's streams without notifying the client.
func (l *loop) endStreams(m *mux) {
	m.Each(func(s *http2.Stream) {
		if c, ok := s.Owner.(*conn); ok {
			s.Owner, c.stream.Stream = nil, nil
			l.abort(c)
		}
	})
}

// endMux aborts m's streams and detaches it. The caller closes the connection.
func (l *loop) endMux(m *mux) {
	c := m.conn
	m.conn = nil
	l.endStreams(m)
	c.mux = nil
}

// serveStreams writes the pending output of streams, round-robin.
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

// mux receives the events of its http2.Conn.
var _ http2.Handler = (*mux)(nil)

// Request implements http2.Handler.
func (m *mux) Request(s *http2.Stream, head []byte) {
	l := m.loop
	if m.used = true; m.deferred {
		m.deferred = false
		m.Drain()
	}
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
