package plan

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// boundNode returns the node that a volume is on, or "" if it has not been created yet.
func (p *planner) boundNode(volume string) string {
	if h, ok := p.snap.VolumeBindings.Get(volume); ok {
		return h.Node
	}
	if r := p.volumeUsers()[volume]; r != nil {
		return r.Node
	}
	return ""
}

// volumeUsers maps each local volume to the newest replica that mounts it.
func (p *planner) volumeUsers() map[string]*holdfast.Replica {
	if p.volumeUser == nil {
		p.volumeUser = make(map[string]*holdfast.Replica)
		for _, r := range p.all {
			if rel := p.releaseOf(r.App, r.Service, r.Release); rel != nil {
				p.recordVolumeUse(r, rel)
			}
		}
	}
	return p.volumeUser
}

// recordVolumeUse records that r, a replica of rel, mounts its local volumes.
func (p *planner) recordVolumeUse(r *replica, rel *holdfast.Release) {
	for _, volume := range localData(p.snap, r.App, rel.Spec.InSlot(r.Slot)).Volumes {
		if has := p.volumeUsers()[volume]; has == nil || r.Created.After(has.Created) {
			p.volumeUser[volume] = r.Replica
		}
	}
}

// bindVolumes binds each unbound volume of the service to the node of the newest replica that
// mounts it.
func (w *serviceReconciler) bindVolumes() {
	if w.target == nil {
		return
	}
	if w.db != nil {
		w.bindPrimary(&w.db.Database)
		return
	}
	w.bindFixedVolumes()
	if w.target.Spec.Mode == holdfast.Global { // each node has its own volume
		return
	}
	for _, volume := range localData(w.snap, w.svc.App, &w.target.Spec).Volumes {
		if _, known := w.snap.VolumeBindings.Get(volume); known {
			continue
		}
		for _, r := range slices.Backward(w.all) {
			rel := w.release(&w.svc, r.Release)
			if rel == nil || w.at(r.Node).node == nil || !slices.Contains(localData(w.snap, w.svc.App, rel.Spec.InSlot(r.Slot)).Volumes, volume) {
				continue
			}
			h := w.snap.BindingOn(volume, r.Node) // a volume that a global service used there keeps its identity
			h.Volume, h.Node, h.Since, h.PerNode, h.Standby = volume, r.Node, w.now, false, false
			w.recordBinding(h, r)
			break
		}
	}
}

func (w *serviceReconciler) recordBinding(h holdfast.VolumeBinding, r *replica) {
	w.add(Action{
		App: w.svc.App, Service: w.svc.Name, Text: "bind volume " + h.Volume + " to node " + h.Node,
		Reason: "replica " + r.ID + " is there", Quiet: true, puts: []any{&h}, depends: []any{&holdfast.Replica{ID: r.ID}},
	})
}

