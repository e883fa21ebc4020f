package static

import (
	"net/url"
	"path"
	"strconv"
	"strings"
)

// Request holds the parts of a request that determine the response. Its strings are read only while
// Site.Respond runs.
type Request struct {
	Method, Path, Query string // Path is percent-encoded, as sent
	AcceptEncoding      string
	IfMatch             string
	IfNoneMatch         string
	IfModifiedSince     string
	IfUnmodifiedSince   string
	IfRange             string
	Range               string
}

// Response is the response to a Request. Its body is Text, or the concatenated Parts of File.
type Response struct {
	Status int
	File   *File // nil: Text
	Text   string
	Length int64  // of the body; for HEAD, the length that GET would have
	Parts  []Part // empty for HEAD, 304 and the whole file
	Head   bool   // the method was HEAD

	more  []Field
	whole bool
}

// Part is a part of a body: Text, followed by bytes From to To of the file.
type Part struct {
	Text     string
	From, To int64
}

// Whole reports whether the body is all of File.
func (a *Response) Whole() bool { return a.whole && !a.Head }

// Respond computes the response to r (RFC 9110 §13 and §14).
func (s *Site) Respond(r *Request) Response {
	if r.Method != "GET" && r.Method != "HEAD" {
		return text(r, 405, "a static site supports only GET and HEAD", Field{"Allow", "GET, HEAD"})
	}
	f, status := s.find(r.Path)
	switch {
	case status == 301:
		return s.toDirectory(r)
	case f == nil:
		return text(r, 404, "no such file")
	}
	f = f.accepted(r.AcceptEncoding)
	if status == 404 {
		return f.all(r, 404)
	}
	switch f.precondition(r) {
	case 304:
		return Response{Status: 304, File: f, Head: true}
	case 412:
		return text(r, 412, "the file has changed")
	}
	if r.Range != "" && r.Method == "GET" && f.sameAs(r.IfRange) {
		if a, ok := f.rangeResponse(r); ok {
			return a
		}
	}
	return f.all(r, 200)
}

// find returns the file and status for a path. The status is 301 for a directory without a trailing
// slash. For a missing file it is 404, with the site's not-found page if there is one.
func (s *Site) find(name string) (*File, int) {
	if f := s.files[name]; f != nil {
		return f, 200
	}
	plain, ok := decode(name)
	switch {
	case !ok:
	case s.files[plain] != nil:
		return s.files[plain], 200
	case s.dirs[plain]:
		return nil, 301
	case s.fallback != nil && !Hidden(plain):
		return s.fallback, 200
	}
	return s.notFound, 404
}

// decode decodes and cleans a path. It reports false if the path is invalid.
func decode(name string) (string, bool) {
	plain, err := url.PathUnescape(name)
	if err != nil || strings.IndexByte(plain, 0) >= 0 || !strings.HasPrefix(plain, "/") {
		return "", false
	}
	clean := path.Clean(plain)
	if strings.HasSuffix(plain, "/") && clean != "/" {
		clean += "/"
	}
	return clean, true
}

// toDirectory redirects to the same path with a trailing slash. The location is relative because a
// prefix may have been stripped.
func (s *Site) toDirectory(r *Request) Response {
	to := "./" + strings.Clone(r.Path[strings.LastIndexByte(r.Path, '/')+1:]) + "/"
	if r.Query != "" {
		to += "?" + r.Query
	}
	return text(r, 301, "this is a directory", Field{"Location", to})
}

func text(r *Request, status int, line string, more ...Field) Response {
	a := Response{Status: status, Text: line + "\n", Head: r.Method == "HEAD", more: more}
	a.Length = int64(len(a.Text))
	return a
}

func (f *File) all(r *Request, status int) Response {
	return Response{Status: status, File: f, Length: f.Size, Head: r.Method == "HEAD", whole: true}
}

// Fields yields the response's header fields. Content-Length comes last and is omitted for 304.
func (a *Response) Fields(yield func(Field) bool) {
	var own []Field
	if a.File != nil {
		own = a.File.fields
	} else {
		own = textFields
	}
	for _, f := range own {
		if a.replaces(f.Name) || a.Status == 404 && validator(f.Name) {
			continue
		}
		if !yield(f) {
			return
		}
	}
	for _, f := range a.more {
		if !yield(f) {
			return
		}
	}
	if a.Status != 304 {
		yield(Field{"Content-Length", strconv.FormatInt(a.Length, 10)})
	}
}

var textFields = []Field{{"Content-Type", "text/plain; charset=utf-8"}, {"X-Content-Type-Options", "nosniff"}}

func (a *Response) replaces(name string) bool {
	for _, f := range a.more {
		if f.Name == name {
			return true
		}
	}
	return false
}

// validator reports whether a field describes the requested resource. Such fields are omitted from
// a 404 page.
func validator(name string) bool {
	return name == "Etag" || name == "Last-Modified" || name == "Cache-Control" || name == "Accept-Ranges"
}

// AppendHead appends the HTTP/1.1 response head, without the final empty line. reason is the status
// text.
func (a *Response) AppendHead(to []byte, reason string) []byte {
	if a.whole && a.Status == 200 {
		return append(to, a.File.head...)
	}
	to = append(to, "HTTP/1.1 "...)
	to = strconv.AppendInt(to, int64(a.Status), 10)
	to = append(to, ' ')
	to = append(to, reason...)
	to = append(to, "\r\n"...)
	for f := range a.Fields {
		to = appendField(to, f)
	}
	return to
}
