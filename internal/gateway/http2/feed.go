package http2

import (
	"encoding/binary"
	"time"
)

// Feed processes the complete frames at the start of p and returns their length. The caller must
// pass the rest again, with more data. An error is always an *Error; the caller must then write Out
// and close the connection.
func (c *Conn) Feed(p []byte, now time.Duration) (int, error) {
	c.now = now
	n, err := c.preface(p)
	for err == nil && len(p)-n >= headerSize {
		h := readHeader(p[n:])
		if h.length > maxFrame {
			err = &Error{FrameSize, "a frame exceeds the maximum frame size"}
			break
		}
		if len(p)-n < headerSize+h.length {
			break
		}
		body := p[n+headerSize : n+headerSize+h.length]
		n += headerSize + h.length
		err = c.frame(h, body)
	}
	if err == nil {
		return n, nil
	}
	e := err.(*Error) //nolint:errorlint // the parser never wraps its errors
	c.goAway(c.last, e.Code, e.Text)
	return n, err
}

// preface consumes the remainder of the connection preface and returns its length.
func (c *Conn) preface(p []byte) (int, error) {
	if c.begun == len(Preface) {
		return 0, nil
	}
	n := min(len(Preface)-c.begun, len(p))
	if string(p[:n]) != Preface[c.begun:c.begun+n] {
		return 0, &Error{ProtocolError, "the connection does not begin with HTTP/2's preface"}
	}
	c.begun += n
	return n, nil
}

func (c *Conn) frame(h header, p []byte) error {
	switch {
	case !c.gotSettings && (h.kind != frameSettings || h.has(flagAck)):
		return &Error{ProtocolError, "the first frame is not SETTINGS"}
	case c.blockID != 0 && (h.kind != frameContinuation || h.stream != c.blockID):
		return &Error{ProtocolError, "a frame within a header block"}
	}
	switch h.kind {
	case frameData:
		return c.data(h, p)
	case frameHeaders:
		return c.headers(h, p)
	case framePriority:
		return c.priority(h, p)
	case frameReset:
		return c.reset(h, p)
	case frameSettings:
		return c.setting(h, p)
	case framePushPromise:
		return &Error{ProtocolError, "PUSH_PROMISE from a client"}
	case framePing:
		return c.pinged(h, p)
	case frameGoAway:
		return c.goneAway(h)
	case frameWindow:
		return c.windowUpdate(h, p)
	case frameContinuation:
		return c.continuation(h, p)
	}
	return c.chargeOverhead() // an extension: RFC 9113 §5.5
}

// chargeOverhead charges the abuse budget for a frame that serves no request.
func (c *Conn) chargeOverhead() error {
	if !c.budget.spend(costOfOverhead, c.now) {
		return &Error{EnhanceYourCalm, "too many frames that serve no request"}
	}
	return nil
}

// unpad takes the padding off a frame's payload.
func unpad(h header, p []byte) ([]byte, error) {
	if !h.has(flagPadded) {
		return p, nil
	}
	if len(p) == 0 || int(p[0]) >= len(p) {
		return nil, &Error{ProtocolError, "more padding than payload"}
	}
	return p[1 : len(p)-int(p[0])], nil
}

func (c *Conn) data(h header, p []byte) error {
	if h.stream == 0 {
		return &Error{ProtocolError, "DATA on stream 0"}
	}
	body, err := unpad(h, p)
	if err != nil {
		return err
	}
	if c.recv -= int64(len(p)); c.recv < 0 {
		return &Error{FlowControl, "DATA beyond the connection's window"}
	}
	s := c.streams[h.stream]
	if s == nil {
		c.used(int64(len(p)))
		return c.onClosed(h.stream, frameData)
	}
	s.recv -= int64(len(p))
	end, over := h.has(flagEnd), false
	if s.length >= 0 {
		s.length -= int64(len(body))
		over = s.length < 0 || end && s.length > 0
	}
	switch {
	case s.ended:
		return c.streamError(s, StreamClosed)
	case s.recv < 0:
		return c.streamError(s, FlowControl)
	case over:
		return c.streamError(s, ProtocolError)
	}
	if len(body) == 0 && !end {
		if err := c.chargeOverhead(); err != nil {
			return err
		}
	}
	return c.body(s, body, int64(len(p)-len(body)), end)
}

// body passes part of s's body to the handler. padding is the number of padding bytes that came
// with it.
func (c *Conn) body(s *Stream, p []byte, padding int64, end bool) error {
	id := s.ID
	if padding > 0 {
		c.Consumed(s, padding)
	}
	s.ended = end
	if len(p) > 0 {
		c.handler.Body(s, p)
	}
	if end && c.streams[id] == s {
		c.handler.End(s, nil)
	}
	return nil
}

// onClosed deals with a frame on a stream that is not open.
func (c *Conn) onClosed(id uint32, kind frame) error {
	switch {
	case id > c.last || id%2 == 0:
		return &Error{ProtocolError, "a frame on an idle stream"}
	case kind == frameHeaders:
		switch c.closed.of(id) {
		case unknown:
			return &Error{ProtocolError, "a new stream's ID is not greater than the previous IDs"}
		case byClient:
			return &Error{StreamClosed, "HEADERS on a stream that the client ended"}
		}
		return nil
	case c.closed.of(id) == byServer:
		return nil
	}
	c.rst(id, StreamClosed)
	return c.chargeReset()
}

// streamError resets a stream after a protocol violation by the client.
func (c *Conn) streamError(s *Stream, code Code) error {
	c.rst(s.ID, code)
	c.remove(s, byServer)
	c.handler.Reset(s)
	c.recycle(s)
	return c.chargeReset()
}

