package plan

import (
	"cmp"
	"path"
	"slices"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// This file keeps a renamed stateful service from running twice on the same data. The planner sees
// a rename as one service removed and one added. Services that appear in the same Compose file may
// share storage.

// writes returns the volumes and host paths to which replicas of a stateful service write. volumes are the app's.
func writes(spec *holdfast.Spec, volumes map[string]holdfast.Volume) (storage []string) {
	if spec.Kind != holdfast.Stateful || spec.Mode == holdfast.Job {
		return nil
	}
	for _, m := range spec.InSlot(1).Mounts {
		switch {
		case m.ReadOnly || m.Source == "":
		case m.Type == "volume":
			storage = append(storage, "volume "+path.Join(cmp.Or(volumes[m.Source].Name, m.Source), m.Subpath))
		case m.Type == "bind" && !holdfast.IsSystemPath(path.Clean(m.Source)):
			storage = append(storage, path.Clean(m.Source))
		}
	}
	return storage
}

// checkOrphanWriters returns ErrConflict if spec would start writing to storage that an orphaned
// service, which the deployment keeps, also writes to. current is the service's current release, or
// nil.
func (dp *deployer) checkOrphanWriters(spec *holdfast.Spec, current *holdfast.Release) error {
	if dp.d.RemoveOrphans {
		return nil
	}
	wanted := writes(spec, dp.d.Volumes)
	for _, orphan := range dp.snap.Services.All(dp.d.Name + "/") {
		rel, ok := dp.snap.ReleaseOf(orphan)
		if !ok || orphan.Removing || !dp.d.Orphan(orphan.Name) {
			continue
		}
		for _, storage := range intersect(wanted, writes(&rel.Spec, dp.old.Volumes)) {
			if current == nil || !slices.Contains(writes(&current.Spec, dp.old.Volumes), storage) {
				return holdfast.Errorf(holdfast.ErrConflict, "it would write to %s together with service %s, which is no longer in the Compose file: "+
					"if that is its old name, deploy with --remove-orphans; to run both, define both in the file", storage, orphan.Name)
			}
		}
	}
	return nil
}

// awaitsFormerWriter reports whether a new replica of rel must wait for a replica of a removed
// service that writes to the same storage, and records the reason.
func (w *serviceReconciler) awaitsFormerWriter(rel *holdfast.Release) bool {
	app, _ := w.snap.Apps.Get(w.svc.App)
	wanted := writes(&rel.Spec, app.Volumes)
	if len(wanted) == 0 {
		return false
	}
	for _, other := range w.snap.Services.All(w.svc.App + "/") {
		if !other.Removing {
			continue
		}
		for _, r := range w.replicas[store.ServiceKey(other.App, other.Name)] {
			theirs := w.release(other, r.Release)
			if r.ended() || theirs == nil {
				continue
			}
			if both := intersect(wanted, writes(&theirs.Spec, app.Volumes)); len(both) > 0 {
				w.blocked = obstacle{reason: "waits for " + r.ID + " to stop, which writes to " + both[0]}
				return true
			}
		}
	}
	return false
}
