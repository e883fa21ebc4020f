package route

import (
	"errors"
	"fmt"
	"strings"

	"github.com/holdfast/holdfast/internal/gateway/filter"
	"github.com/holdfast/holdfast/internal/gateway/message"
)

var errGuarded = errors.New("ambiguous path: the server would get a path that another route guards")

// rewrites reports whether r's replicas may get another path than the client sent.
func (r *Route) rewrites() bool {
	return r.Spec.Redirect == nil && (r.Strip && r.Path != "/" || r.Spec.Rewrite != nil)
}

// rewritesByRegexp reports whether the paths that r forwards need not have a common prefix.
func (r *Route) rewritesByRegexp() bool { return r.Spec.Rewrite != nil && r.Spec.Rewrite.Regexp != "" }

// forwarded returns the path that r's replicas get for path, which is in normal form and matched r.
func (r *Route) forwarded(path string) string {
	switch path = r.StripPath(path); {
	case r.Spec.Rewrite == nil:
		return path
	case r.Filter != nil:
		return r.Filter.Path(path)
	}
	return filter.Rewrite(r.Spec, path, Path)
}

// targetOf returns the part of the server's paths that r's settings name, as lenient returns it: the whole segments with which
// the paths that r forwards are meant to begin.
func targetOf(r *Route) string {
	target := r.Path
	switch {
	case r.rewritesByRegexp():
		literal, _, expands := strings.Cut(r.Spec.Rewrite.To, "$")
		if target = literal; expands {
			target = literal[:strings.LastIndexByte(literal, '/')+1]
		}
	case r.rewrites():
		target = r.forwarded(r.Path)
	}
	return lenient(Path(target))
}

// checkForwarded returns an error if a server could read the path that r forwards for req as one with a dot segment, or as one
// that a route with other access rules guards.
func (t *Table) checkForwarded(r *Route, req *message.Request) error {
	if len(r.serverGuards) == 0 && !r.rewritesByRegexp() { // which can make "/img/../x" of "/img-../x"
		return nil
	}
	all := []string{r.forwarded(req.Path)}
	if !Plain(all[0]) {
		var err error
		if all, err = readings(normalEscapes(all[0])); err != nil {
			return fmt.Errorf("after rewriting: %w", err)
		}
	}
	for _, path := range all {
		folded := lenient(path)
		for _, guards := range r.serverGuards.of(req) {
			for _, g := range guards {
				if g.applies(r) && g.covers(folded) && g.route.takes(req) && !r.names(g, folded) && !t.exempts(r, g, path, req) {
					return errGuarded
				}
			}
		}
	}
	return nil
}

// applies reports whether g, a guard of the server's paths, restricts what r forwards. Where neither rewrites, matching has decided.
func (g guard) applies(r *Route) bool {
	return (g.rewritten || r.rewrites()) && r.Spec.Redirect == nil && g.route.Spec.Port == r.Spec.Port && g.route.rules != r.rules
}

// names reports whether r's settings explicitly lead to path, which g covers. The server's root counts only for a route that
// authenticates its clients: every route with strip leads there.
func (r *Route) names(g guard, path string) bool {
	switch {
	case r.target == "" && r.rewrites() && r.Spec.Auth == nil && r.Spec.BasicAuth == nil:
		return false
	case g.pattern != nil || g.route.Exact:
		return path == r.target
	}
	return g.covers(r.target) && hasPrefix(path, r.target)
}

// exempts reports whether a request for path itself would take a route of r's service that is an exception to g, as an open
// "/admin/login" is to "/admin". If that route has access rules, it has a guard of its own.
func (t *Table) exempts(r *Route, g guard, path string, req *message.Request) bool {
	direct := t.Select(req.Host, path, req)
	switch {
	case direct == nil, direct.Backend.App != r.Backend.App, direct.Backend.Service != r.Backend.Service,
		direct.Spec.Port != r.Spec.Port, direct.Spec.Redirect != nil:
		return false
	case direct.rewrites() && (direct != r || r.Strip || !r.rewritesByRegexp()): // a regexp may stay within its own route
		return false
	case g.rewritten:
		return g.covers(lenient(direct.Path))
	}
	return goesBefore(direct, g.route)
}
