package filter

import (
	"slices"

	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Guards reports whether r restricts who may use it.
func Guards(r *holdfast.Route) bool {
	return r.Auth != nil || r.BasicAuth != nil || len(r.Allow)+len(r.Deny) > 0
}

// Reserved returns the headers that would let a client bypass r's access rules through another
// route to the same service: identity headers, and headers that some frameworks use instead of the
// path. It returns nil for a route without access rules.
func Reserved(r *holdfast.Route) []string {
	if !Guards(r) {
		return nil
	}
	names := []string{"X-Original-Url", "X-Rewrite-Url"}
	if r.Auth != nil || r.BasicAuth != nil {
		names = append(names, userHeader)
	}
	if r.Auth != nil && r.Auth.JWT != nil {
		for _, c := range r.Auth.JWT.Claims {
			names = append(names, c.Header)
		}
	}
	if r.Auth != nil && r.Auth.Forward != nil {
		names = append(names, r.Auth.Forward.Headers...)
	}
	return names
}

// IsCredential reports whether clients of r, which may be nil, send credentials in the header name.
// Whatever reads credentials verifies them, so they are forwarded even if they are Reserved.
func IsCredential(r *holdfast.Route, name string) bool {
	if sameField(name, "Authorization") || sameField(name, "Cookie") {
		return true
	}
	if r == nil || r.Auth == nil {
		return false
	}
	a := r.Auth
	return a.JWT != nil && sameField(name, a.JWT.Header) || a.APIKeys != nil && sameField(name, a.APIKeys.Header)
}

// DropFields removes the named headers, also where "_" or "." stands for "-": servers that pass headers on as CGI
// variables cannot tell those apart.
func DropFields(h message.Header, names []string) {
	if len(names) == 0 {
		return
	}
	h.DelFunc(func(have string) bool {
		return slices.ContainsFunc(names, func(name string) bool { return sameField(have, name) })
	})
}

// sameField reports whether two header names are the same CGI variable.
func sameField(a, b string) bool {
	if len(a) != len(b) {
		return false
	}
	for i := range len(a) {
		if cgiByte(a[i]) != cgiByte(b[i]) {
			return false
		}
	}
	return true
}

func cgiByte(c byte) byte {
	switch {
	case 'a' <= c && c <= 'z':
		return c - 'a' + 'A'
	case c == '-' || c == '.':
		return '_'
	}
	return c
}
