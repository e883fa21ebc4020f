package plan

import (
	"cmp"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/plan/failover"
	"github.com/holdfast/holdfast/internal/plan/place"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Switchovers and conversions are moves: they prepare while the services run, stop them, and finish.

// retryMoveAfter is how long the planner starts no move of a volume after one has failed or was canceled.
const retryMoveAfter = 30 * time.Second

// startNextMove converts the volumes that need it, brings the primaries to one node, or takes them off a node that is unsuitable.
func (g *volumeGroup) startNextMove() {
	for _, m := range g.snap.Moves.All("") {
		if len(intersect(m.Volumes, g.volumes)) > 0 && (m.Active() || m.Phase == holdfast.MoveFailed && !g.apart() && !g.due(m.Ended.Add(retryMoveAfter))) {
			return
		}
	}
	var next *holdfast.Move
	var reason string
	for _, volume := range g.volumes {
		rv := g.snap.ReplicatedVolume(volume)
		if rv == nil || !rv.Open || g.boundNode(volume) != rv.Primary || g.nodeStatus(rv.Primary).Dead() {
			return
		}
		switch kind, to, why := g.neededMove(rv); {
		case why == "":
		case next == nil:
			next, reason = g.newMoveOf(kind, []string{volume}, rv.Primary, to), why
		case kind == next.Kind && rv.Primary == next.From:
			next.Volumes = append(next.Volumes, volume)
		}
	}
	if next != nil {
		g.add(g.startMove(next, reason))
	}
}

// apart reports whether replicated volumes are on different nodes, which keeps their services from starting.
func (g *volumeGroup) apart() bool {
	return slices.ContainsFunc(g.volumes, func(volume string) bool { return g.snap.IsReplicated(volume) && g.boundNode(volume) != g.home })
}

// suitable reports whether the primaries may stay on node. A lack of room counts only if it keeps a whole service down, as it can after
// a failover to the only copy that was ahead.
func (g *volumeGroup) suitable(node string) bool {
	down := slices.ContainsFunc(g.services, func(rel *holdfast.Release) bool { return g.desired(rel) > 0 && g.specsOn(node, rel.Service) == nil })
	return g.usable(node) && (!down || !g.crowded(node))
}

// usable reports whether node may have the primaries, and can mount them.
func (g *volumeGroup) usable(node string) bool {
	return slices.Contains(g.hosts, node) && !g.nodeStatus(node).Drained && !g.nodeStatus(node).Dead() && !slices.ContainsFunc(g.volumes, func(volume string) bool {
		rv := g.snap.ReplicatedVolume(volume)
		if rv == nil || rv.Primary != node {
			return false
		}
		mount := g.snap.CopyOn(rv, node).Mount
		return !mount.Mounted && mount.Error != "" && g.due(rv.Since.Add(retryMoveAfter))
	})
}

// hasRoom reports whether node has room for each service, and for all together unless no node that could take over has.
func (g *volumeGroup) hasRoom(node string) bool {
	return !g.crowded(node) && !slices.ContainsFunc(g.services, func(rel *holdfast.Release) bool {
		return place.Choose(g.clusterView().all, place.Want{Spec: &rel.Spec, Pin: node}).Node == ""
	})
}

// crowded reports whether node lacks room for all the services together, while a node with current copies has it.
func (g *volumeGroup) crowded(node string) bool {
	return !g.fitsAll(node) && slices.ContainsFunc(g.hosts, func(other string) bool {
		return g.usable(other) && g.fitsAll(other) && !slices.ContainsFunc(g.volumes, func(volume string) bool {
			rv := g.snap.ReplicatedVolume(volume)
			return rv == nil || rv.Primary != other && !slices.Contains(rv.Sync, other)
		})
	})
}

// fitsAll reports whether node has room for the desired replicas of all the services, in place of their replicas there.
func (g *volumeGroup) fitsAll(node string) bool {
	var wanted, present []*holdfast.Spec
	for _, rel := range g.services {
		wanted = append(wanted, slices.Repeat([]*holdfast.Spec{&rel.Spec}, g.desired(rel))...)
		present = append(present, g.specsOn(node, rel.Service)...)
	}
	return slices.ContainsFunc(g.clusterView().all, func(n place.Node) bool { return n.ID == node && n.FitsAll(wanted, present) })
}

// desired returns how many replicas a service should keep running.
func (g *volumeGroup) desired(rel *holdfast.Release) int {
	if svc, _ := g.snap.Services.Get(store.ServiceKey(rel.App, rel.Service)); rel.Spec.Mode != holdfast.Job {
		return svc.DesiredReplicas(&rel.Spec)
	}
	return 0
}

// specsOn returns the spec of each replica of a service on node that has not ended.
func (g *volumeGroup) specsOn(node, service string) (specs []*holdfast.Spec) {
	for _, r := range g.snap.Replicas.All(g.app + "-") {
		if r.App == g.app && r.Service == service && r.Node == node && !g.observe(g.snap, r).ended() {
			if rel := g.releaseOf(r.App, r.Service, r.Release); rel != nil {
				specs = append(specs, &rel.Spec)
			}
		}
	}
	return specs
}

// neededMove returns the move that rv needs, and why; "" if it needs none.
func (g *volumeGroup) neededMove(rv *holdfast.ReplicatedVolume) (kind holdfast.MoveKind, to, why string) {
	switch inUse, wanted := g.snap.IsReplicated(rv.Volume), g.wanted[rv.Volume] != nil; {
	case !inUse && wanted && g.needed() && g.whyFixed(rv.Volume) == "":
		return holdfast.MoveToReplicated, rv.Primary, "it has x-holdfast.replicas"
	case !inUse:
	case rv.Primary != g.home && g.suitable(g.home):
		return holdfast.MoveSwitchover, g.home, "its services also use a volume there"
	case !wanted:
		return holdfast.MoveToLocal, rv.Primary, "it no longer has x-holdfast.replicas"
	case !g.suitable(rv.Primary):
		if i := slices.IndexFunc(rv.Sync, func(node string) bool { return g.usable(node) && g.hasRoom(node) }); i >= 0 {
			return holdfast.MoveSwitchover, rv.Sync[i], "its node is drained, or cannot run its services"
		}
	case g.crowdedOut(rv.Primary) && rv.Primary == g.home:
		if i := slices.IndexFunc(rv.Sync, func(node string) bool { return g.usable(node) && g.hasRoom(node) && !g.crowdedOut(node) }); i >= 0 {
			return holdfast.MoveSwitchover, rv.Sync[i], "the disk of its node is almost full"
		}
	}
	return "", "", ""
}

// canSwitchOver reports whether a drain of its node would move a volume without being asked to.
func canSwitchOver(snap *store.Snapshot, volume string) bool {
	rv := snap.ReplicatedVolume(volume)
	return rv != nil && snap.IsReplicated(volume) && slices.ContainsFunc(rv.Sync, func(node string) bool { return !snap.NodeStatus(node).Drained })
}

// moveDone returns the last phase of m in which its first node has done its part for rv, or "".
func (p *planner) moveDone(rv *holdfast.ReplicatedVolume, m *holdfast.Move) holdfast.MovePhase {
	if mount := p.snap.CopyOn(rv, m.From).Mount; mount.Move == m.ID {
		return mount.Done
	}
	return ""
}

// replicatedProgress derives the progress of a switchover or conversion from the volumes' records.
func (p *planner) replicatedProgress(m *holdfast.Move) moveProgress {
	all := moveProgress{copied: true, finished: true}
	for _, volume := range m.Volumes {
		one := p.progressOf(m, volume)
		all = moveProgress{all.copied && one.copied, all.finished && one.finished, cmp.Or(all.failure, one.failure)}
	}
	return all
}

func (p *planner) progressOf(m *holdfast.Move, volume string) moveProgress {
	fails := func(why string) moveProgress { return moveProgress{failure: why} }
	rv, h := p.snap.ReplicatedVolume(volume), p.snap.BindingOn(volume, m.From)
	if rv == nil || h.Node == "" || h.Replicated == (m.Kind == holdfast.MoveToReplicated) {
		return fails("volume " + volume + " was removed meanwhile")
	}
	mount, current := p.snap.CopyOn(rv, m.From).Mount, slices.Contains(rv.Sync, m.To)
	switch done := p.moveDone(rv, m); {
	case rv.Primary != m.From && rv.Primary != m.To:
		return fails("volume " + volume + " has failed over meanwhile")
	case m.Kind == holdfast.MoveSwitchover && rv.Primary == m.To:
		return moveProgress{copied: true, finished: h.Node == m.To}
	case mount.Move == m.ID && mount.Error != "":
		return fails(mount.Error)
	case m.Kind != holdfast.MoveSwitchover:
		return moveProgress{copied: done != "" && (m.Kind == holdfast.MoveToLocal || p.readyForData(rv)), finished: done == holdfast.MoveFinishing && rv.Open}
	case p.nodeStatus(m.To).Drained, m.Exclusive() && rv.Open && (!current || !rv.Alone.IsZero() || p.snap.CopyOn(rv, m.To).Risk != ""):
		return fails("node " + p.snap.NodeName(m.To) + " was drained, or its copy is no longer current")
	}
	return moveProgress{copied: rv.Open && current && rv.Alone.IsZero() && p.snap.CopyOn(rv, m.To).Risk == ""}
}

// forcePromotion implements Recover for a replicated volume.
func forcePromotion(snap *store.Snapshot, rv holdfast.ReplicatedVolume, on string, empty bool) ([]Action, error) {
	switch c := snap.CopyOn(&rv, on); {
	case rv.Open:
		return nil, holdfast.Errorf(holdfast.ErrConflict, "volume %s has a primary on node %s: use holdfast volume move", rv.Volume, snap.NodeName(rv.Primary))
	case empty:
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "volume %[1]s is replicated: to start it empty, stop its services and run holdfast volume rm %[1]s", rv.Volume)
	case on == "":
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "volume %s is replicated: choose the copy to promote with --on NODE; holdfast volume ls lists them", rv.Volume)
	case rv.Member(on) == nil || snap.NodeStatus(on).Dead() || !failover.CanForce(c.State):
		return nil, holdfast.Errorf(holdfast.ErrConflict, "node %s has no usable copy of volume %s", snap.NodeName(on), rv.Volume)
	case !gone(snap, rv.Primary) && snap.NodeStatus(rv.Primary).Dead():
		return nil, holdfast.Errorf(holdfast.ErrConflict, "node %[1]s may be cut off and still write to volume %[2]s: make sure that it is off, "+
			"then remove it (holdfast node rm %[1]s)", snap.NodeName(rv.Primary), rv.Volume)
	case c.Partial:
		return nil, holdfast.Errorf(holdfast.ErrConflict, "the copy of volume %s on node %s was being resynchronized, and is inconsistent", rv.Volume, snap.NodeName(on))
	}
	rv.Forced = on
	return []Action{volumeAction(rv, holdfast.VolumeRecovered, "promote the copy of volume "+rv.Volume+" on node "+snap.NodeName(on), "requested; this loses the writes that it lacks")}, nil
}

