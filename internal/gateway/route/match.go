package route

import (
	"strings"

	"github.com/holdfast/holdfast/internal/gateway/message"
)

// paths indexes the routes of one host. Routes with the same path are listed in match order.
type paths struct {
	prefix   map[string][]*Route
	depth    int // largest number of segments in a key of prefix
	exact    map[string][]*Route
	patterns []*Route
}

func (p *paths) add(r *Route) {
	switch {
	case r.pattern != nil:
		p.patterns = append(p.patterns, r)
	case r.Exact:
		p.exact[r.Path] = append(p.exact[r.Path], r)
	default:
		p.prefix[r.Path] = append(p.prefix[r.Path], r)
		p.depth = max(p.depth, segments(r.Path))
	}
}

func segments(path string) int {
	if path == "/" {
		return 0
	}
	return strings.Count(path, "/")
}

// find returns the first route that matches path and, if it is not nil, req. The cost depends on
// the depth of the host's deepest route and its number of regular expressions. It does not depend
// on the number of routes or, without regular expressions, on the length of path.
func (p *paths) find(path string, req *message.Request) *Route {
	if p == nil {
		return nil
	}
	if len(p.exact) > 0 {
		if r := first(p.exact[path], req); r != nil {
			return r
		}
	}
	for _, r := range p.patterns {
		if r.pattern.MatchString(path) && r.matches(req) {
			return r
		}
	}
	for prefix := cut(path, p.depth); ; {
		if prefix == "" {
			return first(p.prefix["/"], req)
		}
		if r := first(p.prefix[prefix], req); r != nil {
			return r
		}
		prefix = prefix[:strings.LastIndexByte(prefix, '/')]
	}
}

func first(list []*Route, req *message.Request) *Route {
	for _, r := range list {
		if r.matches(req) {
			return r
		}
	}
	return nil
}

// cut returns the first n segments of path, which starts with "/".
func cut(path string, n int) string {
	for i := 0; i < len(path); i++ {
		if path[i] != '/' {
			continue
		}
		if n == 0 {
			return path[:i]
		}
		n--
	}
	return path
}

// Match returns the route for host and path, or nil. host is the Host header; its port and case are
// ignored. path is as sent, without the query. Match assumes that all other matchers succeed; a
// route that has any sets NeedsRequest, and the caller must then use Resolve. Match allocates only
// if host or path is not normalized.
func (t *Table) Match(host, path string) *Route { return t.Select(host, path, nil) }

// Select is like Match but also applies the matchers to req. An exact host takes precedence over a
// wildcard, and a wildcard over any host. Within a host, the order is exact path, regular
// expressions, longest prefix. Within a path, the route with more matchers comes first. If no route
// of a host matches, the next less specific host is tried.
func (t *Table) Select(host, path string, req *message.Request) *Route {
	host, path = Host(host), Path(path)
	if r := t.exact[host].find(path, req); r != nil {
		return r
	}
	if i := strings.IndexByte(host, '.'); i > 0 {
		if r := t.wildcard[host[i:]].find(path, req); r != nil {
			return r
		}
	}
	return t.any.find(path, req)
}

// RequiresTLS reports whether a route with TLS matches the Host header host. Such a host is never
// served in cleartext.
func (t *Table) RequiresTLS(host string) bool {
	if len(t.secure) == 0 {
		return false
	}
	host = Host(host)
	i := strings.IndexByte(host, '.')
	return t.secure[host] || i > 0 && t.secure[host[i:]] || t.secure[""]
}

// index builds the maps used by Select and RequiresTLS. Routes must be in match order.
func (t *Table) index() {
	for _, r := range t.Routes {
		t.hostPaths(r.Host).add(r)
		if r.Spec.TLS != nil {
			t.secure[strings.TrimPrefix(r.Host, "*")] = true
		}
	}
}

func (t *Table) hostPaths(host string) *paths {
	into, key := t.exact, host
	switch {
	case host == "":
		if t.any == nil {
			t.any = newPaths()
		}
		return t.any
	case strings.HasPrefix(host, "*."):
		into, key = t.wildcard, host[1:]
	}
	if into[key] == nil {
		into[key] = newPaths()
	}
	return into[key]
}

func newPaths() *paths { return &paths{prefix: map[string][]*Route{}, exact: map[string][]*Route{}} }
