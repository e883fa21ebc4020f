package validate

import (
	"slices"
	"strings"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// CrossService checks the rules that involve several services of a deployment. partial means that
// the app has further services.
func CrossService(at At, services []holdfast.Spec, partial bool) {
	addresses(at, services)
	byName := map[string]*holdfast.Spec{}
	for i := range services {
		byName[services[i].Name] = &services[i]
	}
	for i := range services {
		s := &services[i]
		in := at.Key(section(s), s.Name)
		if name, ok := strings.CutPrefix(s.NetworkMode, "service:"); ok && byName[name] != nil && name != s.Name {
			sharedNetwork(in.Key("network_mode"), s, byName[name])
		}
		for _, dep := range s.DependsOn {
			if other := byName[dep.Service]; other != nil && other.Mode == holdfast.Job && s.Mode != holdfast.Job {
				in.Key("depends_on", dep.Service).bad("%s is a job, and a service cannot wait for a job: make it a service with restart: on-failure", dep.Service)
			}
		}
		if s.Scale != nil {
			scaleToZero(in.Key("x-holdfast", "scale"), s, partial || canWake(s, services))
		}
	}
}

// sharedNetwork checks s, which joins the network namespace of other.
func sharedNetwork(at At, s, other *holdfast.Spec) {
	switch {
	case strings.HasPrefix(other.NetworkMode, "service:"):
		at.cannot("%s has no network of its own: name the service that owns the network", other.Name)
	case other.Isolation == holdfast.IsolationVM:
		at.cannot("%s runs in a virtual machine, whose network cannot be shared: remove it, and connect to %[1]s by name", other.Name)
	case MultiReplica(s) && other.Replicas != s.Replicas:
		at.bad("%s has %d replicas and this has %d: each replica joins the one in the same slot", other.Name, other.Replicas, s.Replicas)
	}
}

// scaleToZero refuses a minimum of 0 where nothing could start the first replica.
func scaleToZero(at At, s *holdfast.Spec, woken bool) {
	var zeros []At
	if s.Scale.Min == 0 {
		zeros = append(zeros, at.Key("min"))
	}
	for i, one := range s.Scale.Schedules {
		if one.Min != nil && *one.Min == 0 {
			zeros = append(zeros, at.Key("schedule", i, "min"))
		}
	}
	for _, at := range zeros {
		switch {
		case slices.ContainsFunc(s.Ports, func(p holdfast.Port) bool { return p.Mode == "host" }):
			at.bad("connections to ports in mode host cannot start the first replica: publish them in mode ingress, or set it to 1")
		case !woken:
			at.bad("nothing would start the first replica: requests from inside the app do not trigger scaling. Give it a route or a published port, or set it to 1")
		}
	}
}

// canWake reports whether anything can scale s up from zero: traffic through a gateway, an external
// signal, or a schedule.
func canWake(s *holdfast.Spec, services []holdfast.Spec) bool {
	if len(s.Routes) > 0 || len(s.Ports) > 0 ||
		slices.ContainsFunc(s.Scale.Signals, func(s holdfast.Signal) bool { return s.Kind == holdfast.External }) ||
		slices.ContainsFunc(s.Scale.Schedules, func(s holdfast.ScaleSchedule) bool { return s.Min != nil && *s.Min > 0 }) {
		return true
	}
	for i := range services {
		for _, r := range services[i].Routes {
			for _, to := range r.Others() {
				if to.Service == s.Name && (r.Mirror == nil || r.Mirror.Service != s.Name) { // mirrored requests do not wait for a replica
					return true
				}
			}
		}
	}
	return false
}

// Copies rejects snapshot copies for a volume that a global service mounts. key is the volume's key
// in the Compose file.
func Copies(at At, key string, volumes map[string]holdfast.Volume, services []holdfast.Spec) {
	v := volumes[key]
	if v.Snapshots == nil || v.Snapshots.Copies == 0 {
		return
	}
	for i := range services {
		s := &services[i]
		if s.Mode == holdfast.Global && slices.ContainsFunc(s.Mounts, func(m holdfast.Mount) bool { return m.Type == "volume" && m.Source == key }) {
			at.Key("x-holdfast", "snapshots", "copies").bad("must be omitted: service %s is global, so each node has its own volume with this name", s.Name)
		}
	}
}

// StopFirst returns why an old replica of s must stop before its successor starts, or "".
// writesData says whether s has a writable data mount, which only the client can tell for bind
// mounts.
func StopFirst(s *holdfast.Spec, writesData bool) string {
	switch {
	case s.Kind == holdfast.Stateful && writesData:
		return "two replicas must not write the same data"
	case s.NetworkMode == "host":
		return "two replicas cannot listen on the same port of the node"
	case slices.ContainsFunc(s.Networks, func(a holdfast.Attachment) bool { return a.IPv4.IsValid() }):
		return "two replicas cannot have the same address"
	}
	return ""
}

// order refuses start-first where two replicas cannot run side by side.
func order(at At, s *holdfast.Spec) {
	why := StopFirst(s, slices.ContainsFunc(s.Mounts, func(m holdfast.Mount) bool { return m.Type == "volume" && m.Source != "" && !m.ReadOnly }))
	switch {
	case why == "":
	case s.Update.Order == "start-first": // a rollback's order defaults to it
		at.Key("update_config", "order").bad("start-first cannot be used: %s", why)
	case s.Rollback.Order == "start-first":
		at.Key("rollback_config", "order").bad("start-first cannot be used: %s", why)
	}
}

// staticService refuses a static site with settings that need a container.
func staticService(at At, s *holdfast.Spec) {
	if s.Static == nil || s.OneOff != nil {
		return
	}
	if s.Mode != holdfast.Global {
		at.Key("deploy", "mode").bad("a static site is served by every node: use global, or remove it")
	}
	if s.Kind == holdfast.Stateful || s.Sessions != nil || len(s.Mounts) > 0 {
		at.Key("x-holdfast", "static").bad("a static site is stateless: it has no sessions and no mounts")
	}
}
