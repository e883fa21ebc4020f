package http1

// Chunks scans a streamed chunked body to find its end. The zero value is ready to use.
//
// It is strict: sizes have at most 15 hexadecimal digits, all lines end in CRLF, and extensions are
// printable and limited in length. Trailers must be valid header lines and may not affect the
// message's framing or destination.
type Chunks struct {
	Data  int64 // bytes of chunk data so far
	left  int64 // bytes of chunk data still to come, or the size being read
	count int32 // digits of the size, bytes of extension, or bytes of trailers
	nname int16
	state chunkState
	name  [17]byte // the current trailer's name; longer names are never special
}

type chunkState uint8

const (
	chunkSize chunkState = iota
	chunkExt
	chunkSizeLF
	chunkData
	chunkDataCR
	chunkDataLF
	trailerStart
	trailerName
	trailerValue
	trailerLF
	chunkEndLF
	chunkDone
)

const (
	maxExtension = 1 << 10
	maxTrailers  = 8 << 10
)

// Scan scans p as the next part of the body and returns how many bytes belong to the body. That is
// all of p unless done is true, in which case the body ends after n bytes.
func (c *Chunks) Scan(p []byte) (n int, done bool, err error) {
	for n < len(p) {
		if c.state == chunkData {
			take := min(c.left, int64(len(p)-n))
			n += int(take)
			c.Data += take
			if c.left -= take; c.left == 0 {
				c.state = chunkDataCR
			}
			continue
		}
		if err := c.step(p[n]); err != nil {
			return n, false, err
		}
		n++
		if c.state == chunkDone {
			return n, true, nil
		}
	}
	return n, false, nil
}

// Next is like Scan but stops after the first run of chunk data and returns it. p must not be
// empty. Trailer lines are appended to trailers.
func (c *Chunks) Next(p []byte, trailers *[]byte) (data []byte, n int, done bool, err error) {
	for n < len(p) {
		if c.state == chunkData {
			take := int(min(c.left, int64(len(p)-n)))
			c.Data += int64(take)
			if c.left -= int64(take); c.left == 0 {
				c.state = chunkDataCR
			}
			return p[n : n+take], n + take, false, nil
		}
		if err := c.step(p[n]); err != nil {
			return nil, n, false, err
		}
		if c.state >= trailerName && c.state <= trailerLF || p[n] == '\n' && c.state == trailerStart && c.nname > 0 {
			*trailers = append(*trailers, p[n])
		}
		n++
		if c.state == chunkDone {
			return nil, n, true, nil
		}
	}
	return nil, n, false, nil
}

// step takes one byte that is not chunk data.
func (c *Chunks) step(b byte) error {
	switch c.state {
	case chunkSize:
		return c.size(b)
	case chunkExt:
		return c.extension(b)
	case chunkSizeLF:
		return c.sizeLF(b)
	case chunkDataCR:
		return c.expect(b, '\r', chunkDataLF)
	case chunkDataLF:
		c.left, c.count = 0, 0
		return c.expect(b, '\n', chunkSize)
	case chunkEndLF:
		return c.expect(b, '\n', chunkDone)
	}
	return c.trailer(b)
}

func (c *Chunks) expect(b, want byte, next chunkState) error {
	if b != want {
		return errChunk
	}
	c.state = next
	return nil
}

func (c *Chunks) size(b byte) error {
	if d := hexDigit(b); d >= 0 {
		if c.count++; c.count > 15 {
			return errChunk
		}
		c.left = c.left<<4 | int64(d)
		return nil
	}
	if c.count == 0 {
		return errChunk
	}
	c.count = 0
	switch b {
	case '\r':
		c.state = chunkSizeLF
	case ';':
		c.state = chunkExt
	default:
		return errChunk
	}
	return nil
}

func hexDigit(b byte) int {
	switch {
	case '0' <= b && b <= '9':
		return int(b - '0')
	case 'a' <= b && b <= 'f':
		return int(b-'a') + 10
	case 'A' <= b && b <= 'F':
		return int(b-'A') + 10
	}
	return -1
}

func (c *Chunks) extension(b byte) error {
	if b == '\r' {
		c.count, c.state = 0, chunkSizeLF
		return nil
	}
	if c.count++; c.count > maxExtension || !values[b] {
		return errChunk
	}
	return nil
}

func (c *Chunks) sizeLF(b byte) error {
	next := chunkData
	if c.left == 0 {
		next = trailerStart
	}
	return c.expect(b, '\n', next)
}

func (c *Chunks) trailer(b byte) error {
	if c.count++; c.count > maxTrailers {
		return errTrailer
	}
	switch c.state {
	case trailerStart:
		if b == '\r' {
			c.state = chunkEndLF
			return nil
		}
		c.nname, c.state = 0, trailerName
		return c.trailerName(b)
	case trailerName:
		return c.trailerName(b)
	case trailerValue:
		if b == '\r' {
			c.state = trailerLF
			return nil
		}
		if !values[b] {
			return errTrailer
		}
		return nil
	}
	return c.expect(b, '\n', trailerStart)
}

func (c *Chunks) trailerName(b byte) error {
	if b == ':' && c.nname > 0 {
		if int(c.nname) <= len(c.name) && fieldOf(c.name[:c.nname]) != other {
			return errTrailer
		}
		c.state = trailerValue
		return nil
	}
	if !tokens[b] {
		return errTrailer
	}
	if int(c.nname) < len(c.name) {
		c.name[c.nname] = b
	}
	c.nname++
	return nil
}
