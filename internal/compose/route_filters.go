package compose

import (
	"cmp"
	"regexp"
	"strings"

	"github.com/docker/go-units"

	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// transforms reads a route's rewrite, redirect and header edits.
func (r *routeReader) transforms(out *holdfast.Route) {
	out.Rewrite = r.rewrite()
	out.Redirect = r.redirect()
	out.RequestHeaders = r.edits("request_headers")
	out.ResponseHeaders = r.edits("response_headers")
}

func (r *routeReader) rewrite() *holdfast.PathRewrite {
	v, ok := r.get("rewrite")
	if !ok {
		return nil
	}
	o := r.e.read(r.at("rewrite"), v)
	rw := &holdfast.PathRewrite{Prefix: o.text("prefix"), Regexp: o.text("regexp"), To: o.text("to")}
	o.done()
	return rw
}

func (r *routeReader) redirect() *holdfast.Redirect {
	v, ok := r.get("redirect")
	if !ok {
		return nil
	}
	o := r.e.read(r.at("redirect"), v)
	d := &holdfast.Redirect{Scheme: o.text("scheme"), Host: strings.ToLower(o.text("host")), Path: o.text("path")}
	code, _ := o.number("code", 301, 308)
	d.Code = cmp.Or(code, 308)
	port, _ := o.number("port", 1, 65535)
	d.Port = uint16(port)
	o.done()
	return d
}

func (r *routeReader) edits(key string) *holdfast.HeaderEdits {
	v, ok := r.get(key)
	if !ok {
		return nil
	}
	o := r.e.read(r.at(key), v)
	ed := &holdfast.HeaderEdits{Remove: o.texts("remove"), Set: o.fields("set"), Add: o.fields("add")}
	o.done()
	return ed
}

// fields reads a mapping from a header's name to its value.
func (r *reader) fields(key string) map[string]string {
	v, ok := r.get(key)
	if !ok {
		return nil
	}
	out := map[string]string{}
	o := r.e.read(r.at(key), v)
	for _, name := range sortedKeys(o.m) {
		out[name] = o.text(name)
	}
	return out
}

// limits reads a route's access control and limits.
func (r *routeReader) limits(out *holdfast.Route) {
	out.Allow, out.Deny = r.prefixes("allow"), r.prefixes("deny")
	out.RateLimit = r.rateLimit()
	out.BasicAuth = r.basicAuth()
	out.CORS = r.cors()
	out.MaxBodyBytes = r.size("max_body", 0)
	out.Timeout = r.duration("timeout", 0, false)
	if v, ok := r.get("retries"); ok {
		o := r.e.read(r.at("retries"), v)
		attempts, _ := o.number("attempts", 1, validate.MaxAttempts)
		percent, _ := o.number("percent", 1, 100)
		out.Retries = &holdfast.RouteRetries{Attempts: attempts, Percent: percent}
		o.done()
	}
}

// prefixes reads a list of addresses and prefixes.
func (r *reader) prefixes(key string) []string {
	list := r.texts(key)
	if list != nil && len(list) == 0 {
		r.e.bad(r.at(key), "is empty: remove it")
	}
	return list
}

var sizeText = regexp.MustCompile(`^[1-9][0-9]*([bkmgtBKMGT][bB]?)?$`)

// size reads a number of bytes: a whole number, or text such as 10m.
func (r *reader) size(key string, otherwise int64) int64 {
	v, ok := r.get(key)
	if !ok {
		return otherwise
	}
	if n, ok := v.(int); ok && n > 0 {
		return int64(n)
	}
	text, _ := v.(string)
	n, err := units.RAMInBytes(text)
	if err != nil || n <= 0 || !sizeText.MatchString(text) {
		r.e.bad(r.at(key), "must be a size above 0 such as 64k or 10m")
		return otherwise
	}
	return n
}

func (r *routeReader) rateLimit() *holdfast.RateLimit {
	v, ok := r.get("rate_limit")
	if !ok {
		return nil
	}
	o := r.e.read(r.at("rate_limit"), v)
	l := &holdfast.RateLimit{By: cmp.Or(o.text("by"), "client"), Header: o.text("header")}
	l.Requests, _ = o.number("requests", 1, validate.MaxCount)
	l.Per = o.duration("per", defaultRatePer, false)
	burst, _ := o.number("burst", 1, validate.MaxCount)
	l.Burst = cmp.Or(burst, l.Requests)
	o.done()
	return l
}

func (r *routeReader) cors() *holdfast.CORS {
	v, ok := r.get("cors")
	if !ok {
		return nil
	}
	o := r.e.read(r.at("cors"), v)
	c := &holdfast.CORS{
		Origins: o.texts("origins"), Methods: o.methods("methods"), Headers: o.texts("headers"), Expose: o.texts("expose"),
		Credentials: o.flag("credentials"), MaxAge: o.duration("max_age", 0, false),
	}
	o.done()
	return c
}
