package plan

import (
	"slices"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/store"
)

// confirmedMissing reports whether h's node is alive and says that the volume is not on its disk.
func confirmedMissing(snap *store.Snapshot, h holdfast.Home) bool {
	_, there := snap.Nodes.Get(h.Node)
	st := snap.Standing(h.Node)
	return h.Missing && there && !st.Dead() && st.Liveness != holdfast.Suspect
}

func isMissing(snap *store.Snapshot, volume string) bool {
	h, ok := snap.Homes.Get(volume)
	return ok && h.Missing
}

// waitsForVolume reports whether r cannot start because one of its volumes is missing, and makes that the reason why the service
// waits. Another replica or release would fare no better, so this is no failure.
func (w *work) waitsForVolume(r *replica) bool {
	rel := w.release(&w.svc, r.Release)
	if rel == nil {
		return false
	}
	for _, volume := range localData(w.snap, r.App, &rel.Spec).Volumes {
		if h, ok := w.snap.Homes.Get(volume); ok && h.Missing && h.Node == r.Node {
			w.late = "volume " + volume + " is missing on node " + w.snap.NodeName(h.Node) + ": mount its disk, or see holdfast volume recover " + volume + " --dry-run"
			return true
		}
	}
	return false
}

// vacate returns what must happen on a volume's node for the volume to be recovered: replicas that wait for it there are replaced.
// ErrConflict while anything there may still write to it.
func vacate(snap *store.Snapshot, h holdfast.Home, now time.Time) ([]Action, error) {
	if !confirmedMissing(snap, h) {
		return nil, lostHome(snap, h, now)
	}
	var actions []Action
	for id, r := range snap.Replicas.All("") {
		rel, ok := snap.ReleaseOfReplica(r)
		if !ok || r.Node != h.Node || !slices.Contains(localData(snap, r.App, &rel.Spec).Volumes, h.Volume) {
			continue
		}
		switch st, reported := snap.Statuses.Get(id); {
		case reported && st.State.Ended():
		case reported && holdfast.Preparing.Before(st.State):
			return nil, holdfast.Errorf(holdfast.ErrConflict,
				"replica %s still runs with volume %s mounted: save what you need of it (holdfast cp), then holdfast stop %s", id, h.Volume, r.Service)
		case r.Desired == holdfast.Run:
			stop, err := Stop(snap, id, false, now)
			if err != nil {
				return nil, err
			}
			actions = append(actions, stop...)
		}
	}
	return actions, nil
}