// chargeReset charges the abuse budget for a stream that was reset.
func (c *Conn) chargeReset() error {
	if !c.budget.spend(costOfReset, c.now) {
		return &Error{EnhanceYourCalm, "too many streams are reset"}
	}
	return nil
}

func (c *Conn) priority(h header, p []byte) error {
	switch {
	case h.stream == 0:
		return &Error{ProtocolError, "PRIORITY on stream 0"}
	case len(p) != 5:
		return &Error{FrameSize, "PRIORITY is not 5 bytes long"}
	case dependsOn(p) == h.stream:
		if s := c.streams[h.stream]; s != nil {
			return c.streamError(s, ProtocolError)
		}
		return &Error{ProtocolError, "a stream depends on itself"}
	}
	return nil // RFC 9113 §5.3: deprecated
}

func dependsOn(p []byte) uint32 { return binary.BigEndian.Uint32(p) & 0x7fffffff }

func (c *Conn) reset(h header, p []byte) error {
	switch {
	case h.stream == 0 || h.stream > c.last:
		return &Error{ProtocolError, "RST_STREAM on an idle stream"}
	case len(p) != 4:
		return &Error{FrameSize, "RST_STREAM is not 4 bytes long"}
	}
	s := c.streams[h.stream]
	if s == nil {
		return nil
	}
	c.remove(s, byClient)
	c.handler.Reset(s)
	c.recycle(s)
	return c.chargeReset()
}

// forget drops s.
func (c *Conn) forget(s *Stream, how closing) {
	c.remove(s, how)
	c.recycle(s)
}

func (c *Conn) remove(s *Stream, how closing) {
	delete(c.streams, s.ID)
	c.closed.add(s.ID, how)
}

func (c *Conn) recycle(s *Stream) {
	*s = Stream{next: c.shared.free}
	c.shared.free = s
}

func (c *Conn) setting(h header, p []byte) error {
	switch {
	case h.stream != 0:
		return &Error{ProtocolError, "SETTINGS on a stream"}
	case h.has(flagAck) && len(p) > 0 || len(p)%6 != 0:
		return &Error{FrameSize, "SETTINGS has an invalid length"}
	case h.has(flagAck):
		return nil
	}
	c.gotSettings = true
	if err := c.chargeOverhead(); err != nil {
		return err
	}
	for ; len(p) > 0; p = p[6:] {
		if err := c.set(binary.BigEndian.Uint16(p), binary.BigEndian.Uint32(p[2:])); err != nil {
			return err
		}
	}
	c.Out = appendHeader(c.Out, 0, frameSettings, flagAck, 0)
	return nil
}

func (c *Conn) set(id uint16, value uint32) error {
	switch id {
	case settingTableSize:
		c.enc.Resize(value)
	case settingPush:
		if value > 1 {
			return &Error{ProtocolError, "SETTINGS_ENABLE_PUSH is neither 0 nor 1"}
		}
	case settingWindow:
		return c.setWindow(int64(value))
	case settingFrameSize:
		if value < maxFrame || value > 1<<24-1 {
			return &Error{ProtocolError, "SETTINGS_MAX_FRAME_SIZE is out of bounds"}
		}
	}
	return nil
}

// setWindow applies a new initial stream window, including to open streams (RFC 9113 §6.9.2).
func (c *Conn) setWindow(value int64) error {
	if value > maxWindow {
		return &Error{FlowControl, "SETTINGS_INITIAL_WINDOW_SIZE is too large"}
	}
	more := value - c.initial
	c.initial = value
	for _, s := range c.streams {
		if s.send += more; s.send > maxWindow {
			return &Error{FlowControl, "SETTINGS_INITIAL_WINDOW_SIZE makes a window too large"}
		}
		if more > 0 {
			c.handler.Writable(s)
		}
	}
	return nil
}

func (c *Conn) pinged(h header, p []byte) error {
	switch {
	case h.stream != 0:
		return &Error{ProtocolError, "PING on a stream"}
	case len(p) != 8:
		return &Error{FrameSize, "PING is not 8 bytes long"}
	case h.has(flagAck):
		if c.draining && string(p) == drainPing {
			c.handler.Acked()
		}
		return nil
	}
	c.ping(flagAck, p)
	return c.chargeOverhead()
}

func (c *Conn) goneAway(h header) error {
	switch {
	case h.stream != 0:
		return &Error{ProtocolError, "GOAWAY on a stream"}
	case h.length < 8:
		return &Error{FrameSize, "GOAWAY is too short"}
	}
	return c.chargeOverhead()
}

func (c *Conn) windowUpdate(h header, p []byte) error {
	if len(p) != 4 {
		return &Error{FrameSize, "WINDOW_UPDATE is not 4 bytes long"}
	}
	more := int64(binary.BigEndian.Uint32(p) & maxWindow)
	if h.stream == 0 {
		if c.send += more; more == 0 || c.send > maxWindow {
			return &Error{windowCode(more), "WINDOW_UPDATE increment is zero or too large"}
		}
		c.handler.Writable(nil)
		return nil
	}
	s := c.streams[h.stream]
	if s == nil {
		if h.stream > c.last {
			return &Error{ProtocolError, "WINDOW_UPDATE on an idle stream"}
		}
		return nil
	}
	if s.send += more; more == 0 || s.send > maxWindow {
		return c.streamError(s, windowCode(more))
	}
	c.handler.Writable(s)
	return nil
}

func windowCode(more int64) Code {
	if more == 0 {
		return ProtocolError
	}
	return FlowControl
}
