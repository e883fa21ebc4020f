package route

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/gateway/filter"
	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// matchers are a route's match conditions other than host and path.
type matchers struct {
	methods        []string
	headers, query []condition
	cors           bool // match a CORS preflight as the request that it announces
}

// condition matches a header or query parameter. With neither a value nor a pattern, any value
// matches.
type condition struct {
	holdfast.RouteCondition
	pattern *regexp.Regexp
}

func (c condition) holds(values []string) bool {
	return slices.ContainsFunc(values, func(v string) bool {
		switch {
		case c.pattern != nil:
			return c.pattern.MatchString(v)
		case c.Value != "":
			return v == c.Value
		}
		return true
	})
}

// maxPattern is the maximum length of a regular expression.
const maxPattern = 1024

// compileWhole compiles a regular expression anchored at both ends.
func compileWhole(text string) (*regexp.Regexp, error) {
	if len(text) > maxPattern {
		return nil, fmt.Errorf("the regular expression has %d bytes: the limit is %d", len(text), maxPattern)
	}
	return regexp.Compile(`^(?:` + text + `)$`)
}

// newRoute creates a Route from spec, without its backend.
func newRoute(spec *holdfast.Route) (*Route, error) {
	r := &Route{
		Host: strings.ToLower(spec.Host), Path: pathOf(spec), Exact: spec.Exact, Strip: spec.Strip, Spec: spec, name: nameOf(spec),
	}
	var err error
	if spec.Regexp != "" {
		if r.pattern, err = compileWhole(spec.Regexp); err != nil {
			return nil, err
		}
	}
	r.matchers.methods, r.matchers.cors = spec.Methods, spec.CORS != nil
	if r.matchers.headers, err = conditions(spec.Headers); err != nil {
		return nil, err
	}
	if r.matchers.query, err = conditions(spec.Query); err != nil {
		return nil, err
	}
	r.NeedsRequest = r.matchers.any() || filter.Needed(spec)
	r.Std = filter.ChangesBodies(spec) || spec.Mirror != nil
	return r, nil
}

func conditions(list []holdfast.RouteCondition) ([]condition, error) {
	var out []condition
	for _, c := range list {
		one := condition{RouteCondition: c}
		if c.Regexp != "" {
			var err error
			if one.pattern, err = compileWhole(c.Regexp); err != nil {
				return nil, err
			}
		}
		out = append(out, one)
	}
	return out, nil
}

func pathOf(spec *holdfast.Route) string {
	switch {
	case spec.Regexp != "":
		return "/"
	case spec.Exact:
		return Path(spec.PathPrefix)
	}
	return "/" + strings.Trim(Path(spec.PathPrefix), "/")
}

// nameOf returns spec's name, with an exact path normalized.
func nameOf(spec *holdfast.Route) string {
	if !spec.Exact {
		return spec.Name()
	}
	normal := *spec
	normal.PathPrefix = Path(spec.PathPrefix)
	return normal.Name()
}

func (a *matchers) any() bool { return len(a.methods)+len(a.headers)+len(a.query) > 0 }

// matches reports whether req satisfies r's matchers. It does not check host and path. A nil req
// always matches.
func (r *Route) matches(req *message.Request) bool {
	return req == nil || !r.matchers.any() || r.mismatch(req) == ""
}

// mismatch returns the reason why req does not satisfy r's matchers, or "".
func (r *Route) mismatch(req *message.Request) string {
	a, method := &r.matchers, req.Method
	preflight := a.cors && filter.Preflight(req)
	if preflight {
		method = req.Header.Get("Access-Control-Request-Method")
	}
	if len(a.methods) > 0 && !matchesMethod(a.methods, method) {
		return fmt.Sprintf("method %s is not %s", method, strings.Join(a.methods, " or "))
	}
	for _, c := range a.headers {
		if !preflight && !c.holds(req.Header.Values(c.Name)) {
			return "the request has no header " + c.String()
		}
	}
	for _, c := range a.query {
		if !c.holds(req.QueryValues(c.Name)) {
			return "the query has no " + c.String()
		}
	}
	return ""
}

// before compares two routes of one host by match precedence.
func before(a, b *Route) int {
	return cmp.Or(
		cmp.Compare(a.kind(), b.kind()),
		-cmp.Compare(len(a.pathText()), len(b.pathText())),
		cmp.Compare(a.pathText(), b.pathText()),
		-cmp.Compare(min(len(a.matchers.methods), 1), min(len(b.matchers.methods), 1)),
		-cmp.Compare(len(a.matchers.headers), len(b.matchers.headers)),
		-cmp.Compare(len(a.matchers.query), len(b.matchers.query)),
		cmp.Compare(headRank(a.matchers.methods), headRank(b.matchers.methods)),
		cmp.Compare(a.name, b.name),
	)
}

func (r *Route) kind() int {
	switch {
	case r.Exact:
		return 0
	case r.pattern != nil:
		return 1
	}
	return 2
}

func (r *Route) pathText() string {
	if r.pattern != nil {
		return r.Spec.Regexp
	}
	return r.Path
}

// hasPath reports whether r matches path.
func (r *Route) hasPath(path string) bool {
	switch {
	case r.pattern != nil:
		return r.pattern.MatchString(path)
	case r.Exact:
		return r.Path == path
	}
	return hasPrefix(path, r.Path)
}

// matchesMethod reports whether a route's methods include method. GET includes HEAD: servers run the same handler for both, so
// HEAD must not bypass the authentication of a GET route.
func matchesMethod(methods []string, method string) bool {
	return slices.Contains(methods, method) || method == "HEAD" && slices.Contains(methods, "GET")
}

// headRank sorts a route that names HEAD but not GET before a GET route, which would otherwise take its requests.
func headRank(methods []string) int {
	if slices.Contains(methods, "HEAD") && !slices.Contains(methods, "GET") {
		return 0
	}
	return 1
}
