package route

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/gateway/filter"
	"github.com/holdfast/holdfast/internal/gateway/message"
)

// Explanation describes which route matches a request and why the others do not.
type Explanation struct {
	Host       string      `json:"host"`              // as matched
	Path       string      `json:"path"`              // as matched
	Route      *Route      `json:"-"`                 // nil: 404, or 400 if Refused
	Refused    string      `json:"refused,omitempty"` // why the path was rejected
	Taken      string      `json:"route,omitempty"`
	Forwarded  string      `json:"forwarded,omitempty"` // the path the replica sees
	Steps      []string    `json:"steps,omitempty"`     // the filters that apply
	Candidates []Candidate `json:"candidates"`          // in match order

	req *message.Request
}

// Candidate is a route that was considered.
type Candidate struct {
	Route   string `json:"route"`
	Service string `json:"service"` // app/service
	Why     string `json:"reason"`
}

// Explain reports what Resolve does with a request and why. Routes of other hosts are listed only
// if no route matches.
func (t *Table) Explain(host, path string, req *message.Request) Explanation {
	if req == nil {
		req = &message.Request{Method: http.MethodGet, Header: message.HTTP{}}
	}
	e := Explanation{Host: Host(host), Path: Path(path), req: req}
	resolved := *req
	resolved.Host, resolved.Path = host, path
	fields := message.Fields{} // a copy: Resolve removes some
	for name, value := range req.Header.Each {
		fields.Add(name, value)
	}
	resolved.Header = &fields
	var err error
	if e.Route, err = t.Resolve(&resolved); err != nil {
		e.Refused = err.Error()
		return e
	}
	if e.Route != nil {
		e.Taken = e.Route.String()
		e.Forwarded = e.Route.forwarded(e.Path)
		e.Steps = filter.Describe(e.Route.Spec)
	}
	if e.Route != nil && e.Route.Canary != nil {
		e.Steps = append(e.Steps, "routes to "+e.Route.Canary.String())
	}
	for _, r := range t.considered(e) {
		e.Candidates = append(e.Candidates, Candidate{
			Route: r.String(), Service: r.Backend.App + "/" + r.Backend.Service, Why: why(e, r),
		})
	}
	return e
}

func (t *Table) considered(e Explanation) []*Route {
	var of []*Route
	for _, r := range t.Routes {
		if e.Route == nil || hostMatches(r.Host, e.Host) {
			of = append(of, r)
		}
	}
	slices.SortStableFunc(of, func(a, b *Route) int {
		return cmp.Or(cmp.Compare(hostRank(a.Host), hostRank(b.Host)), before(a, b))
	})
	return of
}

func hostRank(host string) int {
	switch {
	case host == "":
		return 2
	case strings.HasPrefix(host, "*."):
		return 1
	}
	return 0
}

func hostMatches(pattern, host string) bool {
	switch hostRank(pattern) {
	case 2:
		return true
	case 1:
		i := strings.IndexByte(host, '.')
		return i > 0 && host[i:] == pattern[1:]
	}
	return pattern == host
}

func why(e Explanation, r *Route) string {
	switch {
	case r == e.Route:
		return "taken: " + matchReason(r)
	case !hostMatches(r.Host, e.Host):
		return fmt.Sprintf("host %q is not %q", e.Host, r.Host)
	case r.pattern != nil && !r.hasPath(e.Path):
		return fmt.Sprintf("path %q does not match", e.Path)
	case r.Exact && !r.hasPath(e.Path):
		return fmt.Sprintf("path %q is not %q", e.Path, r.Path)
	case !r.hasPath(e.Path):
		return fmt.Sprintf("path %q is not below %q", e.Path, r.Path)
	case !r.matches(e.req):
		return r.mismatch(e.req)
	case hostRank(r.Host) > hostRank(e.Route.Host):
		return "its host is less specific"
	case r.kind() > e.Route.kind():
		return [...]string{"an exact path", "a regular expression"}[e.Route.kind()] + " takes precedence"
	case len(r.pathText()) < len(e.Route.pathText()):
		return "its path is shorter"
	}
	return "it has fewer conditions"
}

func matchReason(r *Route) string {
	text := "the most specific host, then "
	switch {
	case r.pattern != nil:
		text += "a path regular expression"
	case r.Exact:
		text += "the exact path"
	default:
		text += "the longest path"
	}
	if r.matchers.any() {
		text += ", and all its other conditions match"
	}
	return text
}

// String formats the explanation line by line: the request, the route, its replicas, and the routes
// considered.
func (e Explanation) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "request    %s%s\n", e.Host, e.Path)
	if e.Refused != "" {
		return b.String() + "route      none: 400, " + e.Refused + "\n"
	}
	if e.Route == nil {
		b.WriteString("route      none: 404\n")
	} else {
		be := e.Route.Backend
		fmt.Fprintf(&b, "route      %s → %s/%s, path %s\n", e.Route, be.App, be.Service, e.Forwarded)
		for _, step := range e.Steps {
			fmt.Fprintf(&b, "step       %s\n", step)
		}
		for _, ep := range be.Endpoints {
			fmt.Fprintf(&b, "replica    %s, release %d, %s\n", ep.Replica, ep.Release, ep.Addr)
		}
		if len(be.Endpoints) == 0 {
			fmt.Fprintf(&b, "replica    none ready: %s\n", cmp.Or(be.Idle, "the request is held"))
		}
	}
	for _, c := range e.Candidates {
		fmt.Fprintf(&b, "considered %s (%s): %s\n", c.Route, c.Service, c.Why)
	}
	return b.String()
}