// stamp formats t for a reason. The time is absolute, so that the text is the same in every plan.
func stamp(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05 UTC") }

// newestCopy returns the newest backup of a volume on a live node other than home, or nil.
func newestCopy(snap *store.Snapshot, volume, home string) *holdfast.Backup {
	var newest *holdfast.Backup
	for _, b := range snap.Backups.All(store.BackupKey(volume, "")) {
		if UsableCopy(snap, b) && b.Node != home && (newest == nil || b.Taken.After(newest.Taken)) {
			newest = b
		}
	}
	return newest
}

// UsableCopy reports whether its volume could be recovered from b now.
func UsableCopy(snap *store.Snapshot, b *holdfast.Backup) bool {
	h := snap.BindingOn(b.Volume, b.Node)
	if from := snap.BindingOn(b.Volume, b.From); h.Standby || from.Standby { // each member of a database has its own volume
		h = from
	}
	if h.ID != "" && h.ID != b.VolumeID || h.Device != "" {
		return false // of an earlier volume of that name
	}
	_, there := snap.Nodes.Get(b.Node)
	return there && b.Snapshot != "" && !snap.NodeStatus(b.Node).Dead() && !snap.Removed(b.Node)
}

// Recover returns the actions that recreate a volume whose node is dead or reports it missing. The
// volume is restored from the newest copy on node on, or on any node if on is "". If empty is set,
// it starts empty on node on. Writes made after the copy was taken are lost. It returns ErrNotFound
// if there is no such volume or copy, and ErrConflict while the old node may still write to the
// volume. For a replicated volume, it promotes the copy on node on.
func Recover(snap *store.Snapshot, volume, on string, empty bool, now time.Time) ([]Action, error) {
	if rv := snap.ReplicatedVolume(volume); rv != nil && snap.IsReplicated(volume) {
		return forcePromotion(snap, *rv, on, empty)
	}
	was, err := bindingOf(snap, volume, on, now)
	if err != nil {
		return nil, err
	}
	if db := snap.DatabaseIn(volume); db != nil && !was.PerNode {
		return nil, holdfast.Errorf(holdfast.ErrConflict, "volume %s holds a replicated database: see holdfast db status, or remove x-holdfast.database and deploy first", volume)
	}
	if was.PerNode || was.Lineage != "" {
		if on = cmp.Or(on, was.Node); on != was.Node {
			return nil, holdfast.Errorf(holdfast.ErrInvalid,
				"anonymous volume %s cannot leave node %s: holdfast up -V starts its service elsewhere with empty volumes", volume, snap.NodeName(was.Node))
		}
	}
	stops, err := vacate(snap, was, now)
	if err != nil {
		return nil, err
	}
	from, err := restoreSource(snap, was, on, empty)
	if err != nil {
		return nil, err
	}
	next := holdfast.VolumeBinding{Volume: volume, Node: from.Node, Since: now, Epoch: nextEpoch(snap, &was), Snapshot: from.Snapshot, PerNode: was.PerNode, Standby: was.Standby, Lineage: was.Lineage}
	with := "no data"
	next.Lost = "all data that node " + snap.NodeName(was.Node) + " had in the volume"
	if !empty {
		with = "its copy of " + stamp(from.Taken)
		next.Lost = fmt.Sprintf("data written on node %s after %s", snap.NodeName(was.Node), stamp(from.Taken))
	}
	return append([]Action{{
		App: AppOfVolume(snap, volume), Text: fmt.Sprintf("recover volume %s on node %s with %s", volume, snap.NodeName(from.Node), with),
		Reason: "requested; this loses " + next.Lost, event: holdfast.VolumeRecovered, puts: []any{&next},
		depends: []any{&holdfast.NodeStatus{Node: was.Node}, &holdfast.Node{ID: was.Node}, &holdfast.NodeStatus{Node: from.Node}, from},
	}}, stops...), nil
}

// bindingOf returns a volume's binding, inferring it from replicas if none is stored. on is as for
// perNodeBinding.
func bindingOf(snap *store.Snapshot, volume, on string, now time.Time) (holdfast.VolumeBinding, error) {
	if h, err := perNodeBinding(snap, volume, on); err != nil {
		return holdfast.VolumeBinding{}, err
	} else if h != nil {
		return *h, nil
	}
	if h, ok := snap.VolumeBindings.Get(volume); ok {
		return *h, nil
	}
	p := newPlanner(snap, now, nil)
	p.group()
	if node := p.boundNode(volume); node != "" {
		return holdfast.VolumeBinding{Volume: volume, Node: node}, nil
	}
	return holdfast.VolumeBinding{}, holdfast.Errorf(holdfast.ErrNotFound, "volume %s is not bound to a node: nothing that mounts it has run yet", volume)
}

// checkNodeLost returns an error until a volume's node is both dead and removed from the cluster.
// Writers of local volumes are not fenced, so only an operator can confirm that they have stopped.
func checkNodeLost(snap *store.Snapshot, was holdfast.VolumeBinding, now time.Time) error {
	n, there := snap.Host(was.Node)
	if !there {
		return nil
	}
	st := snap.NodeStatus(was.Node)
	removed := snap.Removed(was.Node)
	switch st.Liveness {
	case holdfast.Dead:
		if removed && now.Before(st.Since.Add(2*n.Lease.Std())) {
			return holdfast.Errorf(holdfast.ErrConflict, "node %s, which has volume %s, was removed a moment ago and may still run replicas that use it: try again in a few seconds", n.Name, was.Volume)
		}
	case holdfast.Suspect:
		return holdfast.Errorf(holdfast.ErrConflict, "node %s, which has volume %s, is suspect and may still run replicas that use it: wait until it is declared dead", n.Name, was.Volume)
	default:
		return holdfast.Errorf(holdfast.ErrConflict, "node %s, which has volume %s, is alive: there is nothing to recover from", n.Name, was.Volume)
	}
	if !removed {
		return holdfast.Errorf(holdfast.ErrConflict, "node %[1]s may be cut off and still write to volume %[2]s: make sure that it is off, "+
			"then remove it (holdfast node rm %[1]s); holdfast volume ls shows the age of the copies", n.Name, was.Volume)
	}
	return nil
}

// restoreSource returns the backup to recover a volume from. Its Snapshot is "" if the volume
// starts empty.
func restoreSource(snap *store.Snapshot, was holdfast.VolumeBinding, on string, empty bool) (*holdfast.Backup, error) {
	lost := was.Node
	if confirmedMissing(snap, was) {
		lost = "" // a copy on the volume's own node is acceptable too
	}
	if on == "" {
		b := newestCopy(snap, was.Volume, lost)
		switch {
		case empty:
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "to recover volume %s without data, choose a node (--on NODE)", was.Volume)
		case b == nil:
			return nil, holdfast.Errorf(holdfast.ErrNotFound, "no live node has reported a copy of volume %s: holdfast volume snapshots lists any others, to export and import; to start with an empty volume, use --empty --on NODE", was.Volume)
		}
		return b, nil
	}
	n, there := snap.Host(on)
	st := snap.NodeStatus(on)
	switch {
	case !there:
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "node %s does not exist", on)
	case on == lost:
		return nil, holdfast.Errorf(holdfast.ErrConflict, "volume %s is already on node %s", was.Volume, n.Name)
	case st.Dead() || st.Drained && (on != was.Node || snap.Removed(on)):
		return nil, holdfast.Errorf(holdfast.ErrConflict, "node %s is dead or drained: nothing would run there", n.Name)
	case empty:
		return &holdfast.Backup{Volume: was.Volume, Node: on}, nil
	}
	b, ok := snap.Backups.Get(store.BackupKey(was.Volume, on))
	if !ok || !UsableCopy(snap, b) {
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "node %s has no copy of volume %s: to start with an empty volume, use --empty", n.Name, was.Volume)
	}
	return b, nil
}

