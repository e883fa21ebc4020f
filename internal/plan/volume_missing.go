package plan

import (
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// confirmedMissing reports whether h's node is alive and says that the volume is not on its disk.
func confirmedMissing(snap *store.Snapshot, h holdfast.VolumeBinding) bool {
	_, there := snap.Host(h.Node)
	st := snap.NodeStatus(h.Node)
	return h.Missing && there && !st.Dead() && st.Liveness != holdfast.Suspect
}

func isMissing(snap *store.Snapshot, volume string) bool {
	h, ok := snap.VolumeBindings.Get(volume)
	return ok && h.Missing
}

// MissingVolumes returns the bindings of the volumes that r mounts and that its node reports
// missing.
func MissingVolumes(snap *store.Snapshot, r *holdfast.Replica) (missing []holdfast.VolumeBinding) {
	for _, volume := range VolumesOf(snap, r) {
		if h := snap.BindingOn(volume, r.Node); h.Missing && h.Node == r.Node {
			missing = append(missing, h)
		}
	}
	return missing
}

// VolumesOf names the local volumes that r mounts and that outlive it.
func VolumesOf(snap *store.Snapshot, r *holdfast.Replica) []string {
	rel, ok := snap.ReleaseOfReplica(r)
	if !ok {
		return nil
	}
	local := localData(snap, r.App, rel.Spec.InSlot(r.Slot))
	for _, target := range local.Anonymous {
		local.Volumes = append(local.Volumes, r.InheritedVolume(target))
	}
	return local.Volumes
}

// waitsForVolume reports whether r cannot start because one of its volumes is missing, and records
// that as the reason for waiting. This does not count as a failure, since another replica or
// release would be blocked too.
func (w *serviceReconciler) waitsForVolume(r *replica) bool {
	missing := MissingVolumes(w.snap, r.Replica)
	if len(missing) == 0 {
		return false
	}
	node, remedy := w.snap.NodeName(r.Node), missing[0].Remedy()
	if w.db != nil && w.db.Volume == missing[0].Volume && w.db.Primary != r.Node {
		remedy = "mount its disk, or copy the primary with holdfast db rebuild --node " + node
	}
	w.late = "volume " + missing[0].Volume + " is missing on node " + node + ": " + remedy
	return true
}

// vacate returns the actions that prepare a volume's node for recovery, by replacing the replicas
// that wait for the volume there. It returns ErrConflict while anything on the node may still write
// to it.
func vacate(snap *store.Snapshot, h holdfast.VolumeBinding, now time.Time) ([]Action, error) {
	if !confirmedMissing(snap, h) {
		return nil, checkNodeLost(snap, h, now)
	}
	var actions []Action
	for id, r := range snap.Replicas.All("") {
		if r.Node != h.Node || !slices.Contains(VolumesOf(snap, r), h.Volume) {
			continue
		}
		switch st, reported := snap.Statuses.Get(id); {
		case reported && st.State.Ended():
		case reported && holdfast.Preparing.Before(st.State):
			return nil, holdfast.Errorf(holdfast.ErrConflict,
				"replica %s still runs with volume %s mounted: save the data that you need (holdfast cp), then holdfast stop %s", id, h.Volume, r.Service)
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
