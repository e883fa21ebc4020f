package safety

import (
	"cmp"
	"slices"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// SinglePoints predicts the loss of each live node, and returns what app would not survive. Those of the whole app come first.
// Services that are down already are left out.
func SinglePoints(snap *store.Snapshot, app string) []api.SinglePoint {
	points := entryPoints(snap, app)
	add := func(node string, p api.SinglePoint) {
		i := slices.IndexFunc(points, func(q api.SinglePoint) bool { return q.Service == p.Service && q.Effect == p.Effect })
		if i < 0 {
			i, points = len(points), append(points, p)
		}
		points[i].Nodes = append(points[i].Nodes, node)
		slices.Sort(points[i].Nodes)
	}
	for id, n := range snap.Nodes.All("") {
		if snap.Removed(id) || snap.NodeStatus(id).Dead() {
			continue
		}
		impacts, losesQuorum := ofNode(snap, id, app+"/")
		if losesQuorum {
			add(n.Name, api.SinglePoint{Effect: "the cluster loses quorum, so nothing fails over", Remedy: "keep three members alive: holdfast node ls, holdfast node add"})
		}
		for _, i := range impacts {
			outage := i.Down.Outage && i.Down.Until != alreadyDown && !losesQuorum
			p := api.SinglePoint{Service: i.Service, Remedy: cmp.Or(i.Lost.Remedy, i.Down.Remedy, "see holdfast safety "+i.Service)}
			switch {
			case outage && i.Lost.DataLoss:
				p.Effect = "down " + i.Down.Until + ". If the node never returns, it loses " + i.Lost.Lost
			case outage:
				p.Effect = "down " + i.Down.Until
			case i.Lost.DataLoss:
				p.Effect = "loses " + i.Lost.Lost
			default:
				continue
			}
			if outage {
				p.Remedy = cmp.Or(outageRemedy(snap, app, i.Service), i.Down.Remedy, p.Remedy)
			}
			add(n.Name, p)
		}
	}
	slices.SortStableFunc(points, func(a, b api.SinglePoint) int { return cmp.Compare(a.Service, b.Service) })
	return points
}

// outageRemedy names the settings that let a service with local data outlive its node. It returns "" for other services.
func outageRemedy(snap *store.Snapshot, app, service string) string {
	svc, _ := snap.Services.Get(store.ServiceKey(app, service))
	rel, _ := snap.ReleaseOf(svc)
	f := &facts{spec: &rel.Spec}
	f.gatherData(snap, svc)
	switch {
	case rel.Spec.Database != nil && svc.DesiredReplicas(&rel.Spec) >= 3:
		return "wait until it has two standbys: holdfast db status"
	case rel.Spec.Database != nil:
		return addStandbys
	case len(f.volumes) > 0 && f.dataRemedy() == replicateData:
		return "for PostgreSQL or MySQL, set x-holdfast.database and three replicas; otherwise, " + replicateData
	}
	return ""
}

// entryPoints returns the single points of failure between app's clients and its services.
func entryPoints(snap *store.Snapshot, app string) (points []api.SinglePoint) {
	hasClients := false
	for _, svc := range snap.Services.All(app + "/") {
		rel, ok := snap.ReleaseOf(svc)
		if !ok || rel.Spec.Fleet != nil { // an allocation tells each client where to go
			continue
		}
		hasClients = hasClients || len(rel.Spec.Routes)+len(rel.Spec.Ports) > 0
		if rel.Spec.Mode != holdfast.Global && slices.ContainsFunc(rel.Spec.Ports, func(p holdfast.Port) bool { return p.Mode == "host" }) {
			points = append(points, api.SinglePoint{
				Service: svc.Name, Effect: "clients of a port with mode: host depend on the replica's node", Remedy: "remove mode: host, or set deploy.mode: global",
			})
		}
	}
	if hasClients {
		points = append(points, ingressPoints(snap)...)
	}
	return points
}

func ingressPoints(snap *store.Snapshot) (points []api.SinglePoint) {
	in := snap.Ingress()
	if len(in.FloatingIPs) == 0 && in.HealthPort == 0 {
		return []api.SinglePoint{{
			Effect: "clients that use a node's own address lose the app with that node",
			Remedy: "holdfast cluster ingress add-ip ADDRESS, or use a load balancer with holdfast cluster ingress set --health-port PORT",
		}}
	}
	reporting := func(matches func(holdfast.IngressStatus) bool) (nodes []string) {
		for id, h := range snap.Health.All("") {
			if matches(h.Ingress) && !snap.NodeStatus(id).Dead() {
				nodes = append(nodes, snap.NodeName(id))
			}
		}
		return nodes
	}
	add := func(nodes []string, effect string) {
		points = append(points, api.SinglePoint{Nodes: nodes, Effect: effect, Remedy: "fix the problems that holdfast cluster ingress lists"})
	}
	checked := reporting(func(s holdfast.IngressStatus) bool { return s.HealthPort == in.HealthPort && s.HealthError == "" })
	if in.HealthPort != 0 && len(checked) < 2 {
		add(checked, "fewer than two nodes serve health checks")
	}
	for _, ip := range in.FloatingIPs {
		able := reporting(func(s holdfast.IngressStatus) bool { st, ok := s.FloatingIP(ip.Address); return ok && st.Error == "" })
		failing := reporting(func(s holdfast.IngressStatus) bool {
			st, _ := s.FloatingIP(ip.Address)
			return st.Holds && st.Error != ""
		})
		if len(failing) > 0 {
			add(nil, "floating IP "+ip.Address.String()+" may not fail over")
		} else if len(able) < 2 {
			add(able, "no other node can take over floating IP "+ip.Address.String())
		}
	}
	return points
}
