package resp

import (
	"math"
	"strconv"
)

// Version of the protocol that a connection speaks: 2 or 3.
type Version uint8

func header(out []byte, kind byte, n int64) []byte {
	out = append(out, kind)
	if n >= 0 && n < 10 {
		out = append(out, '0'+byte(n))
	} else {
		out = strconv.AppendInt(out, n, 10)
	}
	return append(out, '\r', '\n')
}

// AppendOK appends +OK.
func AppendOK(out []byte) []byte { return append(out, "+OK\r\n"...) }

// AppendSimple appends a simple string, which holds no line break.
func AppendSimple(out []byte, s string) []byte {
	out = append(out, '+')
	out = append(out, s...)
	return append(out, '\r', '\n')
}

// AppendError appends an error. text starts with the error code, usually "ERR". Line breaks become
// spaces.
func AppendError(out []byte, text string) []byte {
	out = append(out, '-')
	for i := range len(text) {
		c := text[i]
		if c == '\r' || c == '\n' {
			c = ' '
		}
		out = append(out, c)
	}
	return append(out, '\r', '\n')
}

// AppendInt appends an integer.
func AppendInt(out []byte, n int64) []byte { return header(out, ':', n) }

// AppendBulk appends a bulk string.
func AppendBulk[T []byte | string](out []byte, s T) []byte {
	out = header(out, '$', int64(len(s)))
	out = append(out, s...)
	return append(out, '\r', '\n')
}

// AppendArray appends the header of an array of n elements.
func AppendArray(out []byte, n int) []byte { return header(out, '*', int64(n)) }

// AppendMap appends the header of a map of n pairs.
func AppendMap(out []byte, v Version, n int) []byte {
	if v < 3 {
		return AppendArray(out, 2*n)
	}
	return header(out, '%', int64(n))
}

// AppendSet appends the header of a set of n elements.
func AppendSet(out []byte, v Version, n int) []byte {
	if v < 3 {
		return AppendArray(out, n)
	}
	return header(out, '~', int64(n))
}

// AppendPush appends the header of an out-of-band message of n elements.
func AppendPush(out []byte, v Version, n int) []byte {
	if v < 3 {
		return AppendArray(out, n)
	}
	return header(out, '>', int64(n))
}

// AppendNull appends a null bulk string.
func AppendNull(out []byte, v Version) []byte {
	if v < 3 {
		return append(out, "$-1\r\n"...)
	}
	return append(out, "_\r\n"...)
}

// AppendNullArray appends a null array.
func AppendNullArray(out []byte, v Version) []byte {
	if v < 3 {
		return append(out, "*-1\r\n"...)
	}
	return append(out, "_\r\n"...)
}

// AppendDouble appends a number as ZSCORE gives it.
func AppendDouble(out []byte, v Version, f float64) []byte {
	var digits [32]byte
	text := FormatDouble(digits[:0], f)
	if v < 3 {
		return AppendBulk(out, text)
	}
	out = append(out, ',')
	out = append(out, text...)
	return append(out, '\r', '\n')
}

// FormatDouble appends f in Redis's score format: integers below 1e17 in full, other numbers with
// up to 17 significant digits.
func FormatDouble(out []byte, f float64) []byte {
	switch {
	case math.IsInf(f, 1):
		return append(out, "inf"...)
	case math.IsInf(f, -1):
		return append(out, "-inf"...)
	case math.IsNaN(f):
		return append(out, "nan"...)
	case f == math.Trunc(f) && math.Abs(f) < 1e17:
		if f == 0 && math.Signbit(f) {
			return append(out, "-0"...)
		}
		return strconv.AppendInt(out, int64(f), 10)
	}
	return strconv.AppendFloat(out, f, 'g', 17, 64)
}
