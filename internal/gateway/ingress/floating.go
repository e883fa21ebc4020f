package ingress

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// applyFloatingIPs enters the node into the election for each floating IP that it can hold, and runs the hooks of those that it holds.
func (m *Manager) applyFloatingIPs(ctx context.Context, snap *store.Snapshot, c condition) (statuses []holdfast.FloatingIPStatus) {
	ips := slices.DeleteFunc(slices.Clone(snap.Ingress().FloatingIPs), func(ip holdfast.FloatingIP) bool { return !mayHold(ip, &m.Node) })
	maps.DeleteFunc(m.hooks, func(addr netip.Addr, h *hook) bool {
		unused := !slices.ContainsFunc(ips, func(ip holdfast.FloatingIP) bool { return ip.Address == addr && ip.Hook == h.path })
		if unused {
			h.cancel()
		}
		return unused
	})
	host, err := hostAddresses()
	if err != nil { // the list changed while it was read; change nothing on partial knowledge
		return cmp.Or(m.status.Load(), &holdfast.IngressStatus{}).FloatingIPs
	}
	var instances []instance
	for _, ip := range ips {
		status := holdfast.FloatingIPStatus{Address: ip.Address}
		in, err := host.instance(ip, m.Node.Address)
		if err == nil && ip.Hook != "" {
			err = checkHook(ip.Hook)
		}
		if err == nil {
			assigned, t := host.has(ip.Address), c.tier
			if status.Holds = assigned; ip.Hook != "" {
				status.Holds, t, err = m.applyHook(ctx, snap, ip, assigned, t)
			}
			in.peers = peers(snap, ip, m.Node.Address)
			index, _ := slices.BinarySearchFunc(in.peers, m.Node.Address, netip.Addr.Compare)
			in.priority = priority(t, assigned, index, len(in.peers)+1)
			instances = append(instances, in)
		}
		if err = cmp.Or(err, m.checkSplit(snap, ip.Address, status.Holds)); err != nil {
			status.Error = err.Error()
		}
		statuses = append(statuses, status)
	}
	if err := m.Keepalived.apply(ctx, instances); err != nil && ctx.Err() == nil {
		for i := range statuses {
			statuses[i].Error = cmp.Or(statuses[i].Error, err.Error())
		}
		if len(statuses) == 0 {
			m.Log.Error("stop keepalived", "err", err)
		}
	}
	return statuses
}

// applyHook starts the hook of ip if it is due. It returns whether the address is routed to this node, the node's tier for it, and
// the hook's last error.
func (m *Manager) applyHook(ctx context.Context, snap *store.Snapshot, ip holdfast.FloatingIP, assigned bool, t tier) (routed bool, _ tier, _ error) {
	h, now := m.hooks[ip.Address], time.Now()
	marker := m.Keepalived.routedFile(ip.Address)
	_, unmarked := os.Stat(marker)
	if h == nil {
		h = &hook{hookSchedule: hookSchedule{routed: unmarked == nil}, path: ip.Hook, cancel: func() {}}
		m.hooks[ip.Address] = h
	}
	if !assigned {
		h.cancel()
	}
	if h.collect(now); h.due(now, assigned, m.HasLease(), snap.NodesRevision()) && h.result == nil {
		m.work.Go(h.prepare(ctx, ip.Address, m.Node.Name, m.Log))
	}
	if h.failures >= hookAttempts && !h.routed {
		t = tierDown
	}
	var err error
	if !h.routed {
		err = os.RemoveAll(marker)
	} else if unmarked != nil {
		err = os.WriteFile(marker, nil, 0o600)
	}
	return h.routed, t, cmp.Or(h.err, err)
}

// splitGrace is how long two nodes may report that they hold an address while it moves.
const splitGrace = 5 * time.Second

// checkSplit returns an error if this node and another have both held addr for splitGrace, although both reach the members.
func (m *Manager) checkSplit(snap *store.Snapshot, addr netip.Addr, holds bool) error {
	for id, h := range snap.Health.All("") {
		if st, _ := h.Ingress.FloatingIP(addr); !holds || !st.Holds || id == m.Node.ID || snap.NodeStatus(id).Dead() || !m.HasLease() {
			continue
		}
		if m.splitSince[addr] = cmp.Or(m.splitSince[addr], time.Now()); time.Since(m.splitSince[addr]) < splitGrace {
			return nil
		}
		return fmt.Errorf("%s holds %s too: allow VRRP (IP protocol 112) between the nodes in their firewalls", snap.NodeName(id), addr)
	}
	delete(m.splitSince, addr)
	return nil
}

func mayHold(ip holdfast.FloatingIP, n *holdfast.Node) bool {
	return len(ip.Nodes) == 0 || slices.Contains(ip.Nodes, n.Name)
}

// peers returns the sorted addresses of the other candidates for ip, whether or not they are alive.
func peers(snap *store.Snapshot, ip holdfast.FloatingIP, self netip.Addr) (addrs []netip.Addr) {
	for id, n := range snap.Nodes.All("") {
		addr := n.Address.WithZone("").Unmap() // a worker writes its own record, and a zone is arbitrary text
		if mayHold(ip, n) && !snap.Removed(id) && addr != self && addr.BitLen() == self.BitLen() && addr.IsGlobalUnicast() {
			addrs = append(addrs, addr)
		}
	}
	slices.SortFunc(addrs, netip.Addr.Compare)
	return slices.Compact(addrs)
}