// RemoveCopies returns the actions that delete all replicated copies of a volume, and its binding if they hold its data. It returns
// none for a volume without such copies, and ErrConflict while the volume is in use or moving.
func RemoveCopies(snap *store.Snapshot, volume string, now time.Time) ([]Action, error) {
	rv := snap.ReplicatedVolume(volume)
	if rv == nil {
		return nil, nil
	}
	if snap.MoveOf(volume) != nil {
		return nil, holdfast.Errorf(holdfast.ErrConflict, "volume %[1]s is moving: wait, or run holdfast volume move --cancel %[1]s", volume)
	}
	for _, svc := range snap.Services.All(rv.App + "/") { // during a failover it has no replicas
		if rel, ok := snap.ReleaseOf(svc); ok && !svc.Removing && rel.Spec.Mode != holdfast.Job && svc.DesiredReplicas(&rel.Spec) > 0 &&
			slices.Contains(localData(snap, rv.App, &rel.Spec).Volumes, volume) {
			return nil, holdfast.Errorf(holdfast.ErrConflict, "volume %s is in use by service %s: stop it first", volume, svc.Name)
		}
	}
	for id, r := range snap.Replicas.All(rv.App + "-") {
		if st, ok := snap.Statuses.Get(id); r.Desired == holdfast.Run && (!ok || !st.State.Ended()) && slices.Contains(VolumesOf(snap, r), volume) {
			return nil, holdfast.Errorf(holdfast.ErrConflict, "volume %s is in use by %s", volume, id)
		}
	}
	a := removeCopies(*rv, "requested", now)
	if a.allocates = true; snap.IsReplicated(volume) { // so that no replica is created meanwhile
		a.deletes = []any{&holdfast.VolumeBinding{Volume: volume}}
	}
	return []Action{a}, nil
}
