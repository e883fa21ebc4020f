package compose

import (
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/holdfast/holdfast"
)

// Patterns for Traefik labels, which are matched in lower case.
var (
	traefikLabel = regexp.MustCompile(`^traefik\.http\.(routers|services|middlewares)\.([^.]+)\.(.+)$`)
	traefikOther = regexp.MustCompile(`^traefik\.(tcp|udp|frontend|port)\b`) // the last two are from Traefik 1
	// traefikHTTPS matches the usual names of the public TLS entry point.
	traefikHTTPS = regexp.MustCompile(`^(https|(web[-_]?)?secured?)$`)
	// traefikMatcher is one part of a rule: a name and values between backticks.
	traefikMatcher = regexp.MustCompile("^(Host|PathPrefix|Path|Method|Header|Headers|Query)\\( *(`[^`]*`(?: *, *`[^`]*`)*) *\\)$")
)

const traefikUnread = "is ignored: use the equivalent key of x-holdfast.route, or ports"

// traefikRouter holds the labels of one router.
type traefikRouter struct {
	rule        string // label of its rule
	tls         bool
	service     string
	middlewares []string
	restricted  string // an unsupported label that may restrict access
}

// traefikLabels holds a service's parsed Traefik labels.
type traefikLabels struct {
	routers map[string]traefikRouter
	ports   map[string]string // by Traefik service
	https   bool              // the replica speaks HTTPS
}

// traefik derives routes from Traefik labels, if x-holdfast has no route. An unsupported label
// produces a note instead of a route. If a middleware may restrict access, the service gets no
// routes at all, since another route could bypass it.
func (e *entry) traefik() {
	if _, own := e.extensionValue("route"); own || e.job || e.c.Labels["traefik.enable"] == "false" {
		return
	}
	t := e.traefikLabels()
	for _, name := range sortedKeys(t.routers) {
		r := t.routers[name]
		if r.restricted != "" && r.rule != "" {
			e.remark(at("labels", r.restricted), "may restrict access and is not supported, so no route is created from the labels: write x-holdfast.route")
			return
		}
		if others := slices.DeleteFunc(slices.Clone(r.middlewares), e.redirectsToHTTPS); len(others) > 0 && r.rule != "" {
			e.remark(at("labels", r.rule), "middlewares are not supported (%s), so no route is created from the labels: write x-holdfast.route", strings.Join(others, ", "))
			return
		}
	}
	for _, name := range sortedKeys(t.routers) {
		r := t.routers[name]
		where := at("labels", r.rule)
		switch {
		case r.rule == "":
		case e.spec.NetworkMode != "":
			e.remark(where, "creates no route: a route requires the service to have its own network")
		case t.https:
			e.remark(where, "creates no route: the gateway speaks HTTP to replicas, not HTTPS")
		case len(r.middlewares) == 0 || r.tls: // otherwise it only redirects to HTTPS, which a TLS route does anyway
			e.traefikRoutes(where, e.c.Labels[r.rule], t.port(r), r.tls)
		}
	}
}

func (e *entry) traefikLabels() traefikLabels {
	t := traefikLabels{routers: map[string]traefikRouter{}, ports: map[string]string{}}
	for _, label := range sortedKeys(e.c.Labels) {
		value := e.c.Labels[label]
		m := traefikLabel.FindStringSubmatch(strings.ToLower(label))
		if m == nil {
			if traefikOther.MatchString(label) {
				e.remark(at("labels", label), traefikUnread)
			}
			continue
		}
		r, name := t.routers[m[2]], m[2]
		switch m[1] + "." + m[3] {
		case "routers.rule":
			r.rule = label
		case "routers.tls":
			r.tls = r.tls || value == "true"
		case "routers.tls.certresolver":
			r.tls = true
		case "routers.entrypoints":
			entries := strings.Split(strings.ToLower(strings.ReplaceAll(value, " ", "")), ",")
			secure := slices.ContainsFunc(entries, traefikHTTPS.MatchString)
			r.tls = r.tls || secure
			if !secure && !slices.Contains(entries, "web") && !slices.Contains(entries, "http") {
				r.restricted = label // it may listen on a private address
			}
		case "routers.tls.options": // such as client certificates
			r.restricted = label
		case "routers.service":
			r.service = strings.ToLower(value)
		case "routers.middlewares":
			for m := range strings.SplitSeq(strings.ToLower(value), ",") {
				r.middlewares = append(r.middlewares, strings.TrimSuffix(strings.TrimSpace(m), "@docker"))
			}
		case "services.loadbalancer.server.port":
			t.ports[name] = value
		case "services.loadbalancer.server.scheme":
			t.https = value != "http"
		default:
			r.tls = r.tls || strings.HasPrefix(m[3], "tls.")
			if m[1] != "middlewares" { // middlewares are reported where they are used
				e.remark(at("labels", label), traefikUnread)
			}
		}
		if m[1] == "routers" {
			t.routers[name] = r
		}
	}
	return t
}

