// Package filter is what the gateway does with a request and its answer beside passing them on: who may ask, how much,
// what is rewritten, where a client is sent instead, how an answer is compressed or replaced. It compiles a
// holdfast.Route to a Chain.
//
// May import only holdfast (the root), gateway/{message,token}, the standard library, bcrypt and libraries that compress.
package filter

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"strconv"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/gateway/message"
)

// Chain is what a route does on the way. Its rules never change; what it counts does. Safe for concurrent use.
type Chain struct {
	path     *path
	steps    []step // on the way in
	request  *edits // of the header that the replica gets
	response *edits // of the header that the client gets
	cors     *cors
	pages    pages
	compress *holdfast.Compress
	rate     *Rate // nil: no limit
	maxBody  int64 // 0: no limit
}

// step is one of the way in.
type step interface {
	// admit lets r go on, perhaps changed, or answers it. It may wait until ctx ends.
	admit(ctx context.Context, r *message.Request) *Answer
}

// slow is a step that waits for some requests.
type slow interface {
	step
	waits(r *message.Request) bool
}

// Options of Compile.
type Options struct {
	File func(holdfast.FileRef) ([]byte, bool) // content of a file of the route's app
	// Normal returns the normal form of a path, which requests' paths are in already; nil leaves it as it is.
	Normal func(path string) string
	// Client fetches what routes name by URL: keys of issuers, decisions of other servers. nil is http.DefaultClient.
	Client *http.Client
	// Service reaches the replicas of another service of the route's app at a port of theirs.
	Service func(service string, port uint16) http.RoundTripper
	// SessionClaim is the claim of verified tokens that names clients' sessions; "": none does.
	SessionClaim string
	Log          *slog.Logger     // nil: none
	Now          func() time.Time // time.Now
}

// Needed reports whether a route needs a chain: it says more than which requests it takes, for how long and how often.
func Needed(r *holdfast.Route) bool {
	return r.Rewrite != nil || r.Redirect != nil || r.RequestHeaders != nil || r.ResponseHeaders != nil ||
		len(r.Allow) > 0 || len(r.Deny) > 0 || r.RateLimit != nil || r.BasicAuth != nil || r.Auth != nil || r.CORS != nil ||
		r.MaxBodyBytes > 0 || r.Maintenance != nil || ChangesBodies(r)
}

// ChangesBodies reports whether a route's chain puts other bodies in the place of a replica's: then only Serve does all of
// it.
func ChangesBodies(r *holdfast.Route) bool { return r.Compress != nil || len(r.ErrorPages) > 0 }

// Compile makes the chain of r. The way in asks who it is (addresses, CORS preflights, rate, user, token or key, another
// server), then comes maintenance, redirect and the body's size; the way out marks for CORS, puts error pages in, compresses
// and edits the header.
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

// Broken returns a chain for a route whose rules cannot be had: it answers 503 rather than let anything pass that they
// would have stopped.
func Broken() *Chain { return &Chain{path: &path{}, steps: []step{broken{}}} }

type broken struct{}

func (broken) admit(context.Context, *message.Request) *Answer {
	return unavailable("the rules of this route cannot be applied")
}

// Admit takes r through the steps of the way in from the given one on. It returns the answer of the one that does not let
// it pass, or nil. It may wait until ctx ends.
func (c *Chain) Admit(ctx context.Context, r *message.Request, from int) *Answer {
	for _, s := range c.steps[from:] {
		if a := s.admit(ctx, r); a != nil {
			return a
		}
	}
	return nil
}

// AdmitNow is Admit from the first step on, up to one that may wait: ok is false then, and the rest is left to Admit.
func (c *Chain) AdmitNow(r *message.Request) (a *Answer, rest int, ok bool) {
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

// Rate is the limit of the route's rate, or nil.
func (c *Chain) Rate() *Rate { return c.rate }

// MaxBody is how long a request's body may be; 0: there is no limit. Admit knows only of bodies whose length is told.
func (c *Chain) MaxBody() int64 { return c.maxBody }

// Path returns what the replica sees of a path that the route took and stripped.
func (c *Chain) Path(p string) string { return c.path.rewrite(p) }

// Outgoing edits the header that a replica gets, and returns its Host.
func (c *Chain) Outgoing(h message.Header, host string) string {
	if c.request == nil {
		return host
	}
	c.request.apply(h)
	return c.request.host(host)
}

// Finish edits the header of the answer to r, whoever gives it.
func (c *Chain) Finish(r *message.Request, h message.Header) {
	c.cors.mark(r, h)
	c.response.apply(h)
}

// Serve answers r, which says what m does, with next for what the replica answers.
func (c *Chain) Serve(w http.ResponseWriter, r *http.Request, m *message.Request, next http.Handler) {
	if c.response != nil {
		w = &headWriter{ResponseWriter: w, final: func(h http.Header, _ int) { c.response.apply(message.HTTP(h)) }}
	}
	if c.compress == nil {
		c.serve(w, r, m, next)
		return
	}
	cw := &compressWriter{ResponseWriter: w, rules: c.compress, request: r}
	c.serve(cw, r, m, next)
	cw.finish() // not when next panics: a cut answer must not look whole
}

func (c *Chain) serve(w http.ResponseWriter, r *http.Request, m *message.Request, next http.Handler) {
	if c.pages != nil {
		w = &pageWriter{ResponseWriter: w, pages: c.pages}
	}
	if c.cors != nil {
		w = &headWriter{ResponseWriter: w, final: func(h http.Header, _ int) { c.cors.mark(m, message.HTTP(h)) }}
	}
	if a := c.Admit(r.Context(), m, 0); a != nil {
		a.Write(w)
		return
	}
	if c.maxBody > 0 && r.ContentLength != 0 && r.Body != nil {
		r.Body = http.MaxBytesReader(w, r.Body, c.maxBody)
	}
	next.ServeHTTP(w, r)
}

// Answer is what a chain answers itself.
type Answer struct {
	Status int
	Header message.Fields
	Body   []byte
	Close  bool // the connection is not to be used again
}

// Write gives a to the client of w.
func (a *Answer) Write(w http.ResponseWriter) {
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

// Plain returns an answer of one line of plain text, as the gateway's own are.
func Plain(status int, text string, more ...message.Field) *Answer {
	return &Answer{Status: status, Body: []byte(text + "\n"), Header: append(message.Fields{
		{Name: "Content-Type", Value: "text/plain; charset=utf-8"}, {Name: "X-Content-Type-Options", Value: "nosniff"},
	}, more...)}
}

// unavailable is plain for what may be well again soon.
func unavailable(text string) *Answer {
	return Plain(http.StatusServiceUnavailable, text, message.Field{Name: "Retry-After", Value: "5"})
}

// maxPattern bounds the length of a regular expression.
const maxPattern = 1024

func checkPattern(text string) error {
	if len(text) > maxPattern {
		return fmt.Errorf("the regular expression has %d bytes: at most %d", len(text), maxPattern)
	}
	return nil
}
