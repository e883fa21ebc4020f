package compose

import (
	"cmp"
	"regexp"
	"strings"

	"github.com/docker/go-units"

	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (r *reader) rewrite() *holdfast.PathRewrite {
	o := r.section("rewrite")
	if o == nil {
		return nil
	}
	defer o.done()
	return &holdfast.PathRewrite{Prefix: o.text("prefix"), Regexp: o.text("regexp"), To: o.text("to")}
}

func (r *reader) redirect() *holdfast.Redirect {
	o := r.section("redirect")
	if o == nil {
		return nil
	}
	d := &holdfast.Redirect{Scheme: o.text("scheme"), Host: strings.ToLower(o.text("host")), Path: o.text("path")}
	code, _ := o.number("code", 301, 308)
	d.Code = cmp.Or(code, 308)
	port, _ := o.number("port", 1, 65535)
	d.Port = uint16(port)
	o.done()
	return d
}

func (r *reader) edits(key string) *holdfast.HeaderEdits {
	o := r.section(key)
	if o == nil {
		return nil
	}
	defer o.done()
	return &holdfast.HeaderEdits{Remove: o.texts("remove"), Set: o.fields("set"), Add: o.fields("add")}
}

// fields reads a mapping from a header's name to its value.
func (r *reader) fields(key string) map[string]string {
	o := r.section(key)
	if o == nil {
		return nil
	}
	out := map[string]string{}
	for _, name := range sortedKeys(o.m) {
		out[name] = o.text(name)
	}
	return out
}

// limits reads a route's access control and limits.
func (r *reader) limits(out *holdfast.Route) {
	out.Allow, out.Deny = r.prefixes("allow"), r.prefixes("deny")
	out.RateLimit = r.rateLimit()
	out.BasicAuth = r.basicAuth()
	out.CORS = r.cors()
	out.MaxBodyBytes = r.size("max_body", 0)
	out.Timeout = r.duration("timeout", 0, false)
	if o := r.section("retries"); o != nil {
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

func (r *reader) rateLimit() *holdfast.RateLimit {
	o := r.section("rate_limit")
	if o == nil {
		return nil
	}
	l := &holdfast.RateLimit{By: cmp.Or(o.text("by"), "client"), Header: o.text("header")}
	l.Requests, _ = o.number("requests", 1, validate.MaxCount)
	l.Per = o.duration("per", defaultRatePer, false)
	burst, _ := o.number("burst", 1, validate.MaxCount)
	l.Burst = cmp.Or(burst, l.Requests)
	o.done()
	return l
}

func (r *reader) cors() *holdfast.CORS {
	o := r.section("cors")
	if o == nil {
		return nil
	}
	defer o.done()
	return &holdfast.CORS{
		Origins: o.texts("origins"), Methods: o.methods("methods"), Headers: o.texts("headers"), Expose: o.texts("expose"),
		Credentials: o.flag("credentials"), MaxAge: o.duration("max_age", 0, false),
	}
}