// redirectsToHTTPS reports whether a middleware, defined in any service's labels, is a redirect to
// HTTPS.
func (e *entry) redirectsToHTTPS(middleware string) bool {
	for _, s := range e.project.Services {
		for label, value := range s.Labels {
			if strings.EqualFold(label, "traefik.http.middlewares."+middleware+".redirectscheme.scheme") {
				return value == "https"
			}
		}
	}
	return false
}

// port returns the port of the router's named or only service, or 0 if the labels give none.
func (t traefikLabels) port(r traefikRouter) uint16 {
	text, ok := t.ports[r.service]
	if !ok && len(t.ports) == 1 {
		for _, text = range t.ports {
		}
	}
	port, _ := strconv.ParseUint(text, 10, 16)
	return uint16(port)
}

// traefikRoutes adds the routes for a rule: one for each host and path in each alternative.
func (e *entry) traefikRoutes(where []any, rule string, port uint16, tls bool) {
	var routes []holdfast.Route
	for alternative := range strings.SplitSeq(rule, "||") {
		own, ok := traefikAlternative(alternative)
		if !ok {
			e.remark(where, "creates no route: only Host, PathPrefix, Path, Method, Header and Query with values in backticks are supported, "+
				"combined with && and ||; write x-holdfast.route instead")
			return
		}
		routes = append(routes, own...)
	}
	for _, r := range routes {
		quiet := *e
		quiet.loading = &loading{project: e.project, files: e.files}
		r.Port, r.Auth = port, e.auth
		if tls {
			r.TLS = &holdfast.TLS{From: holdfast.CertAuto}
		}
		quiet.checkRoute(where, &r)
		if len(quiet.problems) > 0 {
			e.remark(where, "creates no route: %s", quiet.problems[0].Reason)
			continue
		}
		same := func(other holdfast.Route) bool { return routeName(other) == routeName(r) }
		if i := slices.IndexFunc(e.spec.Routes, same); i >= 0 {
			if r.TLS != nil { // the existing route is plain HTTP, which redirects to HTTPS
				e.spec.Routes[i] = r
			}
			continue
		}
		e.spec.Routes = append(e.spec.Routes, r)
		e.remark(where, "is read as x-holdfast.route %s", routeName(r))
	}
}

// traefikAlternative returns the routes for a list of matchers joined by &&.
func traefikAlternative(text string) ([]holdfast.Route, bool) {
	routes := []holdfast.Route{{}}
	seen := map[string]bool{}
	for part := range strings.SplitSeq(text, "&&") {
		m := traefikMatcher.FindStringSubmatch(strings.TrimSpace(part))
		if m == nil {
			return nil, false
		}
		kind := strings.TrimSuffix(m[1], "Prefix")
		values := strings.Split(m[2], ",")
		for i, v := range values {
			values[i] = strings.Trim(v, " `")
		}
		pair := kind == "Header" || kind == "Headers" || kind == "Query"
		if !pair && seen[kind] || pair && len(values) != 2 || slices.Contains(values, "") {
			return nil, false
		}
		seen[kind] = true
		var next []holdfast.Route
		for _, r := range routes {
			switch kind {
			case "Method":
				r.Methods = values
				next = append(next, r)
			case "Query":
				r.Query = withCondition(r.Query, values[0], values[1])
				next = append(next, r)
			case "Header", "Headers":
				r.Headers = withCondition(r.Headers, http.CanonicalHeaderKey(values[0]), values[1])
				next = append(next, r)
			case "Host":
				for _, r.Host = range values {
					next = append(next, r)
				}
			case "Path":
				for _, path := range values {
					r.PathPrefix, r.Exact = path, m[1] == "Path"
					if !r.Exact {
						r.PathPrefix = strings.TrimRight(path, "/")
					}
					next = append(next, r)
				}
			}
		}
		routes = next
	}
	return routes, true
}

// withCondition returns a copy of list with one more condition, sorted by name.
func withCondition(list []holdfast.RouteCondition, name, value string) []holdfast.RouteCondition {
	out := append(slices.Clone(list), holdfast.RouteCondition{Name: name, Value: value})
	slices.SortStableFunc(out, func(a, b holdfast.RouteCondition) int { return strings.Compare(a.Name, b.Name) })
	return out
}

func (e *entry) extensionValue(key string) (any, bool) {
	x, _ := e.c.Extensions["x-holdfast"].(map[string]any)
	v, ok := x[key]
	return v, ok
}
