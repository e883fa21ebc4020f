package compose

import (
	"cmp"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

var (
	traefikLabel = regexp.MustCompile(`(?i)^traefik\.http\.(routers|services|middlewares)\.([^.]+)\.(.+)$`)
	// traefikDiscovery matches the labels that only tell Traefik how to find containers.
	traefikDiscovery = regexp.MustCompile(`(?i)^traefik\.(docker|swarm)\.(network|lbswarm)$`)
	// traefikHTTPS matches the usual names of the public TLS entry point.
	traefikHTTPS = regexp.MustCompile(`^(https|(web[-_]?)?secured?)$`)
	// traefikHarmless matches the router options that cannot restrict access.
	traefikHarmless = regexp.MustCompile(`^(priority|rulesyntax|observability\..*|tls\.domains.*)$`)
	// traefikDefaults matches the flags and variables of Traefik itself that protect all routers of an entry point.
	traefikDefaults = regexp.MustCompile(`(?i)entrypoints[._][^=]+[._]http[._](middlewares|tls[._]options)`)
	// traefikOptIn matches the flag or variable with which Traefik ignores services that lack traefik.enable.
	traefikOptIn = regexp.MustCompile(`(?i)exposedbydefault=(false|0)`)
)

const traefikUnread = "is ignored: use the equivalent key of x-holdfast.route, or ports"

// traefikOptions are the labels of one router, service or middleware, by the rest of their name in lower case.
type traefikOptions map[string]label

// traefikLabels holds the Traefik labels of a Compose service.
type traefikLabels struct {
	routers, services, middlewares map[string]traefikOptions // by name
	enabled                        bool                      // by traefik.enable
	unread                         []label
	conflict                       []any // where a label is set again with another value
}

// readTraefik returns nothing for a service that turns Traefik off.
func readTraefik(s types.ServiceConfig) traefikLabels {
	all := map[string]map[string]traefikOptions{"routers": {}, "services": {}, "middlewares": {}}
	t := traefikLabels{routers: all["routers"], services: all["services"], middlewares: all["middlewares"]}
	for _, l := range labelsOf(s) {
		switch m, name := traefikLabel.FindStringSubmatch(l.name), strings.ToLower(l.name); {
		case name == "traefik.enable":
			if t.enabled = l.isTrue(); !t.enabled {
				return traefikLabels{}
			}
		case m != nil:
			named, option := all[strings.ToLower(m[1])], strings.ToLower(m[3])
			if was, ok := named[m[2]][option]; ok && was.value != l.value {
				t.conflict = l.where
			}
			named[m[2]] = cloneWith(named[m[2]], option, l)
		case strings.HasPrefix(name, "traefik.") && !traefikDiscovery.MatchString(name):
			t.unread = append(t.unread, l)
		}
	}
	return t
}

// traefikName returns a reference to a service or middleware without its provider, if that is the labels.
func traefikName(ref string) string {
	return strings.TrimSuffix(strings.TrimSuffix(ref, "@docker"), "@swarm")
}

// traefikRoute is a route and the label of its rule.
type traefikRoute struct {
	holdfast.Route
	where []any
	users string // of its basic authentication
}

// exposure warns of an open route, because Traefik's own configuration may have protected it.
func (r traefikRoute) exposure() string {
	if r.BasicAuth == nil && len(r.Allow) == 0 {
		return ", which is open to everyone"
	}
	return ""
}

// traefik derives routes from Traefik labels, if x-holdfast has no route. If anything that may restrict access cannot be
// translated, the service gets no routes at all, since another route could bypass the restriction.
func (e *entry) traefik() {
	t := readTraefik(e.c)
	if _, own := e.extensionValue("route"); own || e.job || e.spec.Static != nil {
		for _, router := range t.routers {
			e.remark(router.where(), "is ignored, with its middlewares: only x-holdfast.route routes requests here")
		}
		return
	}
	e.noteUnread(t)
	routes, where, err := e.traefikRoutes(t)
	if err == nil {
		where, err = e.uncovers(routes)
	}
	if err != nil {
		e.remark(where, "%v, so no route is created from the labels: write x-holdfast.route", err)
		return
	}
	for _, r := range routes {
		if r.BasicAuth != nil {
			r.BasicAuth.Users = *e.addFile(holdfast.GatewayFile+"traefik-"+e.name, []byte(r.users), true)
		}
		switch i := slices.IndexFunc(e.spec.Routes, func(other holdfast.Route) bool { return routeName(other) == routeName(r.Route) }); {
		case i < 0:
			e.spec.Routes = append(e.spec.Routes, r.Route)
			e.remark(r.where, "is read as x-holdfast.route %s%s", routeName(r.Route), r.exposure())
		case r.TLS != nil && e.spec.Routes[i].TLS == nil: // plain HTTP redirects to HTTPS
			e.spec.Routes[i] = r.Route
		case !reflect.DeepEqual(e.spec.Routes[i], r.Route):
			e.remark(r.where, "is ignored for %s, which another router serves", routeName(r.Route))
		}
	}
}

// noteUnread reports the labels outside routers that have no effect.
func (e *entry) noteUnread(t traefikLabels) {
	for _, l := range t.unread {
		if strings.EqualFold(l.name, "traefik.constraint-label") {
			e.remark(l.where, "is ignored: every gateway serves every route")
		} else {
			e.remark(l.where, traefikUnread)
		}
	}
	for _, service := range t.services {
		for option, l := range service {
			switch {
			case len(t.routers) == 0:
				e.remark(l.where, "creates no route without a router: write x-holdfast.route")
			case strings.HasPrefix(option, "loadbalancer.sticky"):
				e.remark(l.where, "is ignored: use x-holdfast: {sessions: sticky}")
			case option == "loadbalancer.server.port", option == "loadbalancer.server.scheme", option == "loadbalancer.passhostheader" && l.isTrue():
			default:
				e.remark(l.where, traefikUnread)
			}
		}
	}
}

// traefikRoutes returns the routes of all routers, or why there must be none and the label that causes it.
func (e *entry) traefikRoutes(t traefikLabels) (routes []traefikRoute, where []any, _ error) {
	if t.conflict != nil {
		return nil, t.conflict, errors.New("is set twice with different values")
	}
	for _, name := range sortedKeys(t.routers) {
		router := t.routers[name]
		if err := e.protectedElsewhere(t); err != nil {
			return nil, router.where(), err
		}
		if t.hasTLSTwin(router) {
			e.remark(router.where(), "is replaced by a redirect to HTTPS")
			continue
		}
		if where := e.restriction(t, router); where != nil {
			return nil, where, errors.New("may restrict access and is not supported")
		}
		own, err := e.routesOf(t, router)
		if err != nil && (router["middlewares"].value != "" || len(t.services) > 1) { // another port may be an auth proxy
			return nil, router.where(), err
		} else if err != nil {
			e.remark(router.where(), "creates no route: %v", err)
		}
		routes = append(routes, own...)
	}
	// Traefik ranks routers by priority and length, and its prefixes also match within a path segment. A request that it gives to
	// a protected router could take an open route here.
	for i, a := range routes {
		for _, b := range routes[:i] {
			overlap := a.Host == b.Host || a.Host == "" || b.Host == "" || strings.Contains(a.Host+b.Host, "*")
			if overlap && (a.users != b.users || !slices.Equal(a.Allow, b.Allow)) {
				return nil, a.where, errors.New("shares its host with a router that has other access restrictions")
			}
		}
	}
	return routes, nil, nil
}

// uncovers returns an error if one of routes would get the requests of another service's routers, which restrict access and create no routes.
func (e *entry) uncovers(routes []traefikRoute) (where []any, _ error) {
	for _, name := range sortedKeys(e.project.Services) {
		other := *e
		other.name, other.c, other.loading = name, e.project.Services[name], &loading{project: e.project, files: e.files}
		t := readTraefik(other.c)
		if _, own := other.extensionValue("route"); own || name == e.name || len(routes) == 0 {
			continue
		}
		if _, _, err := other.traefikRoutes(t); err == nil {
			continue
		}
		for _, r := range routes {
			for _, router := range t.routers {
				if rule := strings.ToLower(router["rule"].value); r.Host == "" || !strings.Contains(rule, "host") || strings.Contains(rule, "`"+strings.ToLower(r.Host)+"`") {
					return r.where, fmt.Errorf("could get the requests of service %s, whose routers are not supported", name)
				}
			}
		}
	}
	return nil, nil
}

// protectedElsewhere returns an error if another service of the file may restrict access to the one with the labels t.
func (e *entry) protectedElsewhere(t traefikLabels) error {
	for _, name := range sortedKeys(e.project.Services) {
		s := e.project.Services[name]
		settings := slices.Concat([]string(s.Command), s.Environment.ToMapping().Values())
		if !t.enabled && slices.ContainsFunc(settings, traefikOptIn.MatchString) {
			return fmt.Errorf("service %s exposes only services with traefik.enable=true", name)
		}
		if slices.ContainsFunc(slices.Concat(settings, sortedKeys(s.Environment)), traefikDefaults.MatchString) {
			return fmt.Errorf("service %s sets middlewares or TLS options for a whole entry point", name)
		}
		for _, router := range readTraefik(s).routers {
			if name != e.name && router["middlewares"].value != "" && t.services[traefikName(router["service"].value)] != nil {
				return fmt.Errorf("service %s has a router with middlewares for this service", name)
			}
		}
	}
	return nil
}

// where returns the location of a router: its rule, or else its first label.
func (o traefikOptions) where() []any {
	if rule, ok := o["rule"]; ok {
		return rule.where
	}
	return o[sortedKeys(o)[0]].where
}

func (o traefikOptions) entryPoints() []string {
	return commaList(strings.ToLower(o["entrypoints"].value))
}

func (o traefikOptions) hasTLS() bool {
	return o["tls"].isTrue() || slices.ContainsFunc(o.entryPoints(), traefikHTTPS.MatchString) ||
		slices.ContainsFunc(sortedKeys(o), func(option string) bool { return strings.HasPrefix(option, "tls.") })
}

// hasTLSTwin reports whether router serves plain HTTP for the rule of a router with TLS. It then needs no route, whatever its middlewares are.
func (t traefikLabels) hasTLSTwin(router traefikOptions) bool {
	for _, other := range t.routers {
		if !router.hasTLS() && len(router.entryPoints()) > 0 && other.hasTLS() && other["rule"].value == router["rule"].value {
			return true
		}
	}
	return false
}

// restriction returns the location of a router's option that is not translated and may restrict access, or nil. It notes harmless ones.
func (e *entry) restriction(t traefikLabels, router traefikOptions) []any {
	public := func(entry string) bool { return entry == "web" || entry == "http" || traefikHTTPS.MatchString(entry) }
	for _, option := range sortedKeys(router) {
		switch l := router[option]; {
		case option == "rule", option == "tls", option == "tls.certresolver", option == "middlewares":
		case option == "entrypoints" && slices.ContainsFunc(router.entryPoints(), public): // others may listen on a private address
		case option == "service" && t.services[traefikName(l.value)] != nil: // others, such as noop@internal, hide a path
		case traefikHarmless.MatchString(option):
			e.remark(l.where, traefikUnread)
		default:
			return l.where
		}
	}
	return nil
}

// routesOf returns the routes of one router.
func (e *entry) routesOf(t traefikLabels, router traefikOptions) (routes []traefikRoute, _ error) {
	service := t.services[traefikName(router["service"].value)]
	if service == nil && len(t.services) == 1 {
		service = t.services[sortedKeys(t.services)[0]]
	}
	port, err := strconv.ParseUint(cmp.Or(service["loadbalancer.server.port"].value, "0"), 10, 16)
	switch scheme := cmp.Or(service["loadbalancer.server.scheme"].value, "http"); {
	case err != nil:
		return nil, errors.New("loadbalancer.server.port is not a port")
	case e.spec.NetworkMode != "":
		return nil, errors.New("a route requires the service to have its own network")
	case router["rule"].value == "", strings.Contains(router["rule"].value, "``"):
		return nil, errors.New("the rule is missing or has an empty value")
	case scheme != "http":
		return nil, fmt.Errorf("the gateway speaks HTTP to replicas, not %s", strings.ToUpper(scheme))
	}
	matches := traefikRule(router["rule"].value)
	if matches == nil {
		return nil, errors.New("a rule can only combine Host, PathPrefix, Path, Method, Header and Query with && and ||")
	}
	for _, match := range matches {
		r := traefikRoute{Route: match, where: router.where()}
		r.Port = uint16(port)
		if router.hasTLS() {
			r.TLS = &holdfast.TLS{From: holdfast.CertAuto}
		}
		if err := e.applyMiddlewares(&r, commaList(router["middlewares"].value)); errors.Is(err, errOnlyRedirects) {
			e.remark(r.where, "creates no route: %v", errOnlyRedirects)
			return nil, nil
		} else if err != nil {
			return nil, err
		}
		quiet := *e
		quiet.loading = &loading{project: e.project, files: e.files}
		if quiet.checkRoute(r.where, &r.Route); len(quiet.problems) > 0 {
			return nil, errors.New(quiet.problems[0].Reason)
		}
		routes = append(routes, r)
	}
	return routes, nil
}

func (e *entry) extensionValue(key string) (any, bool) {
	x, _ := e.c.Extensions["x-holdfast"].(map[string]any)
	v, ok := x[key]
	return v, ok
}
