// Package hpack implements HTTP/2 header compression (RFC 7541): a decoder and an encoder, each
// with its dynamic table. In the steady state neither allocates, and the table sizes limit their
// memory.
//
// May import only the standard library.
package hpack

import "errors"

// DefaultTableSize is the initial size of a dynamic table (RFC 9113 §6.5.2).
const DefaultTableSize = 4096

// Decoding errors. All are connection errors, because the two sides' tables have diverged.
var (
	errTruncated  = errors.New("header block ends within a field")
	errInteger    = errors.New("integer in a header block is too large")
	errIndex      = errors.New("index in a header block is out of range")
	errHuffman    = errors.New("malformed Huffman code in a header block")
	errTableSize  = errors.New("table size update in a header block is not allowed")
	errUpdateLate = errors.New("table size update after the first field of a header block")
)

// readInt reads an integer whose first byte has prefix bits for it (RFC 7541 §5.1), and returns what follows it.
func readInt(p []byte, prefix uint) (n uint32, rest []byte, err error) {
	if len(p) == 0 {
		return 0, nil, errTruncated
	}
	limit := uint32(1)<<prefix - 1
	if n = uint32(p[0]) & limit; n < limit {
		return n, p[1:], nil
	}
	p = p[1:]
	for shift := uint(0); shift <= 21; shift += 7 {
		if len(p) == 0 {
			return 0, nil, errTruncated
		}
		b := p[0]
		p = p[1:]
		n += uint32(b&0x7f) << shift
		if b&0x80 == 0 {
			return n, p, nil
		}
	}
	return 0, nil, errInteger
}

// appendInt appends n with prefix bits in the first byte, whose other bits are flags.
func appendInt(to []byte, flags byte, prefix uint, n uint32) []byte {
	limit := uint32(1)<<prefix - 1
	if n < limit {
		return append(to, flags|byte(n))
	}
	to = append(to, flags|byte(limit))
	for n -= limit; n >= 0x80; n >>= 7 {
		to = append(to, byte(n)|0x80)
	}
	return append(to, byte(n))
}
