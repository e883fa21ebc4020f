package plan

import (
	"fmt"
	"slices"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/plan/place"
	"github.com/holdfast/holdfast/internal/store"
)

// FailoverVolume returns the only node-local data of spec, a service of app, if that is a volume with automatic failover. maxLoss is
// how much data the user accepts to lose.
func FailoverVolume(snap *store.Snapshot, app string, spec *holdfast.Spec) (volume string, maxLoss time.Duration, ok bool) {
	a, there := snap.Apps.Get(app)
	local := localData(snap, app, spec)
	if !there || spec.Mode != holdfast.Replicated || spec.Database != nil || len(local.Volumes) != 1 || len(local.Anonymous)+len(local.Paths) > 0 {
		return "", 0, false
	}
	for _, v := range a.Volumes {
		if v.Name == local.Volumes[0] && v.Snapshots != nil && v.Snapshots.Failover > 0 {
			return v.Name, v.Snapshots.Failover.Std(), true
		}
	}
	return "", 0, false
}

// FailoverCopy returns the newest copy of a volume on another node that can run spec, or nil.
func FailoverCopy(snap *store.Snapshot, volume string, spec *holdfast.Spec) (newest *holdfast.Backup) {
	h, bound := snap.VolumeBindings.Get(volume)
	if !bound {
		return nil
	}
	own, announced := snap.Backups.Get(store.BackupKey(volume, h.Node))
	for _, b := range snap.Backups.All(store.BackupKey(volume, "")) {
		forged := announced && !own.Copy() && own.Taken.After(h.Since) && b.Taken.After(own.Taken) // no copy is newer than the original
		if b.Node == h.Node || forged || !UsableCopy(snap, b) || newest != nil && !b.Taken.After(newest.Taken) {
			continue
		}
		n, _ := snap.Nodes.Get(b.Node)
		if c := (place.Node{Node: n, Status: snap.NodeStatus(b.Node)}); c.Eligible(spec) {
			newest = b
		}
	}
	return newest
}

// UnfencedWriter returns a replica that could go on writing to a volume while its node is cut off, or nil. Jobs do not count.
func UnfencedWriter(snap *store.Snapshot, volume string) *holdfast.Replica {
	for id, r := range snap.Replicas.All("") {
		if st, ok := snap.Statuses.Get(id); ok && st.State.Ended() || !slices.Contains(VolumesOf(snap, r), volume) {
			continue
		}
		rel, _ := snap.ReleaseOfReplica(r)
		app, _ := snap.Apps.Get(r.App)
		writes := slices.ContainsFunc(rel.Spec.InSlot(r.Slot).Mounts, func(m holdfast.Mount) bool {
			return m.Type == "volume" && !m.ReadOnly && app.Volumes[m.Source].Name == volume
		})
		if writes && rel.Spec.Mode != holdfast.Job && !r.Fenced(&rel.Spec) {
			return r
		}
	}
	return nil
}

// clockSlack is how far a snapshot may seem to be taken after its node's death before the clocks count as wrong.
const clockSlack = 2 * time.Second

// failOverVolume recovers the service's volume from its newest copy if its node is dead, its writers are fenced, and the copy is
// recent enough. The writers stopped before the node was declared dead, so the copy's age at that time bounds the loss.
func (w *serviceReconciler) failOverVolume() {
	spec := &w.target.Spec
	volume, maxLoss, ok := FailoverVolume(w.snap, w.svc.App, spec)
	if !ok || w.svc.DesiredReplicas(spec) == 0 {
		return
	}
	was, bound := w.snap.VolumeBindings.Get(volume)
	if !bound || !w.snap.NodeStatus(was.Node).Dead() || w.snap.MoveOf(volume) != nil || w.failedOver[volume] || UnfencedWriter(w.snap, volume) != nil {
		return
	}
	b := FailoverCopy(w.snap, volume, spec)
	if b == nil {
		return
	}
	loss := w.snap.NodeStatus(was.Node).Since.Sub(b.Taken)
	if loss > maxLoss || loss < -clockSlack {
		return
	}
	w.failedOver[volume] = true
	next := holdfast.VolumeBinding{
		Volume: volume, Node: b.Node, Since: w.now, Epoch: nextEpoch(w.snap, was), Snapshot: b.Snapshot,
		Lost: fmt.Sprintf("data written on node %s after %s", w.snap.NodeName(was.Node), stamp(b.Taken)),
	}
	w.add(Action{
		App: w.svc.App, Service: w.svc.Name, Text: fmt.Sprintf("fail volume %s over to node %s", volume, w.snap.NodeName(b.Node)),
		Reason: fmt.Sprintf("its node is dead; this loses at most %v of %s", max(loss, 0).Round(time.Second), next.Lost),
		event:  holdfast.VolumeRecovered, puts: []any{&next},
		depends: []any{&holdfast.NodeStatus{Node: was.Node}, &holdfast.NodeStatus{Node: b.Node}, b},
	})
}
