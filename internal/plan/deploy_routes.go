package plan

import (
	"fmt"
	"strings"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// checkRoutes rejects a deployment in which two services, in any app, would have the same route.
// Routing between them would be arbitrary.
func checkRoutes(snap *store.Snapshot, d *holdfast.Deployment) error {
	by := routesOfOthers(snap, d)
	for i := range d.Services {
		spec := &d.Services[i]
		own := store.ServiceKey(d.Name, spec.Name)
		for j := range spec.Routes {
			name := spec.Routes[j].Name()
			if other, taken := by[name]; taken && other != own {
				return holdfast.Errorf(holdfast.ErrConflict,
					"service %s: route %s is already used by service %s: give it another host or path, or remove that service", spec.Name, name, other)
			}
			by[name] = own
		}
	}
	return nil
}

// routesOfOthers maps route names to service keys, for the services that d does not replace.
func routesOfOthers(snap *store.Snapshot, d *holdfast.Deployment) map[string]string {
	named := make(map[string]bool, len(d.Services))
	for i := range d.Services {
		named[store.ServiceKey(d.Name, d.Services[i].Name)] = true
	}
	by := map[string]string{}
	for key, s := range snap.Services.All("") {
		if named[key] || s.Removing || s.App == d.Name && d.RemoveOrphans && d.Orphan(s.Name) {
			continue
		}
		if r, ok := snap.ReleaseOf(s); ok {
			for i := range r.Spec.Routes {
				by[r.Spec.Routes[i].Name()] = key
			}
		}
	}
	return by
}

// noteSharedHosts warns about other apps' routes on the deployment's hosts. A request goes to the
// more specific route and bypasses the other's authentication.
func (dp *deployer) noteSharedHosts() {
	hosts := map[string]bool{}
	for _, spec := range dp.d.Services {
		for _, r := range spec.Routes {
			hosts[RouteHost(r)] = r.Host != ""
		}
	}
	for key, s := range dp.snap.Services.All("") {
		rel, ok := dp.snap.ReleaseOf(s)
		if !ok || s.App == dp.d.Name || s.Removing {
			continue
		}
		for _, r := range rel.Spec.Routes {
			if hosts[RouteHost(r)] {
				dp.add(Action{
					App: dp.d.Name, Note: true, Text: fmt.Sprintf("route %s belongs to service %s", r.Name(), key),
					Reason: "the two apps share that host, and this app's authentication does not apply to the other's routes",
				})
			}
		}
	}
}

// RouteHost returns the host of a route in lower case and without a final dot; "" for any host.
func RouteHost(r holdfast.Route) string { return strings.ToLower(strings.TrimSuffix(r.Host, ".")) }
