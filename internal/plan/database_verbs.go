package plan

import (
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/plan/failover"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// findDatabase returns a copy of the database of a service. node, unless it is "", must be one of its members.
func findDatabase(snap *store.Snapshot, app, service, node string) (*holdfast.Database, error) {
	if _, _, err := find(snap, app, service); err != nil {
		return nil, err
	}
	db := snap.DatabaseOf(app, service)
	switch {
	case db == nil:
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "service %s is not a replicated database: see x-holdfast.database", service)
	case node != "" && db.Member(node) == nil:
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "database %s has no member on node %s: see holdfast db status", service, snap.MemberNodeName(db, node))
	}
	return new(*db), nil
}

func databaseAction(db *holdfast.Database, event holdfast.EventType, reason, format string, args ...any) []Action {
	return []Action{{App: db.App, Service: db.Service, Text: fmt.Sprintf(format, args...), Reason: reason, event: event, puts: []any{db}}}
}

// Switchover returns the actions that move a database's primary to the synchronous standby on node, or to any if node is "".
// It returns ErrConflict if there is no such standby, or a failover is in progress.
func Switchover(snap *store.Snapshot, app, service, node string, _ time.Time) ([]Action, error) {
	db, err := findDatabase(snap, app, service, node)
	if err != nil {
		return nil, err
	}
	candidates := slices.DeleteFunc(slices.Clone(db.Sync), func(id string) bool {
		st := snap.NodeStatus(id)
		return node != "" && id != node || st.Dead() || st.Drained
	})
	switch {
	case !db.Open:
		return nil, holdfast.Errorf(holdfast.ErrConflict, "database %s has no primary to switch over from: %s", service, db.Reason)
	case db.Successor != "":
		return nil, holdfast.Errorf(holdfast.ErrConflict, "database %s is already switching over to node %s", service, snap.MemberNodeName(db, db.Successor))
	case node == db.Primary:
		return nil, nil
	case len(candidates) == 0 || !db.Protected || !db.Alone.IsZero():
		return nil, holdfast.Errorf(holdfast.ErrConflict, "a switchover of database %s needs a synchronous standby on a node that is not drained: see holdfast db status", service)
	}
	db.Epoch++
	db.Successor = candidates[0]
	return databaseAction(db, holdfast.DatabaseSwitchover, "requested", "switch database %s over to node %s", service, snap.MemberNodeName(db, db.Successor)), nil
}

// ForcePromotion returns the actions that promote the member on node although it may lack acknowledged commits. The action's
// reason says which. It returns ErrConflict while the database has a working primary, or if the member cannot be promoted.
func ForcePromotion(snap *store.Snapshot, app, service, node string, _ time.Time) ([]Action, error) {
	db, err := findDatabase(snap, app, service, node)
	switch {
	case err != nil:
		return nil, err
	case db.Open:
		return nil, holdfast.Errorf(holdfast.ErrConflict, "database %s has a working primary: use holdfast db switchover, which loses nothing", service)
	}
	st := memberStatus(snap, db, node)
	if st == nil || db.SystemID == "" || !failover.CanForce(st.State) {
		return nil, holdfast.Errorf(holdfast.ErrConflict, "the member on node %s is not running with a complete copy: see holdfast db status", snap.MemberNodeName(db, node))
	}
	var others []string
	for _, m := range db.Members {
		other := memberStatus(snap, db, m.Node)
		if m.Node != node && (other == nil || other.State != holdfast.MemberSealed || other.Position.Compare(st.Position) > 0) {
			others = append(others, snap.MemberNodeName(db, m.Node))
		}
	}
	loss := "no other member has a longer log"
	if len(others) > 0 {
		loss = "commits that only " + strings.Join(others, " or ") + " has are lost"
	}
	if st.State == holdfast.MemberSealed {
		loss += "; its own log ends at " + db.Engine.Position(st.Position)
	}
	db.Forced = node
	return databaseAction(db, holdfast.DatabaseFailover, loss, "force the promotion of database %s on node %s", service, snap.MemberNodeName(db, node)), nil
}

// memberStatus returns the status of the member on node, or nil if it does not run.
func memberStatus(snap *store.Snapshot, db *holdfast.Database, node string) *holdfast.MemberStatus {
	for _, r := range replicasOf(snap, &holdfast.Service{App: db.App, Name: db.Service}) {
		if r.Node == node && !r.ended() && !snap.NodeStatus(node).Dead() {
			return r.st.Database
		}
	}
	return nil
}

// RebuildStandby returns the actions that replace the data of the standby on node with a new copy of the primary's. If its
// volume is missing, it gets a new one. It returns ErrConflict unless another member is the primary.
func RebuildStandby(snap *store.Snapshot, app, service, node string, now time.Time) ([]Action, error) {
	db, err := findDatabase(snap, app, service, node)
	switch {
	case err != nil:
		return nil, err
	case db.Primary == node || db.Phase == holdfast.DatabaseSealing:
		return nil, holdfast.Errorf(holdfast.ErrConflict, "a rebuild copies the primary, which must be on another node: see holdfast db status")
	}
	db.Members = slices.Clone(db.Members)
	db.Member(node).Rebuilds = int(db.Epoch) + 1 // higher than under any earlier membership of this node
	db.Epoch++
	actions := databaseAction(db, holdfast.DatabaseRebuilt, "its data there is deleted once the copy is complete", "rebuild the standby of database %s on node %s", service, snap.MemberNodeName(db, node))
	was := snap.BindingOn(db.Volume, node)
	if was.Node != node || !confirmedMissing(snap, was) {
		return actions, nil
	}
	stops, err := vacate(snap, was, now)
	if err != nil {
		return nil, holdfast.Errorf(holdfast.ErrConflict, "the replica on node %s still runs with the missing volume mounted: stop it with holdfast kill %s.%d, and try again",
			snap.MemberNodeName(db, node), service, db.Member(node).Slot)
	}
	actions[0].Reason = "its volume there is missing, and is created again"
	actions[0].puts = append(actions[0].puts, &holdfast.VolumeBinding{Volume: db.Volume, Node: node, Since: now, Epoch: nextEpoch(snap, &was), PerNode: was.PerNode, Standby: was.Standby})
	return append(actions, stops...), nil
}

