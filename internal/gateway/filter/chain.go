// Package filter implements per-route middleware: access control, rate limits, rewrites, redirects,
// compression and error pages. It compiles a holdfast.Route to a Chain.
//
// May import only package holdfast, gateway/{message,token}, the standard library, bcrypt and
// compression libraries.
package filter

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"strconv"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Chain is a route's compiled filters. Its rules are immutable; its counters are not. Safe for
// concurrent use.
type Chain struct {
	path     *path
	steps    []step // run on each request
	request  *edits // edits of the request header
	response *edits // edits of the response header
	cors     *cors
	pages    pages
	compress *holdfast.Compress
	rate     *Rate // nil: no limit
	maxBody  int64 // 0: no limit
}

// step is one request filter.
type step interface {
	// admit returns nil to let r continue, possibly modified, or else the response for it. It may
	// block until ctx is done.
	admit(ctx context.Context, r *message.Request) *Response
}

// slow is a step that blocks for some requests.
type slow interface {
	step
	waits(r *message.Request) bool
}

// Options configures Compile.
type Options struct {
	File func(holdfast.FileRef) ([]byte, bool) // content of a file of the route's app
	// Normal normalizes a path. Request paths are already normalized. If nil, paths are left
	// unchanged.
	Normal func(path string) string
	// Client fetches the URLs that routes refer to: issuers' keys and forward auth servers. The
	// default is http.DefaultClient.
	Client *http.Client
	// Service returns a transport to a port of another service in the route's app.
	Service func(service string, port uint16) http.RoundTripper
	// SessionClaim is the token claim that identifies a client's session, or "".
	SessionClaim string
	Log          *slog.Logger     // nil: none
	Now          func() time.Time // time.Now
}

// Needed reports whether a route needs a chain, that is, whether it configures more than matching,
// timeouts and retries.
func Needed(r *holdfast.Route) bool {
	return r.Rewrite != nil || r.Redirect != nil || r.RequestHeaders != nil || r.ResponseHeaders != nil ||
		len(r.Allow) > 0 || len(r.Deny) > 0 || r.RateLimit != nil || r.BasicAuth != nil || r.Auth != nil || r.CORS != nil ||
		r.MaxBodyBytes > 0 || r.Maintenance != nil || ChangesBodies(r)
}

// ChangesBodies reports whether a route's chain modifies or replaces response bodies. Only Serve
// applies such filters.
func ChangesBodies(r *holdfast.Route) bool { return r.Compress != nil || len(r.ErrorPages) > 0 }

// Compile builds r's chain. Request filters run in this order: address lists, CORS preflight, rate
// limit, basic auth, token or API key, forward auth, maintenance, redirect, body size. Response
// filters add CORS headers, substitute error pages, compress and edit the header.
func Compile(r *holdfast.Route, opt Options) (*Chain, error) {
	if opt.Now == nil {
		opt.Now = time.Now
	}
	if opt.Normal == nil {
		opt.Normal = func(p string) string { return p }
	}
	c := &Chain{cors: crossOrigin(r), compress: r.Compress, maxBody: r.MaxBodyBytes}
	var err error
	if c.path, err = newPath(r, opt.Normal); err != nil {
		return nil, err
	}
	if c.pages, err = errorPages(r, opt); err != nil {
		return nil, err
	}
	if r.RequestHeaders != nil {
		c.request = newEdits(r.RequestHeaders)
	}
	if r.ResponseHeaders != nil {
		c.response = newEdits(r.ResponseHeaders)
	}
	for _, make := range []func(*holdfast.Route, Options) (step, error){
		addresses, c.preflights, rateLimit, basicAuth, identify, forwardAuth, maintenance, c.redirect, bodyLimit,
	} {
		s, err := make(r, opt)
		if err != nil {
			return nil, err
		}
		if s != nil {
			c.steps = append(c.steps, s)
		}
		if rate, ok := s.(*Rate); ok {
			c.rate = rate
		}
	}
	return c, nil
}

// Broken returns a chain for a route whose rules cannot be compiled. It fails closed, with status
// 503.
func Broken() *Chain { return &Chain{path: &path{}, steps: []step{broken{}}} }

type broken struct{}

func (broken) admit(context.Context, *message.Request) *Response {
	return unavailable("the rules of this route cannot be applied")
}

