package trace

import (
	"encoding/hex"
	"math/rand/v2"
)

// ID of a trace; of zeros alone it is none.
type ID [16]byte

// SpanID of a span; of zeros alone it is none.
type SpanID [8]byte

func (id ID) String() string { return hex.EncodeToString(id[:]) }

// Context is what a traceparent header says (https://www.w3.org/TR/trace-context/): which trace a request is part of, and
// which span is its parent.
type Context struct {
	Trace ID
	Span  SpanID
	Flags byte
}

// Flags.
const (
	Sampled    = 1 << 0 // the caller may have recorded its span
	RandomID   = 1 << 1 // of the trace, most of it (level 2)
	knownFlags = Sampled | RandomID
)

// Valid reports whether c names a trace.
func (c Context) Valid() bool { return c.Trace != ID{} && c.Span != SpanID{} }

// Sampled reports whether whoever is told of c is to record its span.
func (c Context) Sampled() bool { return c.Flags&Sampled != 0 }

// headerSize is the length of a traceparent of version 00: 00-<32 digits>-<16 digits>-<2 digits>.
const headerSize = 2 + 1 + 32 + 1 + 16 + 1 + 2

// Parse reads the value of a traceparent header. Of a version newer than 00 it takes what 00 has, as the standard asks for. It
// reports false for what is none: the trace then begins anew, and its tracestate is void.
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

// IDOf returns the ID of the trace that a traceparent header names; "" when it is none.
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

// Append appends the value of c's header, of version 00.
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
