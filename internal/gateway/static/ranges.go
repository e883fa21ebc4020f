package static

import (
	"crypto/rand"
	"fmt"
	"strconv"
	"strings"
)

// maxRanges limits the ranges per request. A request for more ranges, or for more bytes than the
// file has, gets the whole file (allowed by RFC 9110 §14.2; see §17.15 for the reason).
const maxRanges = 16

// span is a half-open byte range.
type span struct{ from, to int64 }

// rangeResponse responds to a Range header. It reports false if the whole file should be sent.
func (f *File) rangeResponse(r *Request) (Response, bool) {
	spans, valid := parseRanges(r.Range, f.Size)
	if !valid {
		return Response{}, false
	}
	total := int64(0)
	for _, s := range spans {
		total += s.to - s.from
	}
	switch {
	case len(spans) == 0:
		return text(r, 416, "range not satisfiable", Field{"Content-Range", fmt.Sprintf("bytes */%d", f.Size)}), true
	case total > f.Size:
		return Response{}, false
	case len(spans) == 1:
		s := spans[0]
		return Response{
			Status: 206, File: f, Length: s.to - s.from, Parts: []Part{{From: s.from, To: s.to}},
			more: []Field{{"Content-Range", f.contentRange(s)}},
		}, true
	}
	return f.multipart(spans), true
}

func (f *File) contentRange(s span) string {
	return fmt.Sprintf("bytes %d-%d/%d", s.from, s.to-1, f.Size)
}

// multipart returns a response with several ranges (RFC 9110 §14.6).
func (f *File) multipart(spans []span) Response {
	boundary, kind := rand.Text(), ""
	for _, field := range f.fields {
		if field.Name == "Content-Type" {
			kind = field.Value
		}
	}
	a := Response{Status: 206, File: f, more: []Field{{"Content-Type", "multipart/byteranges; boundary=" + boundary}}}
	for _, s := range spans {
		head := fmt.Sprintf("\r\n--%s\r\nContent-Type: %s\r\nContent-Range: %s\r\n\r\n", boundary, kind, f.contentRange(s))
		a.Parts = append(a.Parts, Part{Text: head, From: s.from, To: s.to})
	}
	a.Parts = append(a.Parts, Part{Text: "\r\n--" + boundary + "--\r\n"})
	for _, p := range a.Parts {
		a.Length += int64(len(p.Text)) + p.To - p.From
	}
	return a
}

// parseRanges returns the ranges that are satisfiable for a file of the given size. valid is false
// if the header must be ignored.
func parseRanges(header string, size int64) (spans []span, valid bool) {
	unit, list, ok := strings.Cut(header, "=")
	if !ok || !strings.EqualFold(strings.TrimSpace(unit), "bytes") {
		return nil, false
	}
	n := 0
	for item := range strings.SplitSeq(list, ",") {
		item = strings.Trim(item, " \t")
		if item == "" {
			continue
		}
		if n++; n > maxRanges {
			return nil, false
		}
		s, ok := parseRange(item, size)
		if !ok {
			return nil, false
		}
		if s.from < s.to {
			spans = append(spans, s)
		}
	}
	return spans, n > 0
}

// parseRange parses "from-to", "from-" or "-last". An unsatisfiable range is empty.
func parseRange(item string, size int64) (span, bool) {
	first, last, ok := strings.Cut(item, "-")
	if !ok {
		return span{}, false
	}
	if first == "" {
		n, ok := number(last)
		return span{max(size-n, 0), size}, ok
	}
	from, ok := number(first)
	if !ok {
		return span{}, false
	}
	if last == "" {
		return span{min(from, size), size}, true
	}
	to, ok := number(last)
	if !ok || to < from {
		return span{}, false
	}
	if from >= size {
		return span{}, true
	}
	return span{from, min(to, size-1) + 1}, true
}

// number parses decimal digits, saturating on overflow.
func number(text string) (int64, bool) {
	if text == "" {
		return 0, false
	}
	for _, c := range text {
		if c < '0' || c > '9' {
			return 0, false
		}
	}
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		n = 1<<63 - 2
	}
	return n, true
}
