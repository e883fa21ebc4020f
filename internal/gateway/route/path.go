package route

import "strings"

// Host normalizes a Host header or authority: no port, no trailing dot, lower case. It does not
// allocate if host is already lower case.
func Host(host string) string {
	if strings.HasPrefix(host, "[") {
		if end := strings.IndexByte(host, ']'); end > 0 {
			return lower(host[1:end])
		}
		return lower(host)
	}
	if i := strings.IndexByte(host, ':'); i >= 0 { // the first colon, as in nginx
		host = host[:i]
	}
	return lower(strings.TrimSuffix(host, "."))
}

func lower(s string) string {
	for i := 0; i < len(s); i++ {
		if 'A' <= s[i] && s[i] <= 'Z' {
			return strings.ToLower(s)
		}
	}
	return s
}

// Path returns the normal form of a path, in which it is matched and forwarded (RFC 3986 §6.2.2): unreserved characters
// are decoded, bytes that no path may contain are encoded, hex digits are in upper case, and dot segments are removed. A
// path never climbs above "/". Empty segments and encoded slashes stay. It does not allocate for a Plain path.
func Path(path string) string {
	if Plain(path) {
		return path
	}
	if path = normalEscapes(path); hasDots(path) || !strings.HasPrefix(path, "/") {
		return removeDots(path)
	}
	return path
}

// Plain reports whether path is normalized and contains nothing that servers decode, merge or
// strip.
func Plain(path string) bool {
	if path == "" || path[0] != '/' {
		return false
	}
	for i := 1; i < len(path); i++ {
		if c := path[i]; !inPath[c] || c == ';' || (c == '.' || c == '/') && path[i-1] == '/' {
			return false
		}
	}
	return true
}

// inPath has the bytes that need no encoding in a path: those of RFC 3986 §3.3, and brackets, which browsers leave.
var inPath = func() (t [256]bool) {
	for c := range t {
		t[c] = isUnreserved(byte(c)) || strings.IndexByte("/!$&'()*+,;=:@[]", byte(c)) >= 0
	}
	return t
}()

func normalEscapes(path string) string { return recode(path, isUnreserved) }

// recode decodes the percent-encoded bytes selected by decode and encodes the bytes that require
// it.
func recode(path string, decode func(byte) bool) string {
	const hex = "0123456789ABCDEF"
	out := make([]byte, 0, 256)
	for i := 0; i < len(path); i++ {
		c, literal := path[i], inPath[path[i]]
		if decoded, ok := unescape(path[i:]); ok {
			c, literal = decoded, decode(decoded)
			i += 2
		}
		if literal {
			out = append(out, c)
		} else {
			out = append(out, '%', hex[c>>4], hex[c&15])
		}
	}
	if string(out) == path {
		return path
	}
	return string(out)
}

func hasDots(path string) bool {
	for segment := range strings.SplitSeq(path, "/") {
		if segment == "." || segment == ".." {
			return true
		}
	}
	return false
}

func unescape(s string) (byte, bool) {
	if len(s) < 3 || s[0] != '%' {
		return 0, false
	}
	hi, ok1 := unhex(s[1])
	lo, ok2 := unhex(s[2])
	return hi<<4 | lo, ok1 && ok2
}

func unhex(c byte) (byte, bool) {
	switch {
	case '0' <= c && c <= '9':
		return c - '0', true
	case 'a' <= c && c <= 'f':
		return c - 'a' + 10, true
	case 'A' <= c && c <= 'F':
		return c - 'A' + 10, true
	}
	return 0, false
}

func isUnreserved(c byte) bool {
	return 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9' ||
		c == '-' || c == '.' || c == '_' || c == '~'
}

func removeDots(path string) string {
	segments := strings.Split(strings.TrimPrefix(path, "/"), "/")
	kept := segments[:0]
	for i, s := range segments {
		last := i == len(segments)-1
		switch s {
		case ".", "..":
			if s == ".." && len(kept) > 0 {
				kept = kept[:len(kept)-1]
			}
			if last {
				kept = append(kept, "")
			}
		default:
			kept = append(kept, s)
		}
	}
	return "/" + strings.Join(kept, "/")
}

// StripPath removes the route's prefix from path if the route strips it. path must be normalized
// and match r. The result starts with "/".
func (r *Route) StripPath(path string) string {
	if !r.Strip || r.Path == "/" {
		return path
	}
	if path = path[len(r.Path):]; path == "" {
		return "/"
	}
	return path
}

// hasPrefix reports whether path equals prefix or is below it, comparing whole segments.
func hasPrefix(path, prefix string) bool {
	if prefix == "/" {
		return true
	}
	return strings.HasPrefix(path, prefix) && (len(path) == len(prefix) || path[len(prefix)] == '/')
}
