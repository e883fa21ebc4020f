package server

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (s *Server) routeIngress() {
	const tag = "cluster"
	handle(s, operation("GET /v1/ingress", "get-ingress", tag, "Get the floating IPs, health checks and trusted proxies"), s.ingress)
	handle(s, operation("POST /v1/ingress", "update-ingress", tag, "Configure health checks and trusted proxies"), s.updateIngress)
	handle(s, operation("POST /v1/ingress/ips", "put-floating-ip", tag, "Add a floating IP, or replace its settings"), s.putFloatingIP)
	handle(s, operation("DELETE /v1/ingress/ips/{address}", "remove-floating-ip", tag, "Remove a floating IP"), s.removeFloatingIP)
}

type (
	updateIngressInput struct{ Body api.IngressUpdate }
	putFloatingIPInput struct{ Body holdfast.FloatingIP }
	floatingIPPath     struct {
		Address string `path:"address" maxLength:"45" doc:"The floating IP"`
	}
)

func (s *Server) ingress(context.Context, *struct{}) (api.IngressView, error) {
	snap := s.cfg.State.Snapshot()
	v := api.IngressView{Ingress: *snap.Ingress(), Nodes: []api.IngressNode{}, Stale: s.stale() != nil}
	for id, n := range snap.Nodes.All("") {
		st := snap.NodeStatus(id)
		node := api.IngressNode{Name: n.Name, Address: n.Address, Dead: st.Dead(), Drained: st.Withdrawn()}
		if h, ok := snap.Health.Get(id); ok && !node.Dead {
			node.IngressStatus = h.Ingress
		}
		if !snap.Removed(id) {
			v.Nodes = append(v.Nodes, node)
		}
	}
	slices.SortFunc(v.Nodes, func(a, b api.IngressNode) int { return cmp.Compare(a.Name, b.Name) })
	return v, nil
}

func (s *Server) changeIngress(ctx context.Context, change func(*store.Snapshot) (*holdfast.Ingress, error)) (none, error) {
	return none{}, s.update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		next, err := change(snap)
		if err == nil {
			tx.Put(next)
		}
		return err
	})
}

func (s *Server) updateIngress(ctx context.Context, in *updateIngressInput) (none, error) {
	return s.changeIngress(ctx, func(snap *store.Snapshot) (*holdfast.Ingress, error) {
		next := *snap.Ingress()
		if port := in.Body.HealthPort; port != nil && *port != 0 && *port != next.HealthPort && slices.Contains(reservedPorts(snap, true), *port) {
			return nil, holdfast.Errorf(holdfast.ErrConflict, "--health-port %d: the nodes use that port already", *port)
		}
		if next.HealthPort = *cmp.Or(in.Body.HealthPort, &next.HealthPort); next.HealthPort == 0 {
			next.DrainDelay = 0
		}
		next.DrainDelay = *cmp.Or(in.Body.DrainDelay, &next.DrainDelay)
		next.TrustedProxies = *cmp.Or(in.Body.TrustedProxies, &next.TrustedProxies)
		return &next, plan.CheckIngress(snap, &next)
	})
}

func (s *Server) putFloatingIP(ctx context.Context, in *putFloatingIPInput) (none, error) {
	ip, snap := in.Body, s.cfg.State.Snapshot()
	next, err := plan.PutFloatingIP(snap, ip)
	if err != nil {
		return none{}, err
	}
	auditFrom(ctx).setObject(ip.Address.String())
	isNew := len(next.FloatingIPs) > len(snap.Ingress().FloatingIPs)
	if isNew && ip.Hook == "" && s.cfg.CheckUnused != nil { // a provider's router may answer for any address
		if err := s.cfg.CheckUnused(ctx, ip.Address); err != nil {
			return none{}, err
		}
	}
	return s.changeIngress(ctx, func(snap *store.Snapshot) (*holdfast.Ingress, error) { return plan.PutFloatingIP(snap, ip) })
}

func (s *Server) removeFloatingIP(ctx context.Context, in *floatingIPPath) (none, error) {
	addr, err := netip.ParseAddr(in.Address)
	if err != nil {
		return none{}, holdfast.Errorf(holdfast.ErrInvalid, "%q is not an IP address", in.Address)
	}
	auditFrom(ctx).setObject(addr.String())
	return s.changeIngress(ctx, func(snap *store.Snapshot) (*holdfast.Ingress, error) { return plan.RemoveFloatingIP(snap, addr) })
}

// drainNode returns when the drain has started. If clients must be turned away first, the control loop starts it, whether or not
// the caller still waits.
func (s *Server) drainNode(ctx context.Context, in *NodePath) (api.NodeView, error) {
	v, err := s.changeNode(ctx, in.Node, func(snap *store.Snapshot, tx *store.Tx, st *holdfast.NodeStatus) (string, error) {
		delay := snap.Ingress().WithdrawalTime()
		if delay == 0 || st.Drained || st.Dead() {
			st.Drained = true
			return "is drained", nil
		}
		st.DrainAt = cmp.Or(st.DrainAt, tx.Now().Add(delay))
		return fmt.Sprintf("turns new clients away for %v before it is drained", delay), nil
	})
	for snap := s.cfg.State.Snapshot(); err == nil && !v.Status.Drained; {
		switch v = viewNode(snap, &v.Node); {
		case !v.Status.Withdrawn():
			err = holdfast.Errorf(holdfast.ErrConflict, "the drain of node %s was canceled", v.Name)
		case !v.Status.Drained:
			snap, err = s.cfg.State.Wait(ctx, snap.Revision)
		}
	}
	return v, err
}
