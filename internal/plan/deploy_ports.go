package plan

import (
	"cmp"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/store"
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
			if p.Published != 0 {
				table.add(publisher{d.Name, spec.Name, p})
			}
		}
	}
	return table
}

func (t portTable) add(p publisher) {
	key := portKey{p.port.Published, p.port.Protocol}
	t[key] = append(t[key], p)
}

// resolve returns spec's ports with the unspecified ones allocated, preferring those of the current
// release. It returns ErrConflict if another service publishes one of them.
func (t portTable) resolve(app string, spec *holdfast.Spec, current *holdfast.Release) ([]holdfast.Port, error) {
	out := make([]holdfast.Port, len(spec.Ports))
	for i, p := range spec.Ports {
		if p.Published == 0 {
			var err error
			if p.Published, err = t.choose(p, current); err != nil {
				return nil, err
			}
			t.add(publisher{app, spec.Name, p})
		}
		for _, other := range t[portKey{p.Published, p.Protocol}] {
			if (other.app != app || other.service != spec.Name) && clash(other.port, p) {
				return nil, holdfast.Errorf(holdfast.ErrConflict, "port %d/%s is already published by service %s of app %s",
					p.Published, p.Protocol, other.service, other.app)
			}
		}
		out[i] = p
	}
	if len(out) == 0 {
		return nil, nil
	}
	return out, nil
}

// clash reports whether two services cannot both publish their port. Conflicts between host-mode
// ports are left to placement.
func clash(a, b holdfast.Port) bool {
	if a.HostIP != "" && b.HostIP != "" && a.HostIP != b.HostIP {
		return false
	}
	return a.Mode != "host" || b.Mode != "host"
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
