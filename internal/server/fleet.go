package server

import (
	"cmp"
	"context"
	"net"
	"net/url"
	"strconv"
	"time"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// AllocationPath holds the path parameters that name an allocation.
type AllocationPath struct {
	AppPath
	Allocation string `path:"allocation" maxLength:"255" doc:"ID of the allocation, chosen by the caller"`
}

type allocateInput struct {
	AllocationPath
	Body holdfast.AllocationRequest
}

func (s *Server) routeFleets() {
	const tag, at = "fleets", "/v1/apps/{app}/allocations/{allocation}"
	allocate := operation("PUT "+at, "allocate", tag, "Allocate a game server; repeating the request returns the same one")
	allocate.MaxBodyBytes = 128 << 10
	handle(s, allocate, s.allocate)
	handle(s, operation("DELETE "+at, "release-allocation", tag, "End an allocation, and stop its server"),
		func(ctx context.Context, in *AllocationPath) (api.Changes, error) {
			auditFrom(ctx).setObject(in.Allocation)
			return s.commit(ctx, false, func(snap *store.Snapshot, now time.Time) ([]plan.Action, error) {
				return plan.ReleaseAllocation(snap, in.App, in.Allocation, now)
			})
		})
}

// leaderTimeout is how long a request waits for the leader's decision, beyond the time that it waits for a server.
const leaderTimeout = 10 * time.Second

// allocate queues the request and waits until the leader has decided on it.
func (s *Server) allocate(ctx context.Context, in *allocateInput) (api.GameServer, error) {
	if err := validate.Allocation(in.Allocation, &in.Body); err != nil {
		return api.GameServer{}, err
	}
	_, err := s.commit(ctx, false, func(snap *store.Snapshot, now time.Time) ([]plan.Action, error) {
		return plan.Allocate(snap, in.App, in.Allocation, in.Body, now)
	})
	if err != nil {
		return api.GameServer{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, in.Body.Timeout()+leaderTimeout)
	defer cancel()
	for snap := s.cfg.State.Snapshot(); err == nil; snap, err = s.cfg.State.Wait(ctx, snap.Revision) {
		switch a, ok := snap.Allocations.Get(store.AllocationKey(in.App, in.Allocation)); {
		case !ok:
			return api.GameServer{}, holdfast.Errorf(holdfast.ErrConflict, "allocation %s got no server, or its fleet was removed", in.Allocation)
		case a.State == holdfast.AllocationActive:
			return viewGameServer(snap, a)
		case a.State != holdfast.AllocationPending:
			return api.GameServer{}, plan.AllocationError(a)
		}
	}
	return api.GameServer{}, holdfast.Errorf(holdfast.ErrUnavailable, "allocation %s is still pending: repeat the request with the same ID", in.Allocation)
}

// viewGameServer returns where the players of an active allocation connect.
func viewGameServer(snap *store.Snapshot, a *holdfast.Allocation) (api.GameServer, error) {
	v := api.GameServer{ID: a.ID, Service: a.Service, Slot: a.Slot, Replica: a.Replica}
	if holder, ok := snap.Allocations.Get(store.AllocationKey(a.App, a.Shares)); ok {
		v.Replica = holder.Replica
	}
	rel, ok := snap.Releases.Get(store.ReleaseKey(a.App, a.Service, a.Release))
	nodes := entryNodes(snap, v.Replica)
	if !ok || len(nodes) == 0 {
		return v, holdfast.Errorf(holdfast.ErrUnavailable, "no gateway serves the server of allocation %s", a.ID)
	}
	v.Address = snap.PublicAddress(nodes[0])
	for _, n := range nodes[1:min(3, len(nodes))] {
		v.Fallbacks = append(v.Fallbacks, snap.PublicAddress(n))
	}
	for _, p := range holdfast.PortsInSlot(rel.Spec.Ports, a.Slot) {
		if ip := net.ParseIP(p.HostIP); ip != nil && !ip.IsUnspecified() {
			v.Address, v.Fallbacks = p.HostIP, nil
		}
		v.Ports = append(v.Ports, api.GamePort{Name: p.Name, Port: p.Published, Protocol: p.Protocol})
	}
	if len(rel.Spec.Routes) > 0 {
		v.URL = webSocketURL(rel.Spec.Routes[0].OfSlot(a.Slot), nodes[0], snap.PublicAddress(nodes[0]))
	}
	return v, nil
}

// entryNodes returns the live nodes with a gateway. That of the replica is first, because it saves a hop.
func entryNodes(snap *store.Snapshot, replica string) (nodes []*holdfast.Node) {
	r, _ := snap.Replicas.Get(replica)
	for id, n := range snap.Nodes.All("") {
		if !n.Gateway || snap.NodeStatus(id).Dead() || snap.Removed(id) {
			continue
		}
		if nodes = append(nodes, n); r != nil && r.Node == id {
			nodes[0], nodes[len(nodes)-1] = n, nodes[0]
		}
	}
	return nodes
}

// webSocketURL returns the URL of route at the gateway of n, which has the given address.
func webSocketURL(route *holdfast.Route, n *holdfast.Node, address string) string {
	u, port, standard := url.URL{Scheme: "ws", Path: route.PathPrefix}, plan.PortOf(n.HTTP), uint16(80)
	if route.TLS != nil {
		u.Scheme, port, standard = "wss", plan.PortOf(n.HTTPS), 443
	}
	u.Host = net.JoinHostPort(cmp.Or(route.Host, address), strconv.Itoa(int(cmp.Or(port, standard))))
	if port == standard && route.Host != "" {
		u.Host = route.Host
	}
	return u.String()
}

// viewFleet fills in what v has because it is a fleet.
func viewFleet(snap *store.Snapshot, v *api.ServiceView, fleet *holdfast.Fleet) {
	v.Fleet = &api.FleetView{Fleet: *fleet}
	holders := map[string]*holdfast.Allocation{}
	for _, a := range snap.Allocations.All(v.App + "/") {
		switch {
		case a.Service != v.Name:
		case a.Holds():
			holders[a.Replica] = new(*a)
			holders[a.Replica].Request.Annotations = nil // they may hold the match's secrets
			v.Fleet.Allocated++
		case a.State == holdfast.AllocationPending:
			v.Fleet.Pending++
		}
	}
	for i := range v.Replicas {
		if r := &v.Replicas[i]; holders[r.ID] != nil {
			r.Allocation = holders[r.ID]
		} else if r.Reserved() {
			v.Fleet.Reserved++
		}
	}
	if f := v.Fleet; !v.Stopped && !v.Removing {
		v.Desired = f.Allocated + f.Reserved + f.Size.Spare(f.Allocated, f.Reserved, 0)
	}
}
