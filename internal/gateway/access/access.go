// Package access writes the gateway's access log: one JSON line per request. The log is off by
// default and supports sampling.
//
// May import only package holdfast and the standard library.
package access

import (
	"io"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Entry is one request.
type Entry struct {
	Start   time.Time
	Client  string // address and port
	Method  string
	Host    string
	Path    string // as sent, with the query
	Status  int    // 0: the client was gone
	In, Out int64  // bytes of body
	Took    time.Duration
	App     string
	Service string
	Release int
	Replica string
	Tries   int // requests sent to replicas
	Error   string
	Trace   string // trace ID
}

// Log writes entries. A nil Log drops them. Safe for concurrent use.
type Log struct {
	mu     sync.Mutex
	w      io.Writer
	sample float64
	buf    []byte
}

// New returns a Log that writes to w all requests with a 5xx status and a fraction sample (0 to 1)
// of the others. If sample is negative, it logs only routes that enable the access log.
func New(w io.Writer, sample float64) *Log { return &Log{w: w, sample: sample} }

// Enabled reports whether any request may be logged for a route with the given rule, which may be
// nil.
func (l *Log) Enabled(rule *holdfast.AccessLog) bool {
	switch {
	case l == nil:
		return false
	case rule == nil:
		return l.sample >= 0
	}
	return !rule.Off
}

// Wants reports whether to log a request with this status on a route with the given rule.
func (l *Log) Wants(status int, rule *holdfast.AccessLog) bool {
	if !l.Enabled(rule) {
		return false
	}
	sample := l.sample
	if rule != nil {
		sample = rule.Sample
	}
	return status >= 500 || sample >= 1 || rand.Float64() < sample
}

// Write writes e. Client input is escaped, so an entry is always one line.
func (l *Log) Write(e *Entry) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.buf = appendEntry(l.buf[:0], e)
	_, _ = l.w.Write(l.buf) // a log that cannot be written must not stop traffic
}

func appendEntry(b []byte, e *Entry) []byte {
	b = append(b, `{"time":"`...)
	b = e.Start.UTC().AppendFormat(b, "2006-01-02T15:04:05.000000Z07:00")
	b = append(b, '"')
	for _, f := range [...]struct{ key, value string }{
		{"client", e.Client},
		{"method", e.Method},
		{"host", e.Host},
		{"path", e.Path},
		{"app", e.App},
		{"service", e.Service},
		{"replica", e.Replica},
		{"error", e.Error},
		{"trace", e.Trace},
	} {
		if f.value != "" {
			b = appendKey(b, f.key)
			b = appendString(b, f.value)
		}
	}
	for _, f := range [...]struct {
		key   string
		value int64
	}{
		{"release", int64(e.Release)},
		{"status", int64(e.Status)},
		{"in", e.In},
		{"out", e.Out},
		{"us", e.Took.Microseconds()},
		{"tries", int64(e.Tries)},
	} {
		b = appendKey(b, f.key)
		b = strconv.AppendInt(b, f.value, 10)
	}
	return append(b, "}\n"...)
}

func appendKey(b []byte, key string) []byte {
	b = append(b, `,"`...)
	b = append(b, key...)
	return append(b, `":`...)
}

const hex = "0123456789abcdef"

func appendString(b []byte, s string) []byte {
	b = append(b, '"')
	for i := 0; i < len(s); {
		c := s[i]
		if c < utf8.RuneSelf {
			b = appendASCII(b, c)
			i++
			continue
		}
		r, size := utf8.DecodeRuneInString(s[i:])
		if r == utf8.RuneError && size == 1 {
			b = append(b, `\ufffd`...)
		} else {
			b = append(b, s[i:i+size]...)
		}
		i += size
	}
	return append(b, '"')
}

func appendASCII(b []byte, c byte) []byte {
	switch {
	case c == '"' || c == '\\':
		return append(b, '\\', c)
	case c < 0x20 || c == 0x7f:
		return append(b, '\\', 'u', '0', '0', hex[c>>4], hex[c&15])
	}
	return append(b, c)
}
