package route

import (
	"cmp"
	"encoding/json"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/gateway/filter"
	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// guard is a route with access rules, together with its path as a lenient router would match it:
// decoded, case-insensitive and ignoring a trailing slash. Express and ASP.NET match this way by
// default.
type guard struct {
	route   *Route
	path    string
	pattern *regexp.Regexp // replaces path if set
	// rewritten is set if path is the path that replicas receive rather than the one that clients
	// send.
	rewritten bool
}

// guards holds one service's guards by route Host.
type guards map[string][]guard

// of returns the guards whose hosts match req.
func (all guards) of(req *message.Request) [3][]guard {
	host := Host(req.Host)
	_, domain, _ := strings.Cut(host, ".")
	return [...][]guard{all[host], all["*."+domain], all[""]}
}

// protect prevents the routes of one service from bypassing each other's access rules. specs are
// the service's releases.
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
	client, server, rewritten := guards{}, guards{}, false
	for _, r := range routes {
		r.NeedsRequest, r.guards = true, client
		r.reserved = slices.DeleteFunc(slices.Clone(reserved), func(name string) bool { return filter.IsCredential(r.Spec, name) })
		if r.Spec == nil || !filter.Guards(r.Spec) {
			continue
		}
		g := guard{route: r, path: lenient(r.Path)}
		if r.pattern != nil {
			folded, _ := regexp.Compile("(?i)" + r.pattern.String()) // nil if folding makes it too large
			g.pattern = cmp.Or(folded, r.pattern)
		}
		client[r.Host] = append(client[r.Host], g)
		if r.rewrites() && !r.rewritesByRegexp() {
			g.path, g.rewritten, rewritten = targetOf(r), true, true
		}
		server[r.Host] = append(server[r.Host], g)
		r.rules = accessRules(r.Spec)
	}
	for _, r := range routes {
		if r.Spec != nil && (rewritten || r.rewrites()) {
			r.serverGuards, r.target = server, targetOf(r)
		}
	}
}

// accessRules returns a string that is equal for routes that admit the same clients.
func accessRules(r *holdfast.Route) string {
	text, _ := json.Marshal([]any{r.Auth, r.BasicAuth, r.Allow, r.Deny}) // they were read from JSON
	return string(text)
}

// lenient decodes a normalized path, converts it to lower case and removes trailing slashes.
func lenient(path string) string {
	decoded, _ := url.PathUnescape(path) // the normal form has no malformed encoding
	return strings.TrimRight(strings.ToLower(decoded), "/")
}

// covers reports whether g matches a path returned by lenient.
func (g guard) covers(path string) bool {
	switch {
	case g.pattern != nil:
		return g.pattern.MatchString(path) || g.pattern.MatchString(path+"/")
	case g.route.Exact:
		return path == g.path
	}
	return hasPrefix(path, g.path)
}

// checkGuards returns an error if a lenient router would match path to a guarded route of r's
// service that takes precedence over r.
func (r *Route) checkGuards(path string, req *message.Request) error {
	if len(r.guards) == 0 {
		return nil
	}
	path = lenient(path)
	for _, guards := range r.guards.of(req) {
		for _, g := range guards {
			if goesBefore(g.route, r) && g.covers(path) && g.route.matches(req) && !r.spellsOut(g) {
				return errAmbiguous
			}
		}
	}
	return nil
}

// goesBefore reports whether a is tried before b for a request that matches both hosts.
func goesBefore(a, b *Route) bool {
	return cmp.Or(cmp.Compare(hostRank(a.Host), hostRank(b.Host)), cmp.Compare(a.Index, b.Index)) < 0
}

// spellsOut reports whether r's path is another spelling of g's, such as "/a/" and "/a". The
// service is then assumed to distinguish them.
func (r *Route) spellsOut(g guard) bool {
	return r.pattern == nil && r.kind() == g.route.kind() && r.Path != g.route.Path && lenient(r.Path) == g.path
}
