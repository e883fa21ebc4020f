package agent

import (
	"context"
	"errors"
	"net/netip"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/network/ipam"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// If two nodes choose the same address concurrently, the one with the lower ID keeps it.
func TestNodeAddressesAreUnique(t *testing.T) {
	ctx := t.Context()
	state, err := store.Open(ctx, mem.New())
	if err != nil {
		t.Fatal(err)
	}
	same := ipam.Nodes.Addr().Next()
	put(t, state, &holdfast.Node{ID: "a", Link: holdfast.Link{Addr: same}}, &holdfast.Node{ID: "b", Link: holdfast.Link{Addr: same}}, &holdfast.Node{ID: "c"})
	for _, id := range []string{"c", "b", "a"} {
		a := &Agent{node: holdfast.Node{ID: id}, store: state}
		for range 2 { // the second time there is nothing to do
			if err := a.ensureLink(ctx, state.Snapshot()); err != nil {
				t.Fatal(err)
			}
		}
	}
	seen := map[netip.Addr]string{}
	for id, n := range state.Snapshot().Nodes.All("") {
		if other := seen[n.Link.Addr]; other != "" || !ipam.Nodes.Contains(n.Link.Addr) {
			t.Errorf("node %s has %s, as %q has", id, n.Link.Addr, other)
		}
		seen[n.Link.Addr] = id
	}
	if seen[same] != "a" {
		t.Errorf("%s is now %q's", same, seen[same])
	}
}

func put(t *testing.T, state *store.Store, nouns ...any) {
	t.Helper()
	err := state.Update(context.Background(), func(_ *store.Snapshot, tx *store.Tx) error {
		for _, noun := range nouns {
			tx.Put(noun)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// Replicas on dead nodes are removed from DNS, near ones come first, and those on suspect nodes are
// a last resort.
func TestPeersOfDeadAndDistantNodes(t *testing.T) {
	subnet := netip.MustParsePrefix("10.208.0.0/20")
	nouns := []any{
		&holdfast.App{Name: "app", Networks: map[string]holdfast.Network{"default": {Name: "app_default", Subnet: subnet}}},
		&holdfast.Release{App: "app", Service: "web", Number: 1},
		&holdfast.NodeStatus{Node: "silent", Liveness: holdfast.Suspect},
		&holdfast.NodeStatus{Node: "dead", Liveness: holdfast.Dead},
		&holdfast.NodeStatus{Node: "next", Labels: map[string]string{"zone": "a"}},
	}
	addr := subnet.Addr()
	for _, node := range []string{"self", "next", "far", "silent", "dead"} {
		addr = addr.Next()
		nouns = append(nouns,
			&holdfast.Node{ID: node, Labels: map[string]string{"zone": map[string]string{"self": "a"}[node]}},
			&holdfast.Replica{ID: node, App: "app", Service: "web", Release: 1, Node: node, Desired: holdfast.Run, Addresses: map[string]netip.Addr{"default": addr}},
			&holdfast.Status{ID: node, Node: node, State: holdfast.Running, Ready: true})
	}
	got := map[string]network.Peer{}
	for _, p := range NetworkTable(store.NewSnapshot(1, nouns...), "self").Endpoints {
		got[p.Replica] = p
	}
	for node, want := range map[string]struct {
		distance network.Distance
		ready    bool
	}{
		"self": {network.SameNode, true}, "next": {network.SameZone, true}, "far": {network.Elsewhere, true},
		"silent": {network.Suspect, true}, "dead": {network.Elsewhere, false},
	} {
		if p := got[node]; p.Distance != want.distance || p.Ready != want.ready || p.Leaving == want.ready {
			t.Errorf("replica on %s: %+v, want %+v", node, p, want)
		}
	}
}

// Other nodes are added once this one has an address in the cluster network. Removed nodes are not.
func TestPeersAreAddedOnceNodeHasAddress(t *testing.T) {
	at := func(id, machine, link string) *holdfast.Node {
		n := &holdfast.Node{ID: id, Address: netip.MustParseAddr(machine)}
		if link != "" {
			n.Link.Addr = netip.MustParseAddr(link)
		}
		return n
	}
	other, removed := at("b", "192.0.2.2", "10.207.0.2"), at("c", "192.0.2.3", "10.207.0.3")
	admission := &holdfast.Principal{Identity: "node/c", Removed: time.Now()}
	for name, tc := range map[string]struct {
		self *holdfast.Node
		want int
	}{"none yet": {at("a", "192.0.2.1", ""), 0}, "its own": {at("a", "192.0.2.1", "10.207.0.1"), 1}} {
		table := NetworkTable(store.NewSnapshot(1, tc.self, other, removed, admission), "a")
		if len(table.Others) != tc.want || tc.want > 0 && table.This.ID != "a" {
			t.Errorf("%s: %d others, this is %+v", name, len(table.Others), table.This)
		}
	}
}

// A node may restart under a new name, but not under another node's.
func TestDuplicateNodeNameIsRejected(t *testing.T) {
	state, err := store.Open(t.Context(), mem.New())
	if err != nil {
		t.Fatal(err)
	}
	put(t, state, &holdfast.Node{ID: "a", Name: "one"}, &holdfast.Node{ID: "b", Name: "two"}, &holdfast.Node{ID: "twin", Name: "one"},
		&holdfast.Node{ID: "c", Name: "three"}, &holdfast.Principal{Identity: "node/c", Removed: time.Now()})
	for _, tt := range []struct {
		id, name string
		ok       bool
	}{{"b", "two", true}, {"b", "one", false}, {"new", "two", false}, {"b", "three", true}, {"b", "four", true}, {"twin", "one", true}} {
		a := &Agent{node: holdfast.Node{ID: tt.id, Name: tt.name}, store: state, network: &netRecorder{}, now: time.Now, wall: time.Now}
		a.vm = func() holdfast.Accelerator { return "" }
		if err := a.registerNode(t.Context()); (err == nil) != tt.ok || err != nil && !errors.Is(err, holdfast.ErrConflict) {
			t.Errorf("%s as %s: %v", tt.id, tt.name, err)
		}
	}
}
