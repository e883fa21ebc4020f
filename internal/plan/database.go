package plan

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/plan/failover"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// This file connects a database service to package failover. A member is a slot that is tied to a node. The ordinary
// reconciliation creates, replaces and updates its replicas.

// databaseState is a database service's part of a plan.
type databaseState struct {
	holdfast.Database // including this plan's changes
	membership
}

const (
	// disturbAfter is how long a failover may take before an update replaces members, in case their release is the obstacle.
	disturbAfter = 5 * time.Second
	// stuckAfter is how long a failover may take before the service is reported as needing intervention.
	stuckAfter = 30 * time.Second
)

// dataVolume returns the cluster-wide name of the volume with a database's data, or "".
func dataVolume(volumes map[string]holdfast.Volume, spec *holdfast.Spec) string {
	m, _ := spec.DataMount()
	return volumes[m.Source].Name
}

// database advances the service's database, if it has one. It reports false if the service must wait, because replication is
// being turned off or another service still uses the volume.
func (w *serviceReconciler) database() bool {
	spec := &w.target.Spec
	if spec.Database == nil && w.snap.Databases.Len() == 0 {
		return true
	}
	app, _ := w.snap.Apps.Get(w.svc.App)
	volume := dataVolume(app.Volumes, spec)
	if held := w.snap.DatabaseOf(w.svc.App, w.svc.Name); held != nil && (spec.Database == nil || held.Volume != volume) {
		w.leaveDatabase(held)
		return false
	}
	if spec.Database == nil {
		return w.takeOverVolumes()
	}
	if !w.attachDatabase(volume) {
		return false
	}
	w.db.membership = planMembers(w.snap, &w.svc, spec, &w.db.Database, w.now)
	for _, m := range w.db.Members {
		if st := w.nodeStatus(m.Node); st.Dead() {
			w.wake(st.Since.Add(rebuildAfter))
		}
	}
	w.stepDatabase(w.svc.DesiredReplicas(spec) == 0)
	w.removeMembers()
	if db := w.db; db.Phase != holdfast.DatabaseActive && !w.svc.Stopped && w.due(db.Since.Add(stuckAfter)) {
		w.late = db.Reason
	}
	return true
}

// attachDatabase sets w.db to the record of volume, creating it if necessary. It reports false while another service has it.
func (w *serviceReconciler) attachDatabase(volume string) bool {
	db, exists := w.snap.Databases.Get(store.DatabaseKey(w.svc.App, volume))
	other := w.snap.DatabaseIn(volume)
	switch {
	case volume == "":
		w.blocked = obstacle{reason: "the app no longer has the volume of its database", permanent: true}
	case other != nil && other.App != w.svc.App:
		w.blocked = obstacle{reason: whyReplicated(other, w.svc.App), permanent: true}
	case !exists || superseded(w.snap, db):
		w.db = &databaseState{Database: holdfast.Database{
			App: w.svc.App, Volume: volume, Service: w.svc.Name, Engine: w.target.Spec.Database.Engine, ID: w.secret(1), Password: w.secret(4),
			Epoch: 1, Phase: holdfast.DatabaseActive, Since: w.now, Reason: "the primary is starting",
		}}
		w.addDatabase(failover.Change{Text: "replicate volume " + volume, Reason: "service " + w.svc.Name + " is a database"})
	case db.Service == "":
		w.db = &databaseState{Database: *db}
		w.db.Service = w.svc.Name
		w.addDatabase(failover.Change{Text: "resume the database in volume " + volume, Reason: "service " + w.svc.Name + " mounts it"})
	case db.Service == w.svc.Name:
		w.db = &databaseState{Database: *db}
	default:
		w.blocked = obstacle{reason: "waits for service " + db.Service + " to release the database in volume " + volume}
	}
	return w.db != nil
}

// superseded reports whether db describes nothing any more: its volume was removed, or was recovered or imported after all its
// nodes were.
func superseded(snap *store.Snapshot, db *holdfast.Database) bool {
	h, bound := snap.VolumeBindings.Get(db.Volume)
	return !snap.HasCopy(db) && (!bound || !gone(snap, h.Node))
}

// reapDatabases deletes the unused records of superseded databases.
func (p *planner) reapDatabases() {
	var old []any
	for _, db := range p.snap.Databases.All("") {
		if _, deployed := p.snap.Apps.Get(db.App); !deployed && superseded(p.snap, db) {
			old = append(old, db)
		}
	}
	p.deleteRecords(old, "database records", "their volumes are gone")
}

