package http2

import "strconv"

// Respond begins the head of a response to s. Field adds to it, EndHead ends it; nothing else may be written in between.
func (c *Conn) Respond(s *Stream, status int) {
	c.beginHead(s)
	c.Out = c.enc.Status(c.Out, status)
}

// Trailers begins the trailers of s's response.
func (c *Conn) Trailers(s *Stream) { c.beginHead(s) }

func (c *Conn) beginHead(s *Stream) {
	c.headAt, c.headOwner = len(c.Out), s
	c.Out = appendHeader(c.Out, 0, frameHeaders, flagEndHeaders, s.ID)
	c.Out = c.enc.Begin(c.Out)
}

// Field adds a field to the head; name must be in lower case.
func (c *Conn) Field(name, value []byte) { c.Out = c.enc.Append(c.Out, name, value) }

// NumberField is Field with a number for a value.
func (c *Conn) NumberField(name string, value int64) {
	var digits [20]byte
	c.Out = c.enc.Append(c.Out, []byte(name), strconv.AppendInt(digits[:0], value, 10))
}

// EndHead ends the head. If end is true, it also ends the stream, which must not be used
// afterwards.
func (c *Conn) EndHead(end bool) {
	s := c.headOwner
	c.headOwner = nil
	size := len(c.Out) - c.headAt - headerSize
	if size > maxFrame {
		c.split(size)
	} else {
		setLength(c.Out[c.headAt:], size)
	}
	if end {
		c.Out[c.headAt+4] |= flagEnd
		c.done(s)
	}
}

// split moves the end of an oversized head into CONTINUATION frames.
func (c *Conn) split(size int) {
	start := c.headAt + headerSize
	block := append([]byte(nil), c.Out[start:start+size]...)
	setLength(c.Out[c.headAt:], maxFrame)
	c.Out[c.headAt+4] &^= flagEndHeaders
	c.Out = c.Out[:start+maxFrame]
	id := c.Out[c.headAt+5 : c.headAt+headerSize]
	stream := uint32(id[0])<<24 | uint32(id[1])<<16 | uint32(id[2])<<8 | uint32(id[3])
	for rest := block[maxFrame:]; len(rest) > 0; {
		n, flags := min(len(rest), maxFrame), uint8(0)
		if n == len(rest) {
			flags = flagEndHeaders
		}
		c.Out = append(appendHeader(c.Out, n, frameContinuation, flags, stream), rest[:n]...)
		rest = rest[n:]
	}
}

// Room returns how many bytes may be written to s in one call of Data.
func (c *Conn) Room(s *Stream) int { return int(max(min(c.send, s.send, maxFrame), 0)) }

// Open reports whether the connection's send window is open.
func (c *Conn) Open() bool { return c.send > 0 }

// Data writes the next part of s's response, at most Room bytes. If end is true, it also ends the
// stream, which must not be used afterwards.
func (c *Conn) Data(s *Stream, p []byte, end bool) {
	flags := uint8(0)
	if end {
		flags = flagEnd
	}
	c.Out = append(appendHeader(c.Out, len(p), frameData, flags, s.ID), p...)
	s.send -= int64(len(p))
	c.send -= int64(len(p))
	if end {
		c.done(s)
	}
}

// done frees a stream whose response is complete. If the client is still sending, the stream is
// reset with NO_ERROR.
func (c *Conn) done(s *Stream) {
	c.budget.earn()
	if s.ended {
		c.forget(s, byClient)
		return
	}
	c.rst(s.ID, NoError)
	c.forget(s, byServer)
}

// Abort ends s before its response is complete.
func (c *Conn) Abort(s *Stream, code Code) {
	c.rst(s.ID, code)
	c.forget(s, byServer)
}

// Consumed reports that n bytes of s's body were consumed. s may be nil if the stream has ended.
func (c *Conn) Consumed(s *Stream, n int64) {
	c.used(n)
	if s == nil || s.ended {
		return
	}
	if s.unacked += n; s.unacked >= StreamWindow/2 {
		c.window(s.ID, s.unacked)
		s.recv += s.unacked
		s.unacked = 0
	}
}

// used gives back n bytes of the connection's window.
func (c *Conn) used(n int64) {
	if c.unacked += n; c.unacked >= connWindow/2 {
		c.window(0, c.unacked)
		c.recv += c.unacked
		c.unacked = 0
	}
}

const drainPing = "drained?"

// Drain tells the client to open no more streams. Streams already in transit are still accepted;
// Handler.Acked is called when no more can arrive (RFC 9113 §6.8).
func (c *Conn) Drain() {
	if c.draining {
		return
	}
	c.draining = true
	c.goAway(maxStreamID, NoError, "")
	c.ping(0, []byte(drainPing))
}

// Refuse stops accepting streams and sends a GOAWAY with the last accepted stream ID.
func (c *Conn) Refuse() {
	if c.refusing {
		return
	}
	c.refusing = true
	c.goAway(c.last, NoError, "")
}

// Draining reports whether Drain was called; Refusing, whether Refuse was.
func (c *Conn) Draining() bool { return c.draining }
func (c *Conn) Refusing() bool { return c.refusing }

// FrameOverhead is the size of a frame excluding its payload.
const FrameOverhead = headerSize

// Stalled reports whether s's send window is exhausted.
func (c *Conn) Stalled(s *Stream) bool { return s.send <= 0 }
