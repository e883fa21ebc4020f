package agent

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/network/ipam"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// ensureLink gives this node a unique address in the cluster network. If two joining nodes choose
// the same one, the node with the higher ID takes another.
func (a *Agent) ensureLink(ctx context.Context, snap *store.Snapshot) error {
	if node, ok := snap.Nodes.Get(a.node.ID); !ok || hasOwnAddress(snap, node) {
		return nil
	}
	err := a.store.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		node, ok := snap.Nodes.Get(a.node.ID)
		if !ok || hasOwnAddress(snap, node) {
			return nil
		}
		changed := *node
		taken := map[netip.Addr]bool{}
		for id, other := range snap.Nodes.All("") {
			taken[other.Link.Addr] = id != node.ID
		}
		var err error
		if changed.Link.Addr, err = ipam.AllocateNode(node.ID, func(addr netip.Addr) bool { return taken[addr] }); err != nil {
			return err
		}
		tx.Put(&changed)
		return nil
	})
	if err != nil {
		return fmt.Errorf("allocate an address in the cluster network: %w", err)
	}
	return nil
}

func hasOwnAddress(snap *store.Snapshot, node *holdfast.Node) bool {
	if !node.Link.Addr.IsValid() {
		return false
	}
	for id, other := range snap.Nodes.All("") {
		if id < node.ID && other.Link.Addr == node.Link.Addr {
			return false
		}
	}
	return true
}

// addNodes adds the cluster's nodes that have addresses and were not removed.
func (b *tableBuilder) addNodes() {
	for id, n := range b.snap.Nodes.All("") {
		node := network.Node{ID: id, Address: n.Address, Link: n.Link}
		switch {
		case !n.Address.IsValid() || !n.Link.Addr.IsValid() || b.snap.Removed(id):
		case id == b.node:
			b.table.This = node
		default:
			b.table.Others = append(b.table.Others, node)
			if b.snap.NodeStatus(id).Dead() {
				b.table.Dead = append(b.table.Dead, id)
			}
		}
	}
	if b.table.This.ID == "" { // this node has no address in the cluster network yet
		b.table.Others = nil
	}
}

// distance ranks replicas on this node first, then those in its zone, and those on suspect nodes
// last.
func (b *tableBuilder) distance(node string, nodeStatus *holdfast.NodeStatus) network.Distance {
	zone := b.zone(node)
	switch {
	case node == b.node:
		return network.SameNode
	case nodeStatus.Liveness == holdfast.Suspect:
		return network.Suspect
	case zone != "" && zone == b.zone(b.node):
		return network.SameZone
	}
	return network.Elsewhere
}

func (b *tableBuilder) zone(node string) string {
	n, ok := b.snap.Nodes.Get(node)
	if !ok {
		return ""
	}
	return b.snap.NodeStatus(node).Label(n, "zone")
}