// checkDatabase refuses a service that would misuse a database's volume, before anything is stopped. It also adds notes about
// the number of members.
func (dp *deployer) checkDatabase(svc *holdfast.Service, spec *holdfast.Spec, current *holdfast.Release) error {
	for _, volume := range spec.LocalData(dp.d.Volumes).Volumes {
		db := dp.snap.DatabaseIn(volume)
		if db == nil || db.App == dp.d.Name && spec.Database != nil {
			continue
		}
		why := whyReplicated(db, dp.d.Name)
		if why == "" && db.Service != "" && db.Service != spec.Name && !dp.includes(db.Service) && !(dp.d.RemoveOrphans && dp.d.Orphan(db.Service)) {
			why = "volume " + volume + " belongs to database " + db.Service + ", whose primary can move to another node"
		}
		if why == "" && spec.Mode == holdfast.Job {
			why = "volume " + volume + " holds a replicated database, which a job must not change: connect to it by name"
		}
		if why != "" {
			return holdfast.Errorf(holdfast.ErrConflict, "%s", why)
		}
	}
	if spec.Database == nil {
		name, known := strings.CutSuffix(spec.KindReason, " is a database")
		engine := holdfast.DatabaseEngine(name)
		if _, keepsData := spec.DataMount(); keepsData && current == nil && known && holdfast.EngineOf(name) == engine && dp.snap.Nodes.Len() > 1 {
			dp.add(Action{
				App: dp.d.Name, Service: spec.Name, Note: true, Text: "database " + spec.Name + " is down whenever its node is",
				Reason: "for automatic failover, add x-holdfast: {database: " + name + "} and deploy: {replicas: 3}",
			})
		}
		return nil
	}
	if err := checkDataDir(spec); err != nil {
		return err
	}
	volume := dataVolume(dp.d.Volumes, spec)
	if db := dp.snap.DatabaseIn(volume); db != nil && db.Engine != spec.Database.Engine {
		return holdfast.Errorf(holdfast.ErrConflict, "volume %s holds a %s database, which %s cannot run: use a new volume", volume, db.Engine, spec.Database.Engine)
	}
	if db := dp.snap.DatabaseIn(volume); db != nil && db.Version != "" && spec.Database.Version != "" && db.Version != spec.Database.Version {
		return holdfast.Errorf(holdfast.ErrConflict, "volume %s has data of major version %s, and the image has version %s: "+
			"to upgrade, add a second database service with the new image and a new volume, copy the data with a dump, and switch the clients to it",
			volume, db.Version, spec.Database.Version)
	}
	if held := dp.snap.DatabaseOf(svc.App, svc.Name); held != nil && held.Volume != volume {
		if _, exists := dp.snap.VolumeBindings.Get(volume); !exists {
			dp.add(Action{
				App: dp.d.Name, Service: spec.Name, Note: true, Text: "database " + spec.Name + " starts empty, because volume " + volume + " does not exist",
				Reason: "its current data stays in volume " + held.Volume,
			})
		}
	}
	running := DatabaseReplicas(dp.snap, &holdfast.Service{App: svc.App, Name: svc.Name, HostPaths: svc.HostPaths}, spec)
	if changed := current == nil || current.Spec.Database == nil || current.Spec.Replicas != spec.Replicas; changed && running < spec.Replicas {
		dp.add(Action{
			App: dp.d.Name, Service: spec.Name, Note: true, Text: fmt.Sprintf("database %s runs %d of its %d replicas", spec.Name, running, spec.Replicas),
			Reason: "each needs its own node, with the files that it mounts; standbys are added when nodes join",
		})
	}
	return nil
}

// checkDataDir returns ErrInvalid unless the data directory, if it is known, is on the database's volume.
func checkDataDir(spec *holdfast.Spec) error {
	dir := spec.Database.DataDir
	if dir == "" {
		return nil
	}
	data, _ := spec.DataMount()
	innermost := ""
	targets := slices.Clone(spec.ImageVolumes)
	for _, m := range spec.Mounts {
		targets = append(targets, m.Target)
	}
	for _, target := range targets {
		if target = path.Clean(target); strings.HasPrefix(dir+"/", target+"/") && len(target) > len(innermost) {
			innermost = target
		}
	}
	if innermost == data.Target {
		return nil
	}
	if innermost == "" {
		innermost = dir
	}
	return holdfast.Errorf(holdfast.ErrInvalid, "the data directory %s is not on volume %s, which is mounted at %s: mount the volume at %s", dir, data.Source, data.Target, innermost)
}
