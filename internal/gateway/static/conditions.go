package static

import (
	"net/http"
	"strings"
	"time"
)

// precondition evaluates r's conditions in the order of RFC 9110 §13.2.2. It returns 304, 412, or 0
// to proceed.
func (f *File) precondition(r *Request) int {
	switch {
	case r.IfMatch != "":
		if !f.listed(r.IfMatch, false) {
			return 412
		}
	case r.IfUnmodifiedSince != "":
		if t, ok := httpTime(r.IfUnmodifiedSince); ok && f.modified.After(t) {
			return 412
		}
	}
	switch {
	case r.IfNoneMatch != "":
		if f.listed(r.IfNoneMatch, true) {
			return 304
		}
	case r.IfModifiedSince != "" && !f.modified.IsZero():
		if t, ok := httpTime(r.IfModifiedSince); ok && !f.modified.After(t) {
			return 304
		}
	}
	return 0
}

// listed reports whether list is "*" or contains f's entity tag. Weak tags match only if weak is
// set.
func (f *File) listed(list string, weak bool) bool {
	if strings.TrimSpace(list) == "*" {
		return true
	}
	for {
		list = strings.TrimLeft(list, " \t,")
		isWeak := strings.HasPrefix(list, "W/")
		rest := strings.TrimPrefix(list, "W/")
		if !strings.HasPrefix(rest, `"`) {
			return false
		}
		end := strings.IndexByte(rest[1:], '"')
		if end < 0 {
			return false
		}
		if tag := rest[:end+2]; tag == f.etag && (weak || !isWeak) {
			return true
		}
		list = rest[end+2:]
	}
}

// sameAs reports whether If-Range permits a range of f: it is empty, f's entity tag, or f's exact
// modification time.
func (f *File) sameAs(ifRange string) bool {
	if ifRange == "" || ifRange == f.etag {
		return true
	}
	t, ok := httpTime(ifRange)
	return ok && !f.modified.IsZero() && t.Equal(f.modified)
}

func httpTime(text string) (time.Time, bool) {
	t, err := http.ParseTime(text)
	return t, err == nil
}

// accepted returns the available encoding of f that the client prefers, or f itself if it accepts
// none.
func (f *File) accepted(accept string) *File {
	if accept == "" || !f.varies {
		return f
	}
	best, bestQ := f, 0
	for c, coded := range f.coded {
		if coded == nil {
			continue
		}
		if q := quality(accept, codingNames[c]); q > bestQ {
			best, bestQ = coded, q
		}
	}
	return best
}

// quality returns the weight of coding in an Accept-Encoding header, in thousandths (RFC 9110
// §12.5.3).
func quality(accept, coding string) int {
	other := 0
	for item := range strings.SplitSeq(accept, ",") {
		name, params, _ := strings.Cut(item, ";")
		name = strings.TrimSpace(name)
		switch {
		case strings.EqualFold(name, coding), coding == "gzip" && strings.EqualFold(name, "x-gzip"):
			return weight(params)
		case name == "*":
			other = weight(params)
		}
	}
	return other
}

// weight parses "q=0.5" as 500. An empty value is 1000 and an invalid one is 0.
func weight(params string) int {
	params = strings.TrimSpace(params)
	if params == "" {
		return 1000
	}
	key, value, _ := strings.Cut(params, "=")
	value = strings.TrimSpace(value)
	if !strings.EqualFold(strings.TrimSpace(key), "q") || value == "" || value[0] != '0' && value[0] != '1' {
		return 0
	}
	if value[0] == '1' {
		return 1000
	}
	q, unit := 0, 100
	for _, c := range strings.TrimPrefix(value[1:], ".") {
		if c < '0' || c > '9' || unit == 0 {
			return 0
		}
		q += int(c-'0') * unit
		unit /= 10
	}
	return q
}
