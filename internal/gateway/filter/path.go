package filter

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"strings"

	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// path rewrites paths.
type path struct {
	from, to string // prefix
	regexp   *regexp.Regexp
}

func newPath(r *holdfast.Route, normal func(string) string) (*path, error) {
	switch rw := r.Rewrite; {
	case rw == nil:
		return &path{}, nil
	case rw.Regexp == "":
		return &path{from: strings.TrimRight(normal(r.PathPrefix), "/"), to: strings.TrimRight(rw.Prefix, "/")}, nil
	case checkPattern(rw.Regexp) != nil:
		return nil, checkPattern(rw.Regexp)
	default:
		re, err := regexp.Compile(rw.Regexp)
		if err != nil {
			return nil, fmt.Errorf("compile rewrite: %w", err)
		}
		return &path{regexp: re, to: rw.To}, nil
	}
}

// Rewrite applies r's rewrite to path p; normal is as in Options.Normal. It returns p if the
// rewrite does not compile.
func Rewrite(r *holdfast.Route, p string, normal func(string) string) string {
	rules, err := newPath(r, normal)
	if err != nil {
		return p
	}
	return rules.rewrite(p)
}

// rewrite returns the rewritten path. It starts with "/" and contains no character that would end a
// path or the request line.
func (p *path) rewrite(text string) string {
	switch {
	case p.regexp != nil:
		text = p.regexp.ReplaceAllString(text, p.to)
	case p.to != p.from:
		text = p.to + strings.TrimPrefix(text, p.from)
	default:
		return text
	}
	if !strings.HasPrefix(text, "/") {
		text = "/" + text
	}
	text, _, _ = strings.Cut(text, "?")
	if strings.ContainsFunc(text, func(c rune) bool { return c <= ' ' || c == 0x7f || c == '#' }) {
		return (&url.URL{Path: text}).EscapedPath()
	}
	return text
}

// redirect responds with a redirect.
type redirect struct {
	*holdfast.Redirect
	path  *path
	strip func(string) string
}

func (c *Chain) redirect(r *holdfast.Route, opt Options) (step, error) {
	if r.Redirect == nil {
		return nil, nil
	}
	strip := func(p string) string { return p }
	if prefix := strings.TrimRight(opt.Normal(r.PathPrefix), "/"); r.Strip && prefix != "" {
		strip = func(p string) string { return strings.TrimPrefix(p, prefix) }
	}
	return &redirect{r.Redirect, c.path, strip}, nil
}

func (d *redirect) admit(_ context.Context, r *message.Request) *Response {
	return Plain(d.Code, http.StatusText(d.Code), message.Field{Name: "Location", Value: d.location(r)})
}

// location always returns an absolute URL, because a path that starts with "//" would be read as a
// host.
func (d *redirect) location(r *message.Request) string {
	to := d.Path
	if to == "" {
		if to = d.path.rewrite(d.strip(r.Path)); !strings.HasPrefix(to, "/") {
			to = "/" + to
		}
	}
	if r.Query != "" {
		to += "?" + r.Query
	}
	return cmp.Or(d.Scheme, r.Scheme()) + "://" + d.authority(r) + to
}

func (d *redirect) authority(r *message.Request) string {
	host := r.Host
	if name, _, err := net.SplitHostPort(host); err == nil && (d.Scheme != "" || d.Port != 0) {
		host = name
		if strings.Contains(name, ":") {
			host = "[" + name + "]"
		}
	}
	if d.Host != "" {
		host = d.Host
	}
	if d.Port != 0 {
		host += ":" + strconv.Itoa(int(d.Port))
	}
	return host
}
