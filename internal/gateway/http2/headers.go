package http2

// maxPieces limits the frames per header block. No client needs more to send HeadBytes.
const maxPieces = 32

func (c *Conn) headers(h header, p []byte) error {
	if h.stream == 0 || h.stream%2 == 0 {
		return &Error{ProtocolError, "HEADERS on an invalid client stream ID"}
	}
	p, err := unpad(h, p)
	if err != nil {
		return err
	}
	self := false
	if h.has(flagPriority) {
		if len(p) < 5 {
			return &Error{FrameSize, "HEADERS is too short"}
		}
		self = dependsOn(p) == h.stream
		p = p[5:]
	}
	if h.has(flagEndHeaders) {
		return c.headerBlock(h.stream, p, h.has(flagEnd), self)
	}
	c.blockID, c.blockEnds, c.blockSelf, c.pieces = h.stream, h.has(flagEnd), self, 1
	return c.gather(p)
}

func (c *Conn) continuation(h header, p []byte) error {
	if c.blockID == 0 {
		return &Error{ProtocolError, "CONTINUATION without a header block"}
	}
	if c.pieces++; c.pieces > maxPieces {
		return &Error{EnhanceYourCalm, "a header block has too many fragments"}
	}
	if err := c.gather(p); err != nil || !h.has(flagEndHeaders) {
		return err
	}
	id, block := c.blockID, c.block
	c.blockID, c.block = 0, nil
	return c.headerBlock(id, block, c.blockEnds, c.blockSelf)
}

// gather adds p to the header block that is being read.
func (c *Conn) gather(p []byte) error {
	if len(c.block)+len(p) > 2*c.shared.HeadBytes {
		return &Error{EnhanceYourCalm, "a header block is too large"}
	}
	c.block = append(c.block, p...)
	return nil
}

// Reading reports whether the client is in the middle of a header block or has not sent its
// SETTINGS yet. The caller should apply a timeout to these states.
func (c *Conn) Reading() bool { return c.blockID != 0 || !c.gotSettings }

// headerBlock handles a complete header block. It is decoded even if the stream is refused, because
// later blocks depend on the HPACK state.
func (c *Conn) headerBlock(id uint32, block []byte, end, self bool) error {
	s := c.streams[id]
	w := &c.shared.head
	w.reset(c.shared.Limits, s != nil)
	if err := c.dec.Decode(block, &c.shared.scratch, c.shared.emit); err != nil {
		return &Error{Compression, err.Error()}
	}
	switch {
	case s != nil:
		return c.trailers(s, w, end)
	case id <= c.last:
		return c.onClosed(id, frameHeaders)
	}
	c.last = id
	if c.refusing {
		c.closed.add(id, byServer)
		return nil
	}
	if len(c.streams) >= c.shared.Streams {
		return c.refuse(id, Refused)
	}
	if self || !w.finish(end) {
		return c.refuse(id, ProtocolError)
	}
	c.open(id, w, end)
	return nil
}

// refuse resets a stream that was not opened.
func (c *Conn) refuse(id uint32, code Code) error {
	c.rst(id, code)
	c.closed.add(id, byServer)
	return c.chargeReset()
}

// open begins the request in w.
func (c *Conn) open(id uint32, w *headWriter, end bool) {
	s := c.shared.free
	if s == nil {
		s = &Stream{}
	} else {
		c.shared.free = s.next
	}
	*s = Stream{ID: id, send: c.initial, recv: StreamWindow, length: w.length, ended: end}
	c.streams[id] = s
	if w.tooLarge {
		c.handler.TooLarge(s)
		return
	}
	c.handler.Request(s, w.head)
}

func (c *Conn) trailers(s *Stream, w *headWriter, end bool) error {
	switch {
	case s.ended:
		return &Error{StreamClosed, "HEADERS on a stream that the client ended"}
	case !end || w.bad || w.tooLarge || s.length > 0:
		return c.streamError(s, ProtocolError)
	}
	s.ended = true
	c.handler.End(s, w.head)
	return nil
}
