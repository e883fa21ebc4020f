package compose

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// checkNames checks the names of the merged project's services and jobs.
func (l *loading) checkNames() {
	for name := range l.project.AllJobs() {
		_, on := l.project.Services[name]
		_, off := l.project.DisabledServices[name]
		if on || off {
			l.invalid(keyPath{"jobs", name}, "", "a service with this name already exists")
		}
	}
	if len(l.project.AllServices()) == 0 && len(l.project.AllJobs()) == 0 && len(l.problems) == 0 {
		l.problems = append(l.problems, Problem{
			File: l.files.docs[0].name, Kind: holdfast.ErrInvalid,
			Reason: "no services: write at least one under the top-level key services",
		})
	}
	lower := map[string]string{}
	for _, name := range sortedKeys(l.project.Services) {
		if other, ok := lower[strings.ToLower(name)]; ok {
			l.invalid(keyPath{"services", name}, "", "differs from service %s only by case, and DNS names are case-insensitive", other)
		}
		lower[strings.ToLower(name)] = name
		if len(name) > 63 {
			l.invalid(keyPath{"services", name}, "", "a service name must be a DNS label of at most 63 characters")
		}
	}
}

// checkReferences checks the references between entries, before they are converted.
func (l *loading) checkReferences(all []*entry) {
	by := map[string]*entry{}
	for _, e := range all {
		by[e.name] = e
	}
	for _, e := range all {
		for _, name := range sortedKeys(e.c.DependsOn) {
			e.checkDependency(name, e.c.DependsOn[name], by[name])
		}
		e.links()
	}
	for _, cycle := range cycles(all) {
		e := by[cycle[0]]
		e.bad(at("depends_on"), "dependency cycle: %s", strings.Join(append(cycle, cycle[0]), " → "))
	}
}

func (e *entry) checkDependency(name string, dep types.ServiceDependency, other *entry) {
	where := at("depends_on", name)
	if !e.sets(where...) {
		i := slices.IndexFunc(e.c.Links, func(text string) bool { return named(text, name) })
		if i < 0 {
			return // implied by a key that is checked separately
		}
		where = at("links", i)
	}
	if other == nil {
		_, service := e.project.DisabledServices[name]
		_, job := e.project.DisabledJobs[name]
		switch {
		case !dep.Required:
		case service || job:
			e.bad(where, "%s is in a profile that is not active: activate it with --profile, or add required: false", name)
		default:
			names := append(sortedKeys(e.project.AllServices()), sortedKeys(e.project.AllJobs())...)
			e.bad(where, "no service %q%s", name, didYouMean(name, names))
		}
		return
	}
	switch {
	case dep.Condition == types.ServiceConditionCompletedSuccessfully:
		other.oneShot = true
	case dep.Condition == types.ServiceConditionHealthy && !other.hasHealth():
		e.remark(append(where, "condition"), "%s has no healthcheck in the file: the image's health check is used, or else it is healthy as soon as it is running", name)
	}
}

func (e *entry) hasHealth() bool {
	if h := e.c.HealthCheck; h != nil && !h.Disable {
		return true
	}
	_, ok := lookup(e.c.Extensions["x-holdfast"], keyPath{"health", "readiness"})
	return ok
}

// links records the aliases that the entry's links give to other services.
func (e *entry) links() {
	for i, text := range e.c.Links {
		name, alias, _ := strings.Cut(text, ":")
		if _, ok := e.project.Services[name]; !ok {
			continue // checkDependency reports it
		}
		if alias == "" || alias == name {
			continue
		}
		if !validate.Hostname(alias) {
			e.badItem(at("links", i), text, "%q is not a host name", alias)
		}
		e.linked = append(e.linked, link{name, alias})
		e.note(e.at.at("links", i), text, "%s gets the alias %s for all services on its networks, not only for this one", name, alias)
	}
}

// link is an alias for a service.
type link struct{ service, alias string }

// cycles returns each depends_on cycle once.
func cycles(all []*entry) [][]string {
	deps := map[string][]string{}
	for _, e := range all {
		deps[e.name] = sortedKeys(e.c.DependsOn)
	}
	var out [][]string
	state := map[string]int{}
	var trail []string
	var visit func(name string)
	visit = func(name string) {
		state[name] = 1
		trail = append(trail, name)
		for _, dep := range deps[name] {
			switch state[dep] {
			case 0:
				visit(dep)
			case 1:
				out = append(out, slices.Clone(trail[slices.Index(trail, dep):]))
			}
		}
		trail = trail[:len(trail)-1]
		state[name] = 2
	}
	for _, e := range all {
		if state[e.name] == 0 {
			visit(e.name)
		}
	}
	return out
}

// checkConverted checks the Specs against each other.
func (l *loading) checkConverted(all []*entry) {
	names := map[string]*entry{}
	for _, e := range all {
		names[e.name] = e
	}
	for _, e := range all {
		for _, ln := range e.linked {
			if other := names[ln.service]; other != nil {
				other.addAlias(ln.alias)
			}
		}
		e.checkScale()
		e.checkUnguardedPorts()
	}
	l.checkPorts(all)
	l.checkRoutes(all)
}

// checkScale checks settings that conflict with having several replicas.
func (e *entry) checkScale() {
	key := at("deploy", "replicas")
	if e.sets("scale") {
		key = at("scale")
	} else if e.spec.Mode == holdfast.Global {
		key = at("deploy", "mode")
	}
	e.cannotShare()
	if e.several() && e.spec.NetworkMode == "host" && e.spec.Mode != holdfast.Global {
		e.remark(key, "each replica needs its own node: with network_mode host their ports would conflict")
	}
}

// checkPorts refuses two services on one published port.
func (l *loading) checkPorts(all []*entry) {
	type taken struct {
		e    *entry
		port holdfast.Port
	}
	by := map[string][]taken{}
	for _, e := range all {
		for i, p := range e.spec.Ports {
			if p.Published == 0 {
				continue
			}
			key := fmt.Sprint(p.Published, "/", p.Protocol)
			for _, t := range by[key] {
				if overlap(t.port.HostIP, p.HostIP) {
					e.badItem(at("ports", i), fmt.Sprint(p.Published), "port %s is already published by %s", key, t.e.at)
				}
			}
			by[key] = append(by[key], taken{e, p})
		}
	}
}

func overlap(a, b string) bool {
	covers := func(ip, other string) bool {
		return ip == "" || addr(ip) == netip.IPv4Unspecified() && !addr(other).Is6()
	}
	return covers(a, b) || covers(b, a) || a == b
}

// checkRoutes refuses two services on one route.
func (l *loading) checkRoutes(all []*entry) {
	by := map[string]*entry{}
	where := at("x-holdfast", "route")
	for _, e := range all {
		for _, r := range e.spec.Routes {
			if other, ok := by[routeName(r)]; ok && other != e {
				pos := l.files.find(other.at.at(where...), "")
				e.bad(where, "%s is already routed to %s (%s:%d)", routeName(r), other.at, pos.file, pos.line)
			}
			by[routeName(r)] = e
		}
	}
}
