package route

import (
	"cmp"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/gateway/filter"
	"github.com/holdfast/holdfast/gateway/message"
)

// guard is a route that restricts who may use it, with its path as a lenient router matches it: decoded, in any case,
// with or without a trailing slash. Express and ASP.NET do so by default.
type guard struct {
	route   *Route
	path    string
	pattern *regexp.Regexp // in place of path
}

// protect keeps the routes of one service, whose releases are specs, from being a way around each other's access rules.
func protect(routes []*Route, specs []*holdfast.Spec) {
	var reserved []string
	for _, spec := range specs {
		for i := range spec.Routes {
			reserved = append(reserved, filter.Reserved(&spec.Routes[i])...)
		}
	}
	if len(reserved) == 0 {
		return
	}
	slices.Sort(reserved)
	reserved = slices.Compact(reserved)
	guards := map[string][]guard{}
	for _, r := range routes {
		r.Whole, r.guards = true, guards
		r.reserved = slices.DeleteFunc(slices.Clone(reserved), func(name string) bool { return filter.IsCredential(r.Spec, name) })
		if r.Spec == nil || !filter.Guards(r.Spec) {
			continue
		}
		g := guard{route: r, path: lenient(r.Path)}
		if r.pattern != nil {
			folded, _ := regexp.Compile("(?i)" + r.pattern.String()) // nil if folding makes it too large
			g.pattern = cmp.Or(folded, r.pattern)
		}
		guards[r.Host] = append(guards[r.Host], g)
	}
}

// lenient returns a path in normal form decoded, in lower case and without trailing slashes.
func lenient(path string) string {
	decoded, _ := url.PathUnescape(path) // the normal form has no malformed encoding
	return strings.TrimRight(strings.ToLower(decoded), "/")
}

// covers reports whether g takes a path that lenient returned.
func (g guard) covers(path string) bool {
	switch {
	case g.pattern != nil:
		return g.pattern.MatchString(path) || g.pattern.MatchString(path+"/")
	case g.route.Exact:
		return path == g.path
	}
	return hasPrefix(path, g.path)
}

// checkGuards returns an error if a lenient router would give path to a guarded route of r's service that goes before r.
func (r *Route) checkGuards(path string, req *message.Request) error {
	if len(r.guards) == 0 {
		return nil
	}
	host, path := Host(req.Host), lenient(path)
	_, domain, _ := strings.Cut(host, ".")
	for _, guards := range [...][]guard{r.guards[host], r.guards["*."+domain], r.guards[""]} {
		for _, g := range guards {
			first := cmp.Or(cmp.Compare(hostRank(g.route.Host), hostRank(r.Host)), cmp.Compare(g.route.Index, r.Index)) < 0
			if first && g.covers(path) && g.route.takes(req) && !r.spellsOut(g) {
				return errAmbiguous
			}
		}
	}
	return nil
}

// spellsOut reports whether r names another spelling of g's path, as "/a/" beside "/a": the service tells them apart then.
func (r *Route) spellsOut(g guard) bool {
	return r.pattern == nil && r.kind() == g.route.kind() && r.Path != g.route.Path && lenient(r.Path) == g.path
}
