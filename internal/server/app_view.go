package server

import (
	"cmp"
	"slices"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// viewApp reads one app out of a snapshot.
func viewApp(s *store.Snapshot, name string) (api.AppView, error) {
	app, ok := s.Apps.Get(name)
	if !ok {
		return api.AppView{}, notFound("app", name, keysOf(s.Apps))
	}
	v := api.AppView{App: *app, Revision: s.Revision, Services: []api.ServiceView{}}
	replicas := replicasOf(s, name)
	for _, svc := range s.Services.All(name + "/") {
		v.Services = append(v.Services, viewService(s, svc, replicas[svc.Name]))
	}
	return v, nil
}

func viewApps(s *store.Snapshot) []api.AppView {
	out := []api.AppView{}
	for name := range s.Apps.All("") {
		if v, err := viewApp(s, name); err == nil {
			out = append(out, v)
		}
	}
	return out
}

// viewOneService reads one service of an app.
func viewOneService(s *store.Snapshot, app, name string) (api.ServiceView, error) {
	v, err := viewApp(s, app)
	if err != nil {
		return api.ServiceView{}, err
	}
	names := make([]string, len(v.Services))
	for i, svc := range v.Services {
		if svc.Name == name {
			return svc, nil
		}
		names[i] = svc.Name
	}
	return api.ServiceView{}, notFound("service", name, names)
}

// attachProblems attaches to each service the problems that make it unreachable.
func attachProblems(services []api.ServiceView, problems []api.Problem) {
	for i := range services {
		s := &services[i]
		for _, p := range problems {
			mine := p.App == s.App && p.Service == s.Name
			if mine || p.App == "" && behindGateway(s) {
				s.Problems = append(s.Problems, p)
			}
		}
	}
}

func behindGateway(s *api.ServiceView) bool {
	return len(s.Routes) > 0 || slices.ContainsFunc(s.Ports, func(p holdfast.Port) bool { return p.Mode == "ingress" })
}

func viewService(s *store.Snapshot, svc *holdfast.Service, replicas []api.ReplicaView) api.ServiceView {
	v := api.ServiceView{Service: *svc, Replicas: replicas}
	if v.Replicas == nil {
		v.Replicas = []api.ReplicaView{}
	}
	if rel, ok := s.ReleaseOf(svc); ok {
		spec := &rel.Spec
		v.Kind, v.KindReason = spec.ReportedKind()
		v.Mode, v.Image = spec.Mode, spec.Image
		v.Ports, v.Routes, v.Triggers, v.Scaling, v.DependsOn = spec.Ports, spec.Routes, spec.Triggers, spec.Scale, spec.DependsOn
		v.ContainerName, v.Probed = spec.ContainerName, spec.Health.Readiness != nil || spec.Health.Liveness != nil || spec.Database != nil
		v.Desired = plan.DesiredReplicas(s, svc, spec)
		if db := s.DatabaseOf(svc.App, svc.Name); db != nil {
			v.Database = new(*db)
			v.Database.Password = ""
		}
		if v.Finished = finished(svc, spec, replicas); spec.Fleet != nil {
			viewFleet(s, &v, spec.Fleet)
		}
	}
	for i := range replicas {
		r := &v.Replicas[i]
		if r.Ports = holdfast.PortsInSlot(v.Ports, r.Slot); r.Release != svc.Release {
			if rel, ok := s.ReleaseOfReplica(&r.Replica); ok && rel.Spec.KeepsClients() { // it keeps its ports for them
				r.Ports = holdfast.PortsInSlot(rel.Spec.Ports, r.Slot)
			}
		}
		if r.Status.Ready && r.Desired == holdfast.Run {
			v.Ready++
			if r.Release == svc.Release {
				v.Updated++
			}
		}
	}
	v.Verdict = goal{}.verdict(&v)
	return v
}

// finished counts the replicas of the current release that exited successfully and will not be restarted.
func finished(svc *holdfast.Service, spec *holdfast.Spec, replicas []api.ReplicaView) int {
	n := 0
	for _, r := range replicas {
		if r.Release == svc.Release && r.Desired == holdfast.Run && r.Status.State == holdfast.Stopped && spec.Restart.Condition != "any" {
			n++
		}
	}
	return n
}

// replicasOf groups an app's replicas by service, each by slot and then by creation.
func replicasOf(s *store.Snapshot, app string) map[string][]api.ReplicaView {
	out := map[string][]api.ReplicaView{}
	for _, r := range s.Replicas.All("") {
		if r.App == app {
			out[r.Service] = append(out[r.Service], viewReplica(s, r))
		}
	}
	for _, list := range out {
		slices.SortStableFunc(list, compareReplicas)
	}
	return out
}

func compareReplicas(a, b api.ReplicaView) int {
	return cmp.Or(cmp.Compare(a.Slot, b.Slot), a.Created.Compare(b.Created), cmp.Compare(a.ID, b.ID))
}

func viewReplica(s *store.Snapshot, r *holdfast.Replica) api.ReplicaView {
	v := api.ReplicaView{Replica: *r, Status: holdfast.Status{ID: r.ID, Node: r.Node}}
	if st, ok := s.Statuses.Get(r.ID); ok {
		v.Status = *st
	}
	if _, there := s.Host(r.Node); !v.Status.State.Ended() && (!there || s.NodeStatus(r.Node).Dead()) {
		v.Status.Ready, v.Status.Reason = false, "node "+s.NodeName(r.Node)+" is dead"
		if r.Pinned && there && !s.Removed(r.Node) {
			v.Status.State = holdfast.Unknown
		} else {
			v.Status.State = holdfast.Failed
		}
	}
	if rel, ok := s.ReleaseOfReplica(r); ok && rel.Spec.Isolation == holdfast.IsolationVM {
		v.Isolation = holdfast.IsolationVM
		if n, ok := s.Nodes.Get(r.Node); ok {
			v.Accelerator = n.VM
		}
	}
	for _, d := range s.Drains.All(r.ID + "/") {
		v.InFlight += d.InFlight
	}
	if !v.Status.State.Ended() {
		v.Clients = s.Clients(r.ID)
	}
	if s.Nodes.Len() < 2 || holdfast.IsVirtual(r.Node) { // placement had no choice to explain
		v.Placed = ""
	}
	return v
}

// viewReplicas lists replicas. An empty app or service means all.
func viewReplicas(s *store.Snapshot, app, service string, ended bool) []api.ReplicaView {
	out := []api.ReplicaView{}
	for _, r := range s.Replicas.All("") {
		if app != "" && r.App != app || service != "" && r.Service != service {
			continue
		}
		if v := viewReplica(s, r); ended || !v.Status.State.Ended() {
			out = append(out, v)
		}
	}
	slices.SortStableFunc(out, func(a, b api.ReplicaView) int {
		return cmp.Or(cmp.Compare(a.App, b.App), cmp.Compare(a.Service, b.Service), compareReplicas(a, b))
	})
	return out
}

// viewReleases lists a service's releases, newest first.
func viewReleases(s *store.Snapshot, app, service string) ([]holdfast.Release, error) {
	if _, err := viewOneService(s, app, service); err != nil {
		return nil, err
	}
	out := recordsOf(s.Releases, app+"/"+service+"/")
	slices.Reverse(out)
	return out, nil
}

// viewRoutes lists all routes, by host, then path with the longest first.
func viewRoutes(s *store.Snapshot) []api.RouteView {
	out := []api.RouteView{}
	for _, app := range viewApps(s) {
		for _, svc := range app.Services {
			for _, r := range svc.Routes {
				out = append(out, api.RouteView{App: app.Name, Service: svc.Name, Route: r, Ready: svc.Ready})
			}
		}
	}
	slices.SortStableFunc(out, func(a, b api.RouteView) int {
		return cmp.Or(cmp.Compare(a.Route.Host, b.Route.Host), -cmp.Compare(len(a.Route.PathPrefix), len(b.Route.PathPrefix)))
	})
	return out
}

func keysOf[T any](t store.Table[T]) []string {
	var keys []string
	for k := range t.All("") {
		keys = append(keys, k)
	}
	return keys
}

// recordsOf returns copies of the records whose key starts with prefix. The result is never nil, so that it encodes as [].
func recordsOf[T any](t store.Table[T], prefix string) []T {
	out := []T{}
	for _, record := range t.All(prefix) {
		out = append(out, *record)
	}
	return out
}