// secret returns 64 random bits per word, in hexadecimal.
func (p *planner) secret(words int) (text string) {
	for range words {
		text += fmt.Sprintf("%016x", p.random.Uint64())
	}
	return text
}

// addDatabase adds an action that writes the database's record.
func (w *serviceReconciler) addDatabase(c failover.Change) {
	record := w.db.Database
	w.add(Action{App: w.svc.App, Service: w.svc.Name, Text: c.Text, Reason: c.Reason, Quiet: c.Event == "", event: c.Event, puts: []any{&record}})
}

func (w *serviceReconciler) stepDatabase(stopped bool) {
	in := failover.Input{Stopped: stopped, Now: w.now}
	if !stopped {
		if spec := w.target.Spec.Database; spec != nil {
			in.Durability, in.Standbys, in.Updating = spec.Durability, w.db.vacancies > 0, w.mayUpdate()
		}
		for _, member := range w.db.Members {
			m := w.observeMember(member.Node)
			if m.Node != w.db.Primary && !m.Leaving {
				in.Standbys = true
				in.Updating = in.Updating && (m.Down != "" || !m.Outdated && slices.Contains(w.db.Sync, m.Node))
			}
			in.Members = append(in.Members, m)
		}
	}
	result := failover.Step(w.db.Database, in)
	w.db.Database = result.Database
	w.wake(result.Wake)
	for _, c := range result.Changes {
		w.addDatabase(c)
	}
}

// isMember reports whether r runs a release with replication.
func (w *serviceReconciler) isMember(r *replica) bool {
	rel := w.release(&w.svc, r.Release)
	return rel != nil && rel.Spec.Database != nil
}

func (w *serviceReconciler) observeMember(node string) failover.Member {
	m := failover.Member{Node: node, Name: w.snap.NodeName(node), Leaving: slices.Contains(w.db.leaving, node), Drained: w.nodeStatus(node).Drained}
	if at := w.at(node); at.node == nil || at.status.Dead() {
		m.Down = "the node is dead"
		return m
	}
	for _, other := range w.db.Members {
		if w.nodeStatus(node).CannotReach(w.nodeStatus(other.Node)) {
			m.Unreachable = append(m.Unreachable, other.Node)
		}
	}
	if h := w.snap.BindingOn(w.db.Volume, node); h.Node == node && h.Missing {
		m.Down = "volume " + h.Volume + " is missing"
		return m
	}
	for _, r := range w.all {
		if r.Node == node && !r.ended() && w.isMember(r) {
			m.Replica, m.Stopping, m.Outdated = r.ID, r.Desired == holdfast.Stop, r.Release != w.svc.Release
			m.Name, m.Drained = cmp.Or(r.st.Pod.Node, m.Name), m.Drained || r.st.Pod.Cordoned
			if m.Status = (holdfast.MemberStatus{}); r.st.Database != nil {
				m.Status = *r.st.Database
			}
		}
	}
	if b := w.svc.Backoff; m.Replica == "" && b.NoCapacity && b.Lost {
		m.Down = "its replica cannot be placed"
	}
	return m
}

// closeDatabase prepares the database of a service that is being removed for the end of its replicas.
func (w *serviceReconciler) closeDatabase() {
	if db := w.snap.DatabaseOf(w.svc.App, w.svc.Name); db != nil {
		w.db = &databaseState{Database: *db}
		w.stepDatabase(true)
	}
}

// leaveDatabase stops the members of a database that the service no longer replicates, and then releases its record.
func (w *serviceReconciler) leaveDatabase(held *holdfast.Database) {
	if held.Phase != holdfast.DatabaseActive && !w.due(held.Since.Add(stuckAfter)) { // only a primary's copy can run on its own
		w.db = &databaseState{Database: *held}
		w.stepDatabase(false)
		return
	}
	w.closeDatabase()
	waiting := false
	for _, r := range w.all {
		if r.alive() && w.isMember(r) {
			w.stop(r, "the service no longer replicates volume "+held.Volume)
		}
		// An unreachable standby cannot commit, so it may remain.
		if !r.ended() && w.isMember(r) && (!r.unreachable() || r.Node == held.Primary) {
			waiting, w.blocked = true, obstacle{reason: "waits for " + r.ID + " to stop"}
		}
	}
	if !waiting {
		w.clearScale()
		w.db.Service = ""
		w.addDatabase(failover.Change{Text: "release the database in volume " + held.Volume, Reason: "its members have stopped"})
	}
}

