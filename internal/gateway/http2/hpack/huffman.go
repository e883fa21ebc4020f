package hpack

// codeLengths are the code lengths in bits for each byte (RFC 7541, appendix B). The code is
// canonical, ordered by length and then by byte value, so the lengths determine it.
var codeLengths = [256]uint8{
	13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28,
	28, 28, 28, 28, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 28,
	6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6,
	5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10,
	13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7,
	7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6,
	15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5,
	6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28,
	20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23, 23, 23, 23, 24, 23,
	24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24,
	22, 21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23,
	21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23,
	26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25,
	19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27,
	20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23,
	26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26,
}

const (
	shortCode = 8  // bits per table lookup; covers nearly all bytes in headers
	longCode  = 30 // length of the longest code, including EOS
)

// codes is the Huffman code.
var codes = makeCodes()

type code struct {
	of    [256]uint32 // by byte
	short [1 << shortCode]struct{ symbol, bits uint8 }
	// For codes of n bits: the first of them, how many there are, and where their bytes start in symbols.
	first, count, start [longCode + 1]uint32
	symbols             [256]uint8 // by code
}

func makeCodes() (c code) {
	next, at := uint32(0), uint32(0)
	for n := 1; n <= longCode; n++ {
		next <<= 1
		c.first[n], c.start[n] = next, at
		for b := range 256 {
			if int(codeLengths[b]) != n {
				continue
			}
			c.of[b], c.symbols[at] = next, uint8(b)
			c.addShort(uint8(b), n, next)
			next, at = next+1, at+1
		}
		c.count[n] = at - c.start[n]
	}
	return c
}

// addShort enters a code in every lookup table slot that starts with it.
func (c *code) addShort(b uint8, n int, bits uint32) {
	if n > shortCode {
		return
	}
	free := shortCode - n
	for i := range 1 << free {
		e := &c.short[int(bits)<<free|i]
		e.symbol, e.bits = b, uint8(n)
	}
}

// appendDecoded appends what p encodes, up to limit bytes in all: the rest is checked and dropped.
func appendDecoded(to, p []byte, limit int) ([]byte, error) {
	var bits uint64 // the next ones, at the top
	have := uint(0)
	for {
		for have <= 56 && len(p) > 0 {
			bits |= uint64(p[0]) << (56 - have)
			have += 8
			p = p[1:]
		}
		if have < 5 {
			break
		}
		symbol, n := codes.next(bits)
		if n == 0 || n > have {
			break
		}
		bits <<= n
		have -= n
		if len(to) < limit {
			to = append(to, symbol)
		}
	}
	// What is left must be padding: fewer than 8 bits, all of them 1 (RFC 7541 §5.2).
	if have >= 8 || bits != ^uint64(0)<<(64-have) {
		return to, errHuffman
	}
	return to, nil
}

// next returns the byte whose code starts bits, and the code's length; 0 when no code does.
func (c *code) next(bits uint64) (symbol uint8, length uint) {
	if e := c.short[bits>>(64-shortCode)]; e.bits != 0 {
		return e.symbol, uint(e.bits)
	}
	for n := uint(shortCode + 1); n <= longCode; n++ {
		if i := uint32(bits>>(64-n)) - c.first[n]; i < c.count[n] {
			return c.symbols[c.start[n]+i], n
		}
	}
	return 0, 0
}

// encodedLen returns how many bytes s takes when it is encoded.
func encodedLen(s []byte) int {
	bits := 0
	for _, b := range s {
		bits += int(codeLengths[b])
	}
	return (bits + 7) / 8
}

// appendEncoded appends s encoded.
func appendEncoded(to, s []byte) []byte {
	var bits uint64
	have := uint(0)
	for _, b := range s {
		n := uint(codeLengths[b])
		bits = bits<<n | uint64(codes.of[b])
		for have += n; have >= 8; have -= 8 {
			to = append(to, byte(bits>>(have-8)))
		}
	}
	if have > 0 {
		to = append(to, byte(bits<<(8-have))|byte(0xff)>>have)
	}
	return to
}
