package plan

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/store"
)

// homeOf returns the node that a volume lives on; "" when it has not been made yet.
func (p *planner) homeOf(volume string) string {
	if h, ok := p.snap.Homes.Get(volume); ok {
		return h.Node
	}
	if r := p.homesSeen()[volume]; r != nil {
		return r.Node
	}
	return ""
}

// homesSeen returns who has each local volume: the newest replica that mounts it.
func (p *planner) homesSeen() map[string]*holdfast.Replica {
	if p.homes == nil {
		p.homes = make(map[string]*holdfast.Replica)
		for _, r := range p.all {
			if rel := p.releaseOf(r.App, r.Service, r.Release); rel != nil {
				p.lives(r, rel)
			}
		}
	}
	return p.homes
}

// lives notes that r, of rel, has its volumes.
func (p *planner) lives(r *replica, rel *holdfast.Release) {
	for _, volume := range localData(p.snap, r.App, &rel.Spec).Volumes {
		if has := p.homesSeen()[volume]; has == nil || r.Created.After(has.Created) {
			p.homes[volume] = r.Replica
		}
	}
}

// settleHomes writes down where the service's volumes live: where its newest replica that has them is.
func (w *work) settleHomes() {
	if w.target == nil {
		return
	}
	w.settleFixedHomes()
	if w.target.Spec.Mode == holdfast.Global { // which has a volume of its own on each node
		return
	}
	for _, volume := range localData(w.snap, w.svc.App, &w.target.Spec).Volumes {
		if _, known := w.snap.Homes.Get(volume); known {
			continue
		}
		for _, r := range slices.Backward(w.all) {
			rel := w.release(&w.svc, r.Release)
			if rel == nil || w.at(r.Node).node == nil || !slices.Contains(localData(w.snap, w.svc.App, &rel.Spec).Volumes, volume) {
				continue
			}
			h := w.snap.HomeOn(volume, r.Node) // if a global service has had it there, it keeps its identity
			h.Volume, h.Node, h.Since, h.PerNode = volume, r.Node, w.now, false
			w.recordHome(h, r)
			break
		}
	}
}

func (w *work) recordHome(h holdfast.Home, r *replica) {
	w.add(Action{
		App: w.svc.App, Service: w.svc.Name, Text: "note that volume " + h.Volume + " lives on node " + h.Node,
		Reason: "replica " + r.ID + " is there", Quiet: true, puts: []any{&h}, depends: []any{&holdfast.Replica{ID: r.ID}},
	})
}

