package route

import (
	"errors"
	"fmt"
	"strings"

	"github.com/holdfast/holdfast/internal/gateway/filter"
	"github.com/holdfast/holdfast/internal/gateway/message"
)

var errGuarded = errors.New("ambiguous path: the server would get a path that another route guards")

// rewrites reports whether r's replicas may receive a different path than the client sent.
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

// targetOf returns the prefix, in whole segments, that r's forwarded paths are meant to start with.
// It is in the form returned by lenient.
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

// checkForwarded returns an error if a server could interpret the path that r forwards for req as
// containing a dot segment, or as a path guarded by a route with different access rules.
func (t *Table) checkForwarded(r *Route, req *message.Request) error {
	if len(r.serverGuards) == 0 && !r.rewritesByRegexp() { // a regexp can turn "/img-../x" into "/img/../x"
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
				if g.applies(r) && g.covers(folded) && g.route.matches(req) && !r.names(g, folded) && !t.exempts(r, g, path, req) {
					return errGuarded
				}
			}
		}
	}
	return nil
}

// applies reports whether the server-side guard g restricts what r forwards. If neither route
// rewrites, route matching has already decided.
func (g guard) applies(r *Route) bool {
	return (g.rewritten || r.rewrites()) && r.Spec.Redirect == nil && g.route.Spec.Port == r.Spec.Port && g.route.rules != r.rules
}

// names reports whether r's settings explicitly target path, which g covers. The server's root
// counts as explicit only if r authenticates its clients, because every stripping route targets it.
func (r *Route) names(g guard, path string) bool {
	switch {
	case r.target == "" && r.rewrites() && r.Spec.Auth == nil && r.Spec.BasicAuth == nil:
		return false
	case g.pattern != nil || g.route.Exact:
		return path == r.target
	}
	return g.covers(r.target) && hasPrefix(path, r.target)
}

// exempts reports whether a direct request for path would match a route of r's service that is an
// exception to g, as an open "/admin/login" is to "/admin". If that route has access rules, it has
// its own guard.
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