// AppOfVolume returns the app that declares a volume as its own, or "".
func AppOfVolume(snap *store.Snapshot, volume string) string {
	for _, app := range snap.Apps.All("") {
		for _, v := range app.Volumes {
			if v.Name == volume && !v.External {
				return app.Name
			}
		}
	}
	return ""
}

// reapVolumes deletes the backup records of nodes that are gone. A named volume's binding remains
// until a user removes or recovers the volume, because its app may only be down and would otherwise
// restart with an empty one.
func (p *planner) reapVolumes() {
	var old []any
	for _, b := range p.snap.Backups.All("") {
		if gone(p.snap, b.Node) {
			old = append(old, b)
		}
	}
	p.deleteRecords(old, "volume records", "their nodes are gone")
}

// gone reports whether a node is no longer part of the cluster.
func gone(snap *store.Snapshot, node string) bool {
	_, there := snap.Host(node)
	return !there || snap.Removed(node)
}

// nextEpoch returns an epoch that no data of the volume has on any node. An import that failed halfway may have left data of
// was.Epoch+1. A node that was down while the volume was removed and created again has data of an unrelated epoch, which the store's
// revision exceeds.
func nextEpoch(snap *store.Snapshot, was *holdfast.VolumeBinding) uint64 {
	return max(was.Epoch+2, uint64(snap.Revision))
}
