package http2

import (
	"bytes"
	"strconv"

	"github.com/holdfast/holdfast/internal/gateway/http1"
)

// headWriter converts a header list to an HTTP/1.1 head. It sets bad for what RFC 9113 §8 calls
// malformed and leaves other checks to the HTTP/1.1 parser. It never lets through bytes that could
// start a new line.
type headWriter struct {
	Limits
	head   []byte
	cookie []byte
	parts  [pseudos][]byte // values of pseudo-header fields
	have   [pseudos]bool

	size     int   // as defined for SETTINGS_MAX_HEADER_LIST_SIZE
	length   int64 // Content-Length; -1 none
	trailer  bool  // these are trailers
	regular  bool  // the pseudo-header fields are over
	bad      bool
	tooLarge bool
}

const (
	method = iota
	scheme
	authority
	path
	protocol
	pseudos
)

func (w *headWriter) reset(l Limits, trailer bool) {
	w.Limits = l
	w.head, w.cookie = w.head[:0], w.cookie[:0]
	for i := range w.parts {
		w.parts[i], w.have[i] = w.parts[i][:0], false
	}
	w.size, w.length = 0, -1
	w.trailer, w.regular, w.bad, w.tooLarge = trailer, trailer, false, false
}

// field takes the next field.
func (w *headWriter) field(name, value []byte) {
	if w.size += len(name) + len(value) + 32; w.size > w.HeadBytes {
		w.tooLarge = true
	}
	switch {
	case w.bad || w.tooLarge:
	case len(name) > 0 && name[0] == ':':
		w.bad = w.regular || !w.pseudo(name, value)
	default:
		if !w.regular {
			w.requestLine()
		}
		w.bad = w.bad || !validName(name) || !validValue(value) || !w.line(name, value)
	}
}

func (w *headWriter) pseudo(name, value []byte) bool {
	i := -1
	switch string(name) {
	case ":method":
		i = method
	case ":scheme":
		i = scheme
	case ":authority":
		i = authority
	case ":path":
		i = path
	case ":protocol":
		i = protocol
	}
	if i < 0 || w.have[i] || !validPseudo(i, value) {
		return false
	}
	w.parts[i], w.have[i] = append(w.parts[i], value...), true
	return true
}

// validPseudo reports whether value is valid for a pseudo-header field. It must not be able to end
// the request line or start another part of it.
func validPseudo(i int, value []byte) bool {
	for _, c := range value {
		if c <= ' ' || c == 0x7f || i == method && !http1.Token(c) || i == scheme && !schemeByte(c) {
			return false
		}
	}
	return len(value) > 0 || i == authority
}

// schemeByte reports whether c may be part of a scheme (RFC 3986 §3.1).
func schemeByte(c byte) bool {
	return 'a' <= c|0x20 && c|0x20 <= 'z' || '0' <= c && c <= '9' || c == '+' || c == '-' || c == '.'
}

// requestLine ends the pseudo-header fields.
func (w *headWriter) requestLine() {
	w.regular = true
	connect := string(w.parts[method]) == "CONNECT"
	switch {
	case !w.have[method], w.have[protocol] && !(connect && w.Connect):
		w.bad = true
		return
	case connect && !w.have[protocol]:
		w.bad = w.have[scheme] || w.have[path] || !w.have[authority]
		w.start("CONNECT", w.parts[authority])
	case !w.have[scheme] || !w.have[path] || !w.origin():
		w.bad = true
	case connect: // RFC 8441 §4; in HTTP/1.1, RFC 6455 §4.1
		w.start("GET", w.parts[path])
	default:
		w.start(string(w.parts[method]), w.parts[path])
	}
	if w.have[authority] {
		w.header("host", w.parts[authority])
	}
}

// origin reports whether :path is in origin form, or the asterisk of OPTIONS.
func (w *headWriter) origin() bool {
	p := w.parts[path]
	return p[0] == '/' || len(p) == 1 && p[0] == '*' && string(w.parts[method]) == "OPTIONS"
}

func (w *headWriter) start(method string, target []byte) {
	w.head = append(append(w.head, method...), ' ')
	w.head = append(append(w.head, target...), " HTTP/1.1\r\n"...)
}

func (w *headWriter) header(name string, value []byte) {
	w.head = append(append(w.head, name...), ": "...)
	w.head = append(append(w.head, value...), "\r\n"...)
}

// line adds a regular field and reports whether it is allowed.
func (w *headWriter) line(name, value []byte) bool {
	if w.trailer && http1.Special(name) {
		return false
	}
	switch string(name) {
	case "connection", "proxy-connection", "keep-alive", "transfer-encoding", "upgrade":
		return false
	case "te":
		return string(value) == "trailers"
	case "cookie":
		if len(w.cookie) > 0 {
			w.cookie = append(w.cookie, "; "...)
		}
		w.cookie = append(w.cookie, value...)
		return true
	case "content-length":
		n, err := strconv.ParseUint(string(value), 10, 62)
		if err != nil || w.length >= 0 || value[0] == '+' {
			return false
		}
		w.length = int64(n)
		return true
	case "host":
		if w.have[authority] {
			return bytes.Equal(value, w.parts[authority])
		}
		w.parts[authority], w.have[authority] = append(w.parts[authority], value...), true
	}
	w.head = append(append(w.head, name...), ": "...)
	w.head = append(append(w.head, value...), "\r\n"...)
	return true
}

// finish ends the head of a request whose body is empty when end is true. It reports whether the request is well-formed.
func (w *headWriter) finish(end bool) bool {
	if !w.regular && !w.tooLarge {
		w.requestLine()
	}
	if w.bad || end && w.length > 0 {
		return false
	}
	if len(w.cookie) > 0 {
		w.header("cookie", w.cookie)
	}
	switch {
	case w.have[protocol]:
		if end || w.length >= 0 || !bytes.EqualFold(w.parts[protocol], []byte("websocket")) {
			return false
		}
		w.head = append(w.head, "connection: upgrade\r\nupgrade: websocket\r\n"...)
	case w.length >= 0:
		w.head = append(w.head, "content-length: "...)
		w.head = append(strconv.AppendInt(w.head, w.length, 10), "\r\n"...)
	case !end:
		w.head = append(w.head, "transfer-encoding: chunked\r\n"...)
	}
	w.head = append(w.head, "\r\n"...)
	return true
}

// validName reports whether name is a valid field name: a token without upper-case letters (RFC
// 9113 §8.2.1).
func validName(name []byte) bool {
	for _, c := range name {
		if !http1.Token(c) || 'A' <= c && c <= 'Z' {
			return false
		}
	}
	return len(name) > 0
}

// validValue reports whether value is a valid field value.
func validValue(value []byte) bool {
	for _, c := range value {
		if c == 0 || c == '\r' || c == '\n' {
			return false
		}
	}
	n := len(value)
	return n == 0 || !blank(value[0]) && !blank(value[n-1])
}

func blank(c byte) bool { return c == ' ' || c == '\t' }
