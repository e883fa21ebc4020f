package compose

import (
	"cmp"
	"net/http"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// routes reads x-holdfast.route: "host/path", a mapping, or a list of those.
func (e *entry) routes() {
	x, _ := e.c.Extensions["x-holdfast"].(map[string]any)
	e.auth = e.serviceAuth(x)
	v, ok := x["route"]
	if !ok {
		return
	}
	where := at("x-holdfast", "route")
	if e.job {
		e.bad(where, "a job cannot have routes")
		return
	}
	list, isList := v.([]any)
	if !isList {
		e.spec.Routes = e.route(where, v, nil)
		return
	}
	if len(list) == 0 {
		e.bad(where, "is empty: write host/path, or remove it")
	}
	for i, item := range list {
		e.spec.Routes = e.route(append(where, i), item, e.spec.Routes)
	}
	slices.SortStableFunc(e.spec.Routes, func(a, b holdfast.Route) int {
		return cmp.Or(cmp.Compare(a.Host, b.Host), cmp.Compare(a.PathPrefix, b.PathPrefix))
	})
}

// route appends one route to list.
func (e *entry) route(where []any, v any, list []holdfast.Route) []holdfast.Route {
	out := holdfast.Route{}
	before := len(e.problems)
	switch v := v.(type) {
	case string:
		out.Host, out.PathPrefix = splitRoute(v)
		if strings.TrimSpace(v) == "" {
			e.bad(where, "is empty: write host/path, such as example.com or /api")
			return list
		}
		out.Auth = e.auth
	case map[string]any:
		e.routeKeys(e.read(where, v), &out)
	default:
		e.bad(where, "must be host/path, or a mapping with host, path, port and more")
		return list
	}
	if !out.Exact {
		out.PathPrefix = strings.TrimRight(out.PathPrefix, "/")
	}
	e.checkRoute(where, &out)
	if len(e.problems) > before {
		return list
	}
	if slices.ContainsFunc(list, func(r holdfast.Route) bool { return routeName(r) == routeName(out) }) {
		e.bad(where, "%s is routed twice", routeName(out))
		return list
	}
	return append(list, out)
}

// laterRouteKeys are route keys reserved for later versions.
var laterRouteKeys = []string{"split"}

func (e *entry) routeKeys(r *reader, out *holdfast.Route) {
	out.Host, out.PathPrefix, out.Strip = r.text("host"), r.text("path"), r.flag("strip")
	port, _ := r.number("port", 1, 65535)
	out.Port = uint16(port)
	r.match(out)
	out.Rewrite = r.rewrite()
	out.Redirect = r.redirect()
	out.RequestHeaders = r.edits("request_headers")
	out.ResponseHeaders = r.edits("response_headers")
	r.limits(out)
	r.auth(out, e.auth)
	out.Compress = r.compress()
	out.ErrorPages = r.errorPages()
	out.Maintenance = r.maintenance()
	r.tls(out)
	r.mirror(out)
	r.accessLog(out)
	for _, key := range laterRouteKeys {
		if _, ok := r.get(key); ok {
			e.cannot(r.at(key), "is not supported yet: remove it")
		}
	}
	r.done()
}

// match reads a route's match conditions.
func (r *reader) match(out *holdfast.Route) {
	out.Exact = r.flag("exact")
	out.Regexp = r.text("regexp")
	out.Methods = r.methods("methods")
	slices.Sort(out.Methods)
	out.Headers = r.conditions("headers", http.CanonicalHeaderKey)
	out.Query = r.conditions("query", func(name string) string { return name })
}

func (r *reader) methods(key string) []string {
	list := r.texts(key)
	if list != nil && len(list) == 0 {
		r.e.bad(r.at(key), "is empty: omit it to match all")
	}
	return list
}

// conditions reads a mapping from a name to a value, {regexp: …} or {} for any value.
func (r *reader) conditions(key string, canonical func(string) string) []holdfast.RouteCondition {
	m := r.section(key)
	if m == nil {
		return nil
	}
	var out []holdfast.RouteCondition
	for _, name := range sortedKeys(m.m) {
		c := holdfast.RouteCondition{Name: canonical(name)}
		if text, ok := m.m[name].(string); ok && text != "" {
			c.Value = text
		} else {
			o := m.section(name)
			c.Regexp = o.text("regexp")
			o.done()
		}
		out = append(out, c)
	}
	return out
}

// splitRoute splits "host/path"; a text that starts with / has no host.
func splitRoute(text string) (host, path string) {
	if i := strings.IndexByte(text, '/'); i >= 0 {
		return text[:i], text[i:]
	}
	return text, ""
}

func (e *entry) checkRoute(where []any, r *holdfast.Route) {
	before := len(e.problems)
	if validate.Route(e.rules(where...), r); len(e.problems) > before {
		return
	}
	r.Host = strings.ToLower(r.Host)
	if e.spec.Static != nil {
		if r.Port != 0 {
			e.bad(where, "a static site has no port: remove it")
		}
		r.Port = staticPort
		return
	}
	if r.Port != 0 {
		return
	}
	port, ok := e.onlyPort()
	if !ok && (e.cut(e.at.at("ports")) || e.cut(e.at.at("expose"))) {
		return
	}
	if !ok {
		e.bad(where, "the service does not expose exactly one port: set port: <number>, or one port under expose")
		return
	}
	r.Port = port
}

// routeName identifies a route by its match conditions.
func routeName(r holdfast.Route) string {
	name := cmp.Or(r.Host, "any host") + cmp.Or(r.PathPrefix, r.Regexp, "/")
	switch {
	case r.Exact:
		name += " (exact path)"
	case r.Regexp != "":
		name += " (regexp)"
	}
	if len(r.Methods) > 0 {
		name += " " + strings.Join(r.Methods, ",")
	}
	for _, c := range slices.Concat(r.Headers, r.Query) {
		name += " " + c.Name + "=" + cmp.Or(c.Value, c.Regexp, "*")
	}
	return name
}
