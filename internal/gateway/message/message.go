// Package message is what routes, their rules and sessions see of a request, and what they change of it and of its answer,
// on whichever data path they come.
//
// May import only the standard library.
package message

import (
	"net/http"
	"net/netip"
	"net/url"
	"strings"
)

// Request is a request as the client sent it. What it says stays valid for as long as anybody keeps it.
type Request struct {
	Method string
	Host   string
	Path   string // without the query; as sent until it is routed, then in the form that was matched
	Query  string // as sent; "": none
	Client netip.Addr
	Secure bool  // it came over TLS
	Length int64 // of the body; -1: not told
	Header Header
	Claim  string // that names its session, of the token that its route has verified; "": none
}

// Header has the fields of a head, but for Host and those about the connection. Names are found in any case.
type Header interface {
	// Get returns the first value of a field, or "".
	Get(name string) string
	// Values returns all values of a field.
	Values(name string) []string
	// Set gives a field one value. What could end its line becomes a space.
	Set(name, value string)
	// Add gives a field one value more, as Set does.
	Add(name, value string)
	Del(name string)
	// DelFunc removes all fields whose name drop returns true for.
	DelFunc(drop func(name string) bool)
	// Each yields all fields.
	Each(yield func(name, value string) bool)
}

// Of returns what r says. Changes of the header are changes of r's.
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

// Scheme of the URL that was asked for.
func (r *Request) Scheme() string {
	if r.Secure {
		return "https"
	}
	return "http"
}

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

// QueryValues returns the values of a parameter of the query, as url.ParseQuery has them.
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
