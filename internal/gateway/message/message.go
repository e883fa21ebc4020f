// Package message defines the request and header types that routes, filters and sessions use,
// independently of the data path.
//
// May import only the standard library.
package message

import (
	"net/http"
	"net/netip"
	"net/url"
	"strings"
)

// Request is a client's request. Its strings stay valid for as long as it is referenced.
type Request struct {
	Method string
	Host   string
	Path   string // without the query; as sent before routing, normalized after
	Query  string // as sent; "": none
	Client netip.Addr
	Secure bool  // the client uses HTTPS
	Length int64 // of the body; -1 if unknown
	Header Header
	Claim  string // the session claim of the verified token, or ""
}

// Header holds header fields, except Host and connection-specific ones. Names are case-insensitive.
type Header interface {
	// Get returns the first value of a field, or "".
	Get(name string) string
	// Values returns all values of a field.
	Values(name string) []string
	// Set replaces a field's values. Control characters in value become spaces.
	Set(name, value string)
	// Add adds a value to a field, sanitized as in Set.
	Add(name, value string)
	Del(name string)
	// DelFunc removes all fields whose name drop returns true for.
	DelFunc(drop func(name string) bool)
	// Each yields all fields.
	Each(yield func(name, value string) bool)
}

// Of returns a Request for r. The two share their header.
func Of(r *http.Request) *Request {
	client, _ := netip.ParseAddrPort(r.RemoteAddr)
	return &Request{
		Method: r.Method, Host: r.Host, Path: r.URL.EscapedPath(), Query: r.URL.RawQuery,
		Client: client.Addr().Unmap().WithZone(""), Secure: r.TLS != nil, Length: r.ContentLength, Header: HTTP(r.Header),
	}
}

// Target returns path and query.
func (r *Request) Target() string {
	if r.Query == "" {
		return r.Path
	}
	return r.Path + "?" + r.Query
}

// Scheme returns the request's URL scheme.
func (r *Request) Scheme() string { return Origin{Secure: r.Secure}.Scheme() }

// Cookie returns the value of the first cookie of that name, or "". Cookies are read as net/http reads them.
func (r *Request) Cookie(name string) string {
	for field, line := range r.Header.Each {
		if !is(field, "Cookie") {
			continue
		}
		for part := range strings.SplitSeq(line, ";") {
			n, value, _ := strings.Cut(strings.Trim(part, " \t"), "=")
			if strings.Trim(n, " \t") != name {
				continue
			}
			if n := len(value); n > 1 && value[0] == '"' && value[n-1] == '"' {
				value = value[1 : n-1]
			}
			if !strings.ContainsFunc(value, notInCookie) {
				return value
			}
		}
	}
	return ""
}

func notInCookie(c rune) bool { return c < ' ' || c >= 0x7f || c == '"' || c == '\\' }

// QueryValues returns the values of a query parameter, parsed as by url.ParseQuery.
func (r *Request) QueryValues(name string) (values []string) {
	for rest := r.Query; rest != ""; {
		var pair string
		pair, rest, _ = strings.Cut(rest, "&")
		key, value, _ := strings.Cut(pair, "=")
		if strings.Contains(pair, ";") {
			continue
		}
		if key, err := url.QueryUnescape(key); err != nil || key != name {
			continue
		}
		if value, err := url.QueryUnescape(value); err == nil {
			values = append(values, value)
		}
	}
	return values
}

// QueryValue returns the first of QueryValues, or "".
func (r *Request) QueryValue(name string) string {
	if values := r.QueryValues(name); len(values) > 0 {
		return values[0]
	}
	return ""
}
