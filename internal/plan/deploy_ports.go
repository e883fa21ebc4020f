package plan

import (
	"cmp"
	"iter"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// The default range for published ports that the Compose file leaves unspecified.
const firstOpenPort, lastOpenPort = 30000, 32767

// portTable maps published ports to their services.
type portTable map[portKey][]publisher

type portKey struct {
	number   uint16
	protocol string
}

type publisher struct {
	app, service string
	port         holdfast.Port
}

// publishedPorts returns the ports that d requests, and those of all services that d does not
// replace.
func publishedPorts(snap *store.Snapshot, d *holdfast.Deployment) portTable {
	table := make(portTable)
	named := make(map[string]bool, len(d.Services))
	for _, spec := range d.Services {
		named[store.ServiceKey(d.Name, spec.Name)] = true
	}
	for key, s := range snap.Services.All("") {
		if named[key] && !d.NoRecreate || s.App == d.Name && d.RemoveOrphans && d.Orphan(s.Name) {
			continue
		}
		if r, ok := snap.ReleaseOf(s); ok {
			for _, p := range r.Spec.Ports {
				table.add(publisher{s.App, s.Name, p})
			}
		}
	}
	for _, spec := range d.Services {
		for _, p := range spec.Ports {
			if p.Published != 0 || p.PerReplica {
				table.add(publisher{d.Name, spec.Name, p})
			}
		}
	}
	return table
}

func (t portTable) add(p publisher) {
	for key := range keysOf(p.port) {
		t[key] = append(t[key], p)
	}
}

// keysOf yields the ports that p occupies.
func keysOf(p holdfast.Port) iter.Seq[portKey] {
	return func(yield func(portKey) bool) {
		first, last := p.Span()
		for n := int(first); n <= int(last) && yield(portKey{uint16(n), p.Protocol}); n++ {
		}
	}
}

// resolve returns spec's ports with the unspecified ones allocated, preferring those of the current
// release. It returns ErrConflict if another service publishes one of them.
func (t portTable) resolve(app string, spec *holdfast.Spec, current *holdfast.Release) ([]holdfast.Port, error) {
	out := make([]holdfast.Port, len(spec.Ports))
	for i, p := range spec.Ports {
		if p.PerReplica {
			p.Published = p.First
		}
		if p.Published == 0 {
			var err error
			if p.Published, err = t.choose(p, current); err != nil {
				return nil, err
			}
			t.add(publisher{app, spec.Name, p})
		}
		if err := t.checkFree(publisher{app, spec.Name, p}); err != nil {
			return nil, err
		}
		out[i] = p
	}
	if len(out) == 0 {
		return nil, nil
	}
	return out, nil
}

func (t portTable) checkFree(p publisher) error {
	for key := range keysOf(p.port) {
		for _, other := range t[key] {
			if other.app == p.app && other.service == p.service || !clash(other.port, p.port) {
				continue
			}
			hint := ""
			if other.port.PerReplica || p.port.PerReplica {
				hint = ": a service reserves its whole range, one port for each replica"
			}
			return holdfast.Errorf(holdfast.ErrConflict, "port %d/%s is already published by service %s of app %s%s", key.number, key.protocol, other.service, other.app, hint)
		}
	}
	return nil
}

// clash reports whether two services cannot both publish their port. Conflicts between single
// host-mode ports are left to placement.
func clash(a, b holdfast.Port) bool {
	if a.HostIP != "" && b.HostIP != "" && a.HostIP != b.HostIP {
		return false
	}
	return a.Mode != "host" || b.Mode != "host" || a.PerReplica || b.PerReplica
}

func (t portTable) choose(p holdfast.Port, current *holdfast.Release) (uint16, error) {
	first, last := cmp.Or(p.First, firstOpenPort), cmp.Or(p.Last, lastOpenPort)
	open := func(n uint16) bool { return n >= first && n <= last && len(t[portKey{n, p.Protocol}]) == 0 }
	if current != nil {
		for _, was := range current.Spec.Ports {
			if was.Target == p.Target && was.Protocol == p.Protocol && open(was.Published) {
				return was.Published, nil
			}
		}
	}
	for n := int(first); n <= int(last); n++ {
		if open(uint16(n)) {
			return uint16(n), nil
		}
	}
	return 0, holdfast.Errorf(holdfast.ErrUnavailable, "publish %d/%s: all ports from %d to %d are in use", p.Target, p.Protocol, first, last)
}

// checkAllocatedPorts refuses a port range that gives the port of an allocated server to another slot, which could then not be used.
func checkAllocatedPorts(snap *store.Snapshot, app string, spec *holdfast.Spec) error {
	for _, a := range snap.Allocations.All(app + "/") {
		rel, ok := snap.Releases.Get(store.ReleaseKey(app, a.Service, a.Release))
		if !ok || !a.Holds() || a.Service != spec.Name {
			continue
		}
		for _, held := range holdfast.PortsInSlot(rel.Spec.Ports, a.Slot) {
			for _, p := range spec.Ports {
				if p.PerReplica && p.Protocol == held.Protocol && p.First <= held.Published && held.Published <= p.Last && !spec.Publishes(a.Slot, held) {
					return holdfast.Errorf(holdfast.ErrConflict, "allocation %s uses port %d, which the range %d-%d gives to another server: "+
						"keep the first port of the range, or choose one that does not overlap", a.ID, held.Published, p.First, p.Last)
				}
			}
		}
	}
	return nil
}
