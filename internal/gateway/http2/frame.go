package http2

import "encoding/binary"

// frame types (RFC 9113 §6).
type frame uint8

const (
	frameData frame = iota
	frameHeaders
	framePriority
	frameReset
	frameSettings
	framePushPromise
	framePing
	frameGoAway
	frameWindow
	frameContinuation
)

// Flags.
const (
	flagEnd        = 0x1 // of a stream
	flagAck        = 0x1
	flagEndHeaders = 0x4
	flagPadded     = 0x8
	flagPriority   = 0x20
)

const headerSize = 9

// header is the head of a frame.
type header struct {
	length int
	kind   frame
	flags  uint8
	stream uint32
}

func (h header) has(flag uint8) bool { return h.flags&flag != 0 }

// readHeader reads the frame head at the start of p, which is long enough.
func readHeader(p []byte) header {
	return header{
		length: int(p[0])<<16 | int(p[1])<<8 | int(p[2]), kind: frame(p[3]), flags: p[4],
		stream: binary.BigEndian.Uint32(p[5:]) & 0x7fffffff,
	}
}

func appendHeader(to []byte, length int, kind frame, flags uint8, stream uint32) []byte {
	to = append(to, byte(length>>16), byte(length>>8), byte(length), byte(kind), flags)
	return binary.BigEndian.AppendUint32(to, stream)
}

// setLength sets the length of the frame at the start of p.
func setLength(p []byte, length int) {
	p[0], p[1], p[2] = byte(length>>16), byte(length>>8), byte(length)
}

// Settings (RFC 9113 §6.5.2, RFC 8441 §3).
const (
	settingTableSize     = 1
	settingPush          = 2
	settingStreams       = 3
	settingWindow        = 4
	settingFrameSize     = 5
	settingHeaderList    = 6
	settingExtendedConns = 8
)

// settings appends the server's SETTINGS and the WINDOW_UPDATE that enlarges the connection window.
func (c *Conn) settings() {
	all := [...]struct {
		id    uint16
		value uint32
	}{
		{settingStreams, uint32(c.shared.Streams)},
		{settingWindow, StreamWindow},
		{settingHeaderList, uint32(c.shared.HeadBytes)},
		{settingExtendedConns, 1},
	}
	n := len(all)
	if !c.shared.Connect {
		n--
	}
	c.Out = appendHeader(c.Out, 6*n, frameSettings, 0, 0)
	for _, s := range all[:n] {
		c.Out = binary.BigEndian.AppendUint16(c.Out, s.id)
		c.Out = binary.BigEndian.AppendUint32(c.Out, s.value)
	}
	c.window(0, connWindow-65535)
}

func (c *Conn) window(stream uint32, more int64) {
	c.Out = appendHeader(c.Out, 4, frameWindow, 0, stream)
	c.Out = binary.BigEndian.AppendUint32(c.Out, uint32(more))
}

func (c *Conn) rst(stream uint32, code Code) {
	c.Out = appendHeader(c.Out, 4, frameReset, 0, stream)
	c.Out = binary.BigEndian.AppendUint32(c.Out, uint32(code))
}

func (c *Conn) goAway(last uint32, code Code, text string) {
	c.Out = appendHeader(c.Out, 8+len(text), frameGoAway, 0, 0)
	c.Out = binary.BigEndian.AppendUint32(c.Out, last)
	c.Out = binary.BigEndian.AppendUint32(c.Out, uint32(code))
	c.Out = append(c.Out, text...)
}

func (c *Conn) ping(flags uint8, p []byte) {
	c.Out = append(appendHeader(c.Out, 8, framePing, flags, 0), p...)
}