// stamp is a time as reasons show it: the same at each planning.
func stamp(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05 UTC") }

// newestCopy returns the newest backup of a volume that a living node other than home keeps, or nil.
func newestCopy(snap *store.Snapshot, volume, home string) *holdfast.Backup {
	var newest *holdfast.Backup
	for _, b := range snap.Backups.All(store.BackupKey(volume, "")) {
		if usable(snap, b) && b.Node != home && (newest == nil || b.Taken.After(newest.Taken)) {
			newest = b
		}
	}
	return newest
}

func usable(snap *store.Snapshot, b *holdfast.Backup) bool {
	if h := snap.HomeOn(b.Volume, b.Node); h.ID != "" && h.ID != b.VolumeID || h.Device != "" {
		return false // of an earlier volume of that name
	}
	_, there := snap.Nodes.Get(b.Node)
	return there && b.Snapshot != "" && !snap.Standing(b.Node).Dead() && !snap.Removed(b.Node)
}

// Recover returns what has a volume begin anew whose node is dead or reports it missing: with the newest copy
// that node on keeps, where "" is the node whose copy is the newest, or with nothing where empty is set, which needs on.
// What was written after the copy was taken is lost to it. ErrNotFound when there is no such volume or copy; ErrConflict
// while the old node may still run what writes to it.
func Recover(snap *store.Snapshot, volume, on string, empty bool, now time.Time) ([]Action, error) {
	was, err := homeOfVolume(snap, volume, on, now)
	if err != nil {
		return nil, err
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
	from, err := beginning(snap, was, on, empty)
	if err != nil {
		return nil, err
	}
	next := holdfast.Home{Volume: volume, Node: from.Node, Since: now, Epoch: was.Epoch + 1, Snapshot: from.Snapshot, PerNode: was.PerNode, Lineage: was.Lineage}
	if gone(snap, was.Node) {
		next.Epoch++ // an import that failed halfway may have left a volume of the next epoch on that node
	}
	with := "nothing"
	next.Lost = "all that node " + snap.NodeName(was.Node) + " had of it"
	if !empty {
		with = "its copy of " + stamp(from.Taken)
		next.Lost = fmt.Sprintf("what was written on node %s after %s", snap.NodeName(was.Node), stamp(from.Taken))
	}
	return append([]Action{{
		App: AppOfVolume(snap, volume), Text: fmt.Sprintf("volume %s begins anew on node %s with %s", volume, snap.NodeName(from.Node), with),
		Reason: "asked for; lost to it is " + next.Lost, event: holdfast.VolumeRecovered, puts: []any{&next},
		depends: []any{&holdfast.Standing{Node: was.Node}, &holdfast.Node{ID: was.Node}, &holdfast.Standing{Node: from.Node}, from},
	}}, stops...), nil
}

// homeOfVolume returns where a volume lives, also where that is not written down. on is as for perNodeHome.
func homeOfVolume(snap *store.Snapshot, volume, on string, now time.Time) (holdfast.Home, error) {
	if h, err := perNodeHome(snap, volume, on); err != nil {
		return holdfast.Home{}, err
	} else if h != nil {
		return *h, nil
	}
	if h, ok := snap.Homes.Get(volume); ok {
		return *h, nil
	}
	p := newPlanner(snap, now, nil)
	p.group()
	if node := p.homeOf(volume); node != "" {
		return holdfast.Home{Volume: volume, Node: node}, nil
	}
	return holdfast.Home{}, holdfast.Errorf(holdfast.ErrNotFound, "volume %s lives on no node: nothing that mounts it has run yet", volume)
}

// lostHome refuses until a volume's node is both dead and removed from the cluster. Writers of local volumes are not fenced, so only
// an operator can say that they have stopped.
func lostHome(snap *store.Snapshot, was holdfast.Home, now time.Time) error {
	n, there := snap.Nodes.Get(was.Node)
	if !there {
		return nil
	}
	st := snap.Standing(was.Node)
	removed := snap.Removed(was.Node)
	switch st.Liveness {
	case holdfast.Dead:
		if removed && now.Before(st.Since.Add(2*n.Lease.Std())) {
			return holdfast.Errorf(holdfast.ErrConflict, "node %s, which has volume %s, was removed a moment ago and may still run what uses it: ask again in a few seconds", n.Name, was.Volume)
		}
	case holdfast.Suspect:
		return holdfast.Errorf(holdfast.ErrConflict, "node %s, which has volume %s, is suspect and may still run what uses it: wait until it counts as dead", n.Name, was.Volume)
	default:
		return holdfast.Errorf(holdfast.ErrConflict, "node %s, which has volume %s, is alive: there is nothing to recover from", n.Name, was.Volume)
	}
	if !removed {
		return holdfast.Errorf(holdfast.ErrConflict, "node %[1]s may be cut off and still write to volume %[2]s: make sure that it is off, "+
			"then remove it (holdfast node rm %[1]s); holdfast volume ls shows the age of the copies", n.Name, was.Volume)
	}
	return nil
}

// beginning returns the backup that a volume is to begin with; without a Snapshot where that is nothing.
func beginning(snap *store.Snapshot, was holdfast.Home, on string, empty bool) (*holdfast.Backup, error) {
	lost := was.Node
	if confirmedMissing(snap, was) {
		lost = "" // its own node will do, too
	}
	if on == "" {
		b := newestCopy(snap, was.Volume, lost)
		switch {
		case empty:
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "to begin volume %s with nothing, say on which node (--on NODE)", was.Volume)
		case b == nil:
			return nil, holdfast.Errorf(holdfast.ErrNotFound, "no living node has reported a copy of volume %s: holdfast volume snapshots lists any others, to export and import; to begin it with nothing, give --empty --on NODE", was.Volume)
		}
		return b, nil
	}
	n, there := snap.Nodes.Get(on)
	st := snap.Standing(on)
	switch {
	case !there:
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "node %s does not exist", on)
	case on == lost:
		return nil, holdfast.Errorf(holdfast.ErrConflict, "volume %s lives on node %s already", was.Volume, n.Name)
	case st.Dead() || st.Drained && (on != was.Node || snap.Removed(on)):
		return nil, holdfast.Errorf(holdfast.ErrConflict, "node %s is dead or drained: nothing would run there", n.Name)
	case empty:
		return &holdfast.Backup{Volume: was.Volume, Node: on}, nil
	}
	b, ok := snap.Backups.Get(store.BackupKey(was.Volume, on))
	if !ok || !usable(snap, b) {
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "node %s has no copy of volume %s: to begin it with nothing, give --empty", n.Name, was.Volume)
	}
	return b, nil
}

// AppOfVolume returns the app whose volume it is, or "".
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

// reapVolumes forgets the backups that nodes kept which are gone. The home of a named volume stays until a user removes or recovers
// the volume: its app may only be down, and would otherwise start with an empty one.
func (p *planner) reapVolumes() {
	var old []any
	for _, b := range p.snap.Backups.All("") {
		if gone(p.snap, b.Node) {
			old = append(old, b)
		}
	}
	p.forget(old, "records of volumes", "their nodes are gone")
}

// gone reports whether a node is no longer part of the cluster.
func gone(snap *store.Snapshot, node string) bool {
	_, there := snap.Nodes.Get(node)
	return !there || snap.Removed(node)
}
