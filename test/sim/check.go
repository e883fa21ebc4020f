package sim

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// check checks the transition from before to after: one plan, and possibly a concurrent write.
func check(before, after *store.Snapshot) error {
	if err := checkAddresses(after); err != nil {
		return err
	}
	if err := cmp.Or(checkNew(before, after), checkFleet(before, after)); err != nil {
		return err
	}
	for key, svc := range after.Services.All("") {
		rel, ok := after.ReleaseOf(svc)
		if !ok {
			return fmt.Errorf("service %s has no release %d", key, svc.Release)
		}
		if _, ok := after.Releases.Get(store.ReleaseKey(svc.App, svc.Name, svc.Stable)); svc.Stable != 0 && !ok {
			return fmt.Errorf("service %s has lost its stable release %d", key, svc.Stable)
		}
		if rel.Spec.Mode == holdfast.Job || rel.Spec.Fleet != nil || svc.Removing {
			continue
		}
		if err := checkCounts(before, after, svc, rel); err != nil {
			return fmt.Errorf("service %s: %w", key, err)
		}
	}
	return nil
}

// checkOwners checks that each slot of a stateful service has at most one process across all nodes,
// regardless of the store, and that it runs where its data is.
func (s *Sim) checkOwners() error {
	var owners []*task
	for _, n := range s.nodes {
		for _, t := range n.tasks {
			if !t.stateful || !t.runs() {
				continue
			}
			if t.Service == "ledger" && n != s.nodes[len(s.nodes)-1] {
				return fmt.Errorf("%s runs on %s, which does not have %s", t.ID, n.id, ledgerPath)
			}
			if i := slices.IndexFunc(owners, func(o *task) bool { return o.Service == t.Service && o.Slot == t.Slot }); i >= 0 {
				return fmt.Errorf("a slot has two owners: %s on %s and %s on %s", owners[i].ID, owners[i].Node, t.ID, t.Node)
			}
			owners = append(owners, t)
		}
	}
	return nil
}

// checkCounts checks that replicas never exceed the desired count plus the surge, and that ready
// replicas never drop below the update's minimum.
func checkCounts(before, after *store.Snapshot, svc *holdfast.Service, rel *holdfast.Release) error {
	was, now := count(before, before, after, svc), count(after, before, after, svc)
	wanted := want(after, svc, rel)
	if len(now.slots) > wanted {
		return fmt.Errorf("%d slots are in use, %d are wanted", len(now.slots), wanted)
	}
	most := 2 // the old one and its successor
	if rel.Spec.Update.Order == "stop-first" {
		most = 1
	}
	for slot, n := range now.slots {
		if n > most {
			return fmt.Errorf("%d replicas are meant to run in slot %d, at most %d may", n, slot, most)
		}
	}
	least := min(was.ready, wanted)
	if rel.Spec.Update.Order == "stop-first" {
		least = min(least, wanted-rel.Spec.Update.Parallelism)
	}
	if rel.Spec.Mode == holdfast.Global || now.drained > 0 || was.drained > 0 {
		return nil // the set of eligible nodes can change meanwhile
	}
	if now.ready < least && now.ready < was.ready {
		return fmt.Errorf("%d slots were ready, %d are left; the minimum is %d", was.ready, now.ready, least)
	}
	return nil
}

type counts struct {
	alive   int // should be running and has not exited
	drained int
	ready   int         // slots with a ready replica
	slots   map[int]int // alive replicas, by slot
}

// count counts a service's replicas in snap, using the statuses in seen. It skips nodes that are
// dead in judged.
func count(snap, seen, judged *store.Snapshot, svc *holdfast.Service) counts {
	c := counts{slots: make(map[int]int)}
	ready := make(map[int]bool)
	gone := drained(snap)
	for id, r := range snap.Replicas.All("") {
		st, reported := seen.Statuses.Get(id)
		if r.App != svc.App || r.Service != svc.Name || r.Desired != holdfast.Run || reported && st.State.Ended() || judged.NodeStatus(r.Node).Dead() {
			continue
		}
		c.alive++
		c.slots[r.Slot]++
		if slices.Contains(gone, r.Node) {
			c.drained++
		}
		if reported && st.Ready {
			ready[r.Slot] = true
		}
	}
	c.ready = len(ready)
	return c
}

