// Package stdio copies container output to log files, in the format of container.Log, and to
// attached clients. It never blocks a container for longer than a file write takes. Output that
// cannot be logged is dropped and counted.
//
// May import only packages holdfast and container, and libraries.
package stdio

import (
	"strconv"
	"time"
	"unicode/utf8"
)

// MaxLine is the maximum text length of an entry. Longer lines are split into several entries.
const MaxLine = 16 << 10

// appendEntry appends one line of the log format.
func appendEntry(b []byte, now time.Time, stream string, partial bool, text []byte) []byte {
	b = append(b, `{"t":"`...)
	b = now.UTC().AppendFormat(b, time.RFC3339Nano)
	b = append(b, `","s":"`...)
	b = append(b, stream...)
	if partial {
		b = append(b, `","p":true,"m":`...)
	} else {
		b = append(b, `","m":`...)
	}
	b = appendString(b, text)
	return append(b, '}', '\n')
}

// appendString appends text as a JSON string. Invalid UTF-8 becomes U+FFFD.
func appendString(b, text []byte) []byte {
	b = append(b, '"')
	start := 0
	for i := 0; i < len(text); {
		c := text[i]
		if c >= ' ' && c != '"' && c != '\\' && c < utf8.RuneSelf {
			i++
			continue
		}
		size := 1
		if c >= utf8.RuneSelf {
			var r rune
			if r, size = utf8.DecodeRune(text[i:]); r != utf8.RuneError || size > 1 {
				i += size
				continue
			}
		}
		b = append(b, text[start:i]...)
		b = appendEscape(b, c)
		i += size
		start = i
	}
	b = append(b, text[start:]...)
	return append(b, '"')
}

func appendEscape(b []byte, c byte) []byte {
	switch {
	case c >= utf8.RuneSelf:
		return append(b, "\ufffd"...)
	case c == '"' || c == '\\':
		return append(b, '\\', c)
	case c == '\t':
		return append(b, '\\', 't')
	case c == '\r':
		return append(b, '\\', 'r')
	}
	b = append(b, `\u00`...)
	if c < 16 {
		b = append(b, '0')
	}
	return strconv.AppendUint(b, uint64(c), 16)
}

// splitPoint returns how many bytes of an overlong line go into one entry: at most MaxLine, ending
// at a character boundary.
func splitPoint(text []byte) int {
	n := min(len(text), MaxLine)
	for back := range utf8.UTFMax {
		if n == len(text) || n-back <= 0 || utf8.RuneStart(text[n-back]) {
			return n - back
		}
	}
	return n
}
