package trace

import (
	"encoding/hex"
	"math/rand/v2"
)

// ID is a trace ID. The zero value is invalid.
type ID [16]byte

// SpanID is a span ID. The zero value is invalid.
type SpanID [8]byte

func (id ID) String() string { return hex.EncodeToString(id[:]) }

// Context is the content of a traceparent header (https://www.w3.org/TR/trace-context/): a
// request's trace and parent span.
type Context struct {
	Trace ID
	Span  SpanID
	Flags byte
}

// Flags.
const (
	Sampled    = 1 << 0 // the caller may have recorded its span
	RandomID   = 1 << 1 // most of the trace ID is random (level 2)
	knownFlags = Sampled | RandomID
)

// Valid reports whether c names a trace.
func (c Context) Valid() bool { return c.Trace != ID{} && c.Span != SpanID{} }

// Sampled reports whether the receiver of c should record its span.
func (c Context) Sampled() bool { return c.Flags&Sampled != 0 }

// headerSize is the length of a traceparent of version 00: 00-<32 digits>-<16 digits>-<2 digits>.
const headerSize = 2 + 1 + 32 + 1 + 16 + 1 + 2

// Parse parses a traceparent header. For versions above 00 it reads the fields of version 00, as
// the standard requires. It reports false for an invalid header; the caller must then start a new
// trace and drop tracestate.
func Parse(value []byte) (c Context, ok bool) {
	if len(value) < headerSize || value[2] != '-' || value[35] != '-' || value[52] != '-' {
		return Context{}, false
	}
	var version, flags [1]byte
	if !digits(version[:], value) || !digits(c.Trace[:], value[3:]) || !digits(c.Span[:], value[36:]) || !digits(flags[:], value[53:]) {
		return Context{}, false
	}
	switch {
	case version[0] == 0xff || version[0] == 0 && len(value) != headerSize:
		return Context{}, false
	case len(value) > headerSize && value[headerSize] != '-' || !c.Valid():
		return Context{}, false
	}
	c.Flags = flags[0] & knownFlags
	return c, true
}

// IDOf returns the trace ID in a traceparent header, or "" if the header is invalid.
func IDOf(header []byte) string {
	if c, ok := Parse(header); ok {
		return c.Trace.String()
	}
	return ""
}

// digits reads len(to) bytes of lower-case hexadecimal digits.
func digits(to, from []byte) bool {
	for i := range to {
		high, ok := digit(from[2*i])
		low, also := digit(from[2*i+1])
		if !ok || !also {
			return false
		}
		to[i] = high<<4 | low
	}
	return true
}

func digit(c byte) (byte, bool) {
	switch {
	case '0' <= c && c <= '9':
		return c - '0', true
	case 'a' <= c && c <= 'f':
		return c - 'a' + 10, true
	}
	return 0, false
}

// Append appends c as a version 00 traceparent value.
func (c Context) Append(to []byte) []byte {
	to = append(to, "00-"...)
	to = hex.AppendEncode(to, c.Trace[:])
	to = append(to, '-')
	to = hex.AppendEncode(to, c.Span[:])
	to = append(to, '-')
	return hex.AppendEncode(to, []byte{c.Flags})
}

func newSpanID() (id SpanID) {
	for id == (SpanID{}) {
		put(id[:], rand.Uint64())
	}
	return id
}

func newID() (id ID) {
	for id == (ID{}) {
		put(id[:8], rand.Uint64())
		put(id[8:], rand.Uint64())
	}
	return id
}

func put(to []byte, n uint64) {
	for i := range to {
		to[i] = byte(n >> (8 * i))
	}
}