func want(snap *store.Snapshot, svc *holdfast.Service, rel *holdfast.Release) int {
	switch {
	case rel.Spec.Mode == holdfast.Global:
		return snap.Nodes.Len() - len(drained(snap))
	}
	return svc.DesiredReplicas(&rel.Spec)
}

// checkAddresses checks that no two replicas that may be running share an address.
func checkAddresses(snap *store.Snapshot) error {
	owner := make(map[netip.Addr]string)
	for _, svc := range snap.Services.All("") {
		for _, vip := range svc.VIPs {
			owner[vip] = "service " + svc.Name
		}
	}
	for id, r := range snap.Replicas.All("") {
		if st, ok := snap.Statuses.Get(id); ok && st.State.Ended() {
			continue
		}
		for _, addr := range r.Addresses {
			if other := owner[addr]; other != "" {
				return fmt.Errorf("%s has address %s of %s", id, addr, other)
			}
			owner[addr] = id
		}
	}
	return nil
}

// checkNew checks that each new replica is on an eligible node and, if its slot is exclusive, alone
// in it.
func checkNew(before, after *store.Snapshot) error {
	for id, r := range after.Replicas.All("") {
		if _, old := before.Replicas.Get(id); old {
			continue
		}
		if slices.Contains(drained(before), r.Node) && !hasData(before, r) {
			return fmt.Errorf("%s was created on node %s, which is drained and has none of its data", id, r.Node)
		}
		if after.NodeStatus(r.Node).Dead() {
			return fmt.Errorf("%s was created on node %s, which is dead", id, r.Node)
		}
		rel, ok := after.ReleaseOfReplica(r)
		if !ok || rel.Spec.Update.Order != "stop-first" || rel.Spec.Mode == holdfast.Job {
			continue
		}
		for other, o := range before.Replicas.All("") {
			st, reported := before.Statuses.Get(other)
			if o.Service == r.Service && o.Slot == r.Slot && (!reported || !st.State.Ended()) && !after.NodeStatus(o.Node).Dead() {
				return fmt.Errorf("%s was created before %s stopped", id, other)
			}
		}
	}
	return nil
}

// hasData reports whether r's node already has a volume or a writable host path that r mounts.
func hasData(snap *store.Snapshot, r *holdfast.Replica) bool {
	a, _ := snap.Apps.Get(r.App)
	svc, _ := snap.Services.Get(store.ServiceKey(r.App, r.Service))
	rel, ok := snap.ReleaseOfReplica(r)
	if !ok {
		return false
	}
	local := rel.Spec.LocalData(a.Volumes)
	return slices.ContainsFunc(local.Volumes, func(volume string) bool { return snap.BindingOn(volume, r.Node).Node == r.Node }) ||
		slices.ContainsFunc(local.Paths, func(p holdfast.HostPath) bool {
			return p.Writable && slices.Contains(svc.HostPath(p.Path).Nodes, r.Node)
		})
}

// atRest checks that the cluster has converged to the desired state.
func (s *Sim) atRest() error {
	snap := s.store.Snapshot()
	if a, ok := snap.Apps.Get(app); !ok || a.Removing {
		return fmt.Errorf("the app is gone")
	}
	for key, svc := range snap.Services.All("") {
		rel, _ := snap.ReleaseOf(svc)
		if rel.Spec.Mode == holdfast.Job {
			continue
		}
		c, wanted := count(snap, snap, snap, svc), want(snap, svc, rel)
		if c.alive != wanted || c.ready != wanted {
			return fmt.Errorf("at rest, %s has %d replicas meant to run and %d ready slots, wanted %d (%+v, %+v)", key, c.alive, c.ready, wanted, svc.Rollout, svc.Backoff)
		}
		if svc.Rollout.Phase != holdfast.Done || svc.Stable != svc.Release {
			return fmt.Errorf("at rest, the rollout of %s is %+v, stable %d", key, svc.Rollout, svc.Stable)
		}
	}
	for _, a := range snap.Allocations.All("") {
		return fmt.Errorf("an allocation was left behind: %+v", a)
	}
	for id, st := range snap.Statuses.All("") {
		if _, ok := snap.Replicas.Get(id); !ok {
			return fmt.Errorf("the status of %s was left behind", st.ID)
		}
	}
	return nil
}