// clearScale drops a manual replica count when a service stops being a replicated database. Its replicas would share one volume.
func (w *serviceReconciler) clearScale() {
	if w.svc.Scale != nil && w.target.Spec.Database == nil {
		w.svc.Scale = nil
		w.add(serviceAction(&w.svc, holdfast.ServiceScaled, "it is no longer replicated", "scale service %s to %d", w.svc.Name, w.target.Spec.Replicas))
	}
}

// takeOverVolumes turns off replication for the volumes that an ordinary service mounts, which then uses the primary's copy. It
// reports whether none is replicated.
func (w *serviceReconciler) takeOverVolumes() bool {
	for _, volume := range localData(w.snap, w.svc.App, &w.target.Spec).Volumes {
		db := w.snap.DatabaseIn(volume)
		if db == nil {
			if old, ok := w.snap.Databases.Get(store.DatabaseKey(w.svc.App, volume)); ok && superseded(w.snap, old) {
				w.deleteRecords([]any{old}, "database record", "its volume is gone")
			}
			continue
		}
		if why := whyReplicated(db, w.svc.App); why != "" || db.Service != "" {
			w.blocked = obstacle{reason: cmp.Or(why, "waits for service "+db.Service+" to release the database in volume "+volume), permanent: why != ""}
			return false
		}
		w.bindPrimary(db)
		w.add(Action{
			App: w.svc.App, Service: w.svc.Name, Text: "stop replicating volume " + volume, event: holdfast.DatabaseUnprotected,
			Reason: "service " + w.svc.Name + " uses the copy on node " + w.snap.NodeName(db.Primary), deletes: []any{db},
		})
		return false
	}
	return true
}

// whyReplicated returns why an ordinary service of app may not take over the volume of db, or "".
func whyReplicated(db *holdfast.Database, app string) string {
	switch {
	case db.App != app:
		return "volume " + db.Volume + " holds a replicated database of app " + db.App
	case db.Phase != holdfast.DatabaseActive:
		return "the database in volume " + db.Volume + " has no primary: deploy it with x-holdfast.database until holdfast db status shows one"
	}
	return ""
}

// bindPrimary keeps the cluster-wide binding of a database's volume on its primary, so that snapshots, one-off runs and an
// ordinary service find the current data. The other members have per-node bindings.
func (w *serviceReconciler) bindPrimary(db *holdfast.Database) {
	was, bound := w.snap.VolumeBindings.Get(db.Volume)
	if db.Primary == "" || db.Phase != holdfast.DatabaseActive || bound && was.Node == db.Primary {
		return
	}
	a := Action{App: db.App, Service: w.svc.Name, Text: "bind volume " + db.Volume + " to node " + db.Primary, Reason: "the primary is there", Quiet: true}
	next := holdfast.VolumeBinding{Volume: db.Volume, Node: db.Primary, Since: w.now}
	if own := w.snap.BindingOn(db.Volume, db.Primary); own.Node == db.Primary {
		next, a.deletes = own, []any{&own}
		next.PerNode, next.Standby = false, false
	}
	if a.puts = []any{&next}; bound {
		former := *was
		former.PerNode, former.Standby = true, true
		a.puts = append(a.puts, &former)
	}
	w.add(a)
}

// mayReplaceMember reports whether an update may stop r now. A primary that has standbys is switched over first.
func (w *serviceReconciler) mayReplaceMember(r *replica) bool {
	switch db := w.db; {
	case db == nil || !w.isMember(r):
		return true
	case !db.Open:
		return w.due(db.Since.Add(disturbAfter))
	case r.Node == db.Primary:
		return len(db.Members) == 1
	default:
		return db.Successor == ""
	}
}

// isFormerMember reports whether r is an unreachable standby of a database that the service no longer replicates. It cannot
// commit, so it does not hold its slot.
func (w *serviceReconciler) isFormerMember(r *replica) bool {
	return w.db == nil && r.Desired == holdfast.Stop && r.unreachable() && w.isMember(r)
}

// copying reports whether r is a member that receives or replays data, which takes as long as the data requires.
func (r *replica) copying() bool {
	st := r.st.Database
	return st != nil && (st.State == holdfast.MemberCloning || st.State == holdfast.MemberRewinding || st.State == holdfast.MemberCatchingUp && st.Detail == "")
}

// sameDatabase reports whether release replicates the volume that the desired release does.
func (w *serviceReconciler) sameDatabase(release int) bool {
	app, _ := w.snap.Apps.Get(w.svc.App)
	spec := &w.release(&w.svc, release).Spec
	return spec.Database != nil && dataVolume(app.Volumes, spec) == w.db.Volume
}
