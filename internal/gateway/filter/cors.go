package filter

import (
	"context"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// cors implements the CORS protocol (Fetch standard §3.2) for a route.
type cors struct {
	*holdfast.CORS
	methods string
	expose  string
}

// defaultMethods are allowed if a route lists none.
var defaultMethods = []string{"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"}

// crossOrigin returns r's CORS filter, or nil.
func crossOrigin(r *holdfast.Route) *cors {
	if r.CORS == nil {
		return nil
	}
	methods := r.CORS.Methods
	if len(methods) == 0 {
		methods = defaultMethods
	}
	return &cors{r.CORS, strings.Join(methods, ", "), strings.Join(r.CORS.Expose, ", ")}
}

func (c *Chain) preflights(*holdfast.Route, Options) (step, error) {
	if c.cors == nil {
		return nil, nil
	}
	return c.cors, nil
}

// Preflight reports whether r is a CORS preflight request.
func Preflight(r *message.Request) bool {
	return r.Method == http.MethodOptions && r.Header.Get("Origin") != "" && r.Header.Get("Access-Control-Request-Method") != ""
}

func (c *cors) admit(_ context.Context, r *message.Request) *Response {
	if !Preflight(r) {
		return nil
	}
	a := &Response{Status: http.StatusNoContent}
	c.preflight(&a.Header, r.Header.Get("Origin"), r.Header.Get("Access-Control-Request-Headers"))
	return a
}

func (c *cors) preflight(h message.Header, origin, wanted string) {
	vary(h, "Origin")
	vary(h, "Access-Control-Request-Headers")
	if !c.origin(h, origin) {
		return
	}
	h.Set("Access-Control-Allow-Methods", c.methods)
	if allowed := c.headers(wanted); allowed != "" {
		h.Set("Access-Control-Allow-Headers", allowed)
	}
	if c.MaxAge > 0 {
		h.Set("Access-Control-Max-Age", strconv.Itoa(int(time.Duration(c.MaxAge).Seconds())))
	}
}

// headers returns the Access-Control-Allow-Headers value for the requested headers.
func (c *cors) headers(wanted string) string {
	if !slices.Contains(c.Headers, "*") {
		return strings.Join(c.Headers, ", ")
	}
	var out []string
	for name := range strings.SplitSeq(wanted, ",") {
		if name = strings.TrimSpace(name); isToken(name) {
			out = append(out, name)
		}
	}
	return strings.Join(out, ", ")
}

// mark replaces the replica's CORS headers with the route's. Preflight responses already have
// theirs. It may be called on nil.
func (c *cors) mark(r *message.Request, h message.Header) {
	if c == nil || Preflight(r) {
		return
	}
	const prefix = "Access-Control-"
	h.DelFunc(func(name string) bool {
		return len(name) > len(prefix) && strings.EqualFold(name[:len(prefix)], prefix)
	})
	if !c.any() || c.Credentials {
		vary(h, "Origin")
	}
	if origin := r.Header.Get("Origin"); origin != "" && c.origin(h, origin) && c.expose != "" {
		h.Set("Access-Control-Expose-Headers", c.expose)
	}
}

func (c *cors) any() bool { return slices.Contains(c.Origins, "*") }

// origin sets the Access-Control-Allow-Origin header and reports true if origin is allowed.
func (c *cors) origin(h message.Header, origin string) bool {
	switch {
	case c.any() && !c.Credentials:
		h.Set("Access-Control-Allow-Origin", "*")
		return true
	case !slices.ContainsFunc(c.Origins, func(pattern string) bool { return originMatches(pattern, origin) }):
		return false
	}
	h.Set("Access-Control-Allow-Origin", origin)
	if c.Credentials {
		h.Set("Access-Control-Allow-Credentials", "true")
	}
	return true
}

// originMatches reports whether origin is pattern, in which "*." stands for one or more labels.
func originMatches(pattern, origin string) bool {
	before, after, wild := strings.Cut(pattern, "*")
	if !wild {
		return strings.EqualFold(pattern, origin)
	}
	if len(origin) <= len(before)+len(after) {
		return false
	}
	label := origin[len(before) : len(origin)-len(after)]
	return strings.EqualFold(origin[:len(before)], before) && strings.EqualFold(origin[len(origin)-len(after):], after) &&
		!strings.ContainsAny(label, "/:@?#") && !strings.HasPrefix(label, ".") && !strings.HasSuffix(label, ".")
}

// isToken reports whether s is a token (RFC 9110 §5.6.2).
func isToken(s string) bool {
	for i := 0; i < len(s); i++ {
		c := s[i]
		if !('a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9' || strings.IndexByte("!#$%&'*+-.^_`|~", c) >= 0) {
			return false
		}
	}
	return s != ""
}