// Admit runs the request filters starting at index from. It returns the response of the first that
// rejects r, or nil. It may block until ctx is done.
func (c *Chain) Admit(ctx context.Context, r *message.Request, from int) *Response {
	for _, s := range c.steps[from:] {
		if a := s.admit(ctx, r); a != nil {
			return a
		}
	}
	return nil
}

// AdmitNow is a non-blocking Admit from the first step. If it reaches a step that may block, ok is
// false and the caller must continue with Admit from rest.
func (c *Chain) AdmitNow(r *message.Request) (a *Response, rest int, ok bool) {
	for i, s := range c.steps {
		if s, is := s.(slow); is && s.waits(r) {
			return nil, i, false
		}
		if a := s.admit(context.Background(), r); a != nil {
			return a, 0, true
		}
	}
	return nil, 0, true
}

// Rate returns the route's rate limiter, or nil.
func (c *Chain) Rate() *Rate { return c.rate }

// MaxBody returns the request body limit; 0 means none. Admit checks only bodies with a declared
// length.
func (c *Chain) MaxBody() int64 { return c.maxBody }

// Path applies the route's rewrite to a path that has been matched and stripped.
func (c *Chain) Path(p string) string { return c.path.rewrite(p) }

// Outgoing edits the header sent to a replica and returns the Host to send.
func (c *Chain) Outgoing(h message.Header, host string) string {
	if c.request == nil {
		return host
	}
	c.request.apply(h)
	return c.request.host(host)
}

// Finish edits the header of the response to r, whether it comes from a replica or from the
// gateway.
func (c *Chain) Finish(r *message.Request, h message.Header) {
	c.cors.mark(r, h)
	c.response.apply(h)
}

// Serve applies the response filters to rejection, the result of Admit. If that is nil, it applies
// them to the response of next, which proxies to the replica. m must describe the same request as r.
func (c *Chain) Serve(w http.ResponseWriter, r *http.Request, m *message.Request, rejection *Response, next http.Handler) {
	if c.response != nil {
		w = &headWriter{ResponseWriter: w, final: func(h http.Header, _ int) { c.response.apply(message.HTTP(h)) }}
	}
	if c.compress == nil {
		c.serve(w, r, m, rejection, next)
		return
	}
	cw := &compressWriter{ResponseWriter: w, rules: c.compress, request: r}
	c.serve(cw, r, m, rejection, next)
	cw.finish() // not deferred: after a panic, a truncated response must not look complete
}

func (c *Chain) serve(w http.ResponseWriter, r *http.Request, m *message.Request, rejection *Response, next http.Handler) {
	if c.pages != nil {
		w = &pageWriter{ResponseWriter: w, pages: c.pages}
	}
	if c.cors != nil {
		w = &headWriter{ResponseWriter: w, final: func(h http.Header, _ int) { c.cors.mark(m, message.HTTP(h)) }}
	}
	if rejection != nil {
		rejection.Write(w)
		return
	}
	if c.maxBody > 0 && r.ContentLength != 0 && r.Body != nil {
		r.Body = http.MaxBytesReader(w, r.Body, c.maxBody)
	}
	next.ServeHTTP(w, r)
}

// Response is a response generated by a filter.
type Response struct {
	Status int
	Header message.Fields
	Body   []byte
	Close  bool // close the connection afterwards
}

// Write sends a to w.
func (a *Response) Write(w http.ResponseWriter) {
	h := w.Header()
	for _, f := range a.Header {
		h.Add(f.Name, f.Value)
	}
	if a.Close {
		h.Set("Connection", "close")
	}
	if a.Status != http.StatusNoContent {
		h.Set("Content-Length", strconv.Itoa(len(a.Body)))
	}
	w.WriteHeader(a.Status)
	_, _ = w.Write(a.Body)
}

// Plain returns a one-line, plain-text response.
func Plain(status int, text string, more ...message.Field) *Response {
	return &Response{Status: status, Body: []byte(text + "\n"), Header: append(message.Fields{
		{Name: "Content-Type", Value: "text/plain; charset=utf-8"}, {Name: "X-Content-Type-Options", Value: "nosniff"},
	}, more...)}
}

// unavailable returns a 503 response with Retry-After.
func unavailable(text string) *Response {
	return Plain(http.StatusServiceUnavailable, text, message.Field{Name: "Retry-After", Value: "5"})
}

// maxPattern bounds the length of a regular expression.
const maxPattern = 1024

func checkPattern(text string) error {
	if len(text) > maxPattern {
		return fmt.Errorf("the regular expression has %d bytes: the limit is %d", len(text), maxPattern)
	}
	return nil
}
