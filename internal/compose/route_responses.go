package compose

import (
	"cmp"
	"strings"

	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

var contentCodings = []string{"zstd", "br", "gzip"}

func (r *reader) compress() *holdfast.Compress {
	v, ok := r.get("compress")
	if !ok {
		return nil
	}
	c := &holdfast.Compress{Encodings: contentCodings, MinBytes: defaultCompressMin, Types: defaultCompressTypes}
	m, isMap := v.(map[string]any)
	if !isMap {
		if !r.flag("compress") {
			return nil
		}
		return c
	}
	o := r.e.read(r.at("compress"), m)
	if list := o.texts("encodings"); list != nil {
		c.Encodings = list
	}
	if list := o.texts("types"); list != nil {
		c.Types = list
	}
	c.MinBytes = o.size("min", defaultCompressMin)
	o.done()
	return c
}

func (r *reader) errorPages() []holdfast.ErrorPage {
	o := r.section("error_pages")
	if o == nil {
		return nil
	}
	var out []holdfast.ErrorPage
	for _, status := range sortedKeys(o.m) {
		if ref := o.file(status, false, anyContent); ref != nil {
			out = append(out, holdfast.ErrorPage{Status: status, Page: *ref})
		}
	}
	return out
}

func (r *reader) maintenance() *holdfast.Maintenance {
	v, ok := r.get("maintenance")
	if !ok {
		return nil
	}
	if _, isMap := v.(map[string]any); !isMap {
		if !r.flag("maintenance") {
			return nil
		}
		return &holdfast.Maintenance{}
	}
	o := r.e.read(r.at("maintenance"), v)
	m := &holdfast.Maintenance{Allow: o.prefixes("allow"), RetryAfter: o.duration("retry_after", 0, false)}
	m.Page = o.file("page", false, anyContent)
	o.done()
	return m
}

func (r *reader) basicAuth() *holdfast.BasicAuth {
	o := r.section("basic_auth")
	if o == nil {
		return nil
	}
	b := &holdfast.BasicAuth{Realm: cmp.Or(o.text("realm"), r.e.name)}
	if ref := o.file("users", true, validate.UsersProblem); ref != nil {
		b.Users = *ref
	} else if _, ok := o.m["users"]; !ok {
		r.e.bad(o.where, "needs users: the name of a secret with lines of name:hash")
	}
	o.done()
	return b
}

// anyContent is a content check that accepts everything.
func anyContent([]byte) string { return "" }

// file reads the name of a config or secret and makes its content available to gateways. problem
// checks the content, and must not reveal it.
func (r *reader) file(key string, secret bool, problem func([]byte) string) *holdfast.FileRef {
	name := r.text(key)
	if name == "" {
		return nil
	}
	kind := "configs"
	if secret {
		kind = "secrets"
	}
	object, ok := r.e.fileObject(secret, name)
	if !ok {
		r.e.bad(r.at(key), "%q is not declared under the top-level %s%s", name, kind, didYouMean(name, r.e.fileNames(secret)))
		return nil
	}
	data, ok := r.e.content(keyPath{kind, name}, object, secret)
	if !ok {
		return nil
	}
	if why := problem(data); why != "" {
		r.e.bad(r.at(key), "%s %s: %s", strings.TrimSuffix(kind, "s"), name, why)
		return nil
	}
	return r.e.addFile(holdfast.GatewayFile+name, data, secret)
}
