package safety

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	replicateData = "keep data in a named volume with x-holdfast: {replicas: 3}, or on shared storage"
	seeVolumes    = "see holdfast volume ls"
)

// replication is the state of the volumes of a service whose local data is all replicated.
type replication struct {
	volumes []*holdfast.ReplicatedVolume
	targets []string // live nodes that have a standby of each volume, and the service's read-only paths
	risk    string   // why a failover would not succeed; "" if it would
}

// replicationOf returns nil unless spec, a release of svc, has replicated volumes and no other local data.
func replicationOf(snap *store.Snapshot, svc *holdfast.Service, spec *holdfast.Spec) *replication {
	app, ok := snap.Apps.Get(svc.App)
	if !ok || snap.ReplicatedVolumes.Len() == 0 {
		return nil
	}
	local, r := spec.LocalData(app.Volumes), &replication{}
	if len(local.Volumes) == 0 || len(local.Anonymous) > 0 || slices.ContainsFunc(local.Paths, func(p holdfast.HostPath) bool { return p.Writable }) {
		return nil
	}
	among := func(nodes []string) {
		r.targets = slices.DeleteFunc(r.targets, func(node string) bool { return !slices.Contains(nodes, node) })
	}
	for i, volume := range local.Volumes {
		rv := snap.ReplicatedVolume(volume)
		if rv == nil || !snap.IsReplicated(volume) {
			return nil
		}
		standbys := liveVoters(snap, rv)
		if r.volumes = append(r.volumes, rv); i == 0 {
			r.targets = slices.Clone(standbys)
		}
		among(standbys)
		switch {
		case !rv.CanFailOver():
			r.risk = "volume " + volume + " cannot fail over: " + cmp.Or(rv.FailoverRisk(), "it stores writes on one node only")
		case len(standbys) < len(rv.Voters):
			r.risk = "a standby of volume " + volume + " is down"
		}
	}
	for _, p := range local.Paths {
		among(svc.HostPath(p.Path).Nodes)
	}
	if len(r.targets) == 0 {
		r.risk = cmp.Or(r.risk, "no other node has all that it mounts")
	}
	return r
}

func liveVoters(snap *store.Snapshot, rv *holdfast.ReplicatedVolume) []string {
	return slices.DeleteFunc(slices.Clone(rv.Voters), func(node string) bool { return snap.NodeStatus(node).Dead() || snap.Removed(node) })
}

// gatherVolume records whether a volume is, or is to be, replicated. It reports whether two nodes have each synced write.
func (f *facts) gatherVolume(snap *store.Snapshot, declared map[string]holdfast.Volume, volume string) (protected bool) {
	wanted := false
	for _, v := range declared {
		wanted = wanted || v.Name == volume && v.Replication != nil
	}
	f.replicates = f.replicates || wanted
	rv := snap.ReplicatedVolume(volume)
	switch {
	case rv == nil || !snap.IsReplicated(volume):
		return wanted && snap.OnKubernetes() // the administrator has named a class that replicates
	case !rv.Open:
		f.down = cmp.Or(f.down, "volume "+volume+" has no primary: "+rv.Reason)
	case !rv.Alone.IsZero():
		f.down = cmp.Or(f.down, "writes to volume "+volume+" wait for a standby")
	}
	f.needsStandby = f.needsStandby || rv.Protected
	return rv.Protected && len(liveVoters(snap, rv)) == len(rv.Voters)
}

// dataRemedy returns the advice for a service whose data does not outlive its node.
func (f *facts) dataRemedy() string {
	switch {
	case f.spec.Database != nil:
		return addStandbys
	case f.spec.Mode == holdfast.Global || slices.ContainsFunc(f.spec.Mounts, func(m holdfast.Mount) bool { return m.PerSlot }):
		return "use shared storage or a service that replicates its data, and take snapshots"
	case f.replicates && f.nodes < 3:
		return f.quorumRemedy()
	case f.replicates:
		return seeVolumes
	}
	return replicateData
}

// volumesWithoutNode predicts the loss of the node that has the primary copies. until says how an outage would end.
func (f *facts) volumesWithoutNode(o *Outcome, until string) {
	switch {
	case !f.spareMember():
		o.fails(until+": quorum would be lost", f.quorumRemedy())
	case f.replication.risk != "":
		o.fails("until the primary is back: "+f.replication.risk, seeVolumes)
	case f.noRoom:
		o.fails(until+": it fits on no other node that has a copy", "relax its reservations and constraints")
	case f.noImage != nil:
		f.lacksImage(o, until)
	default:
		o.Until = fmt.Sprintf("for %v to detect it, then about 1s for the failover and %s", f.detection(), f.startTime())
	}
}

// volumesWithoutStandby predicts the loss of a node other than that of the primary copies.
func (f *facts) volumesWithoutStandby(o *Outcome, snap *store.Snapshot, node string) {
	o.Until = "not at all: the primary is on another node"
	for _, rv := range f.replication.volumes {
		lag := snap.CopyOn(rv, rv.Primary).Lag
		current := func(other string) bool {
			behind, connected := lag[other]
			return other != node && connected && behind == 0
		}
		switch {
		case !slices.Contains(rv.Voters, node) || slices.ContainsFunc(liveVoters(snap, rv), current):
		case rv.Replication.Durability == holdfast.DurabilityPreferred && f.spareMember():
			o.Until = "for a few seconds, until the primary continues without a standby"
		default:
			o.fails("until another standby is current: writes need two nodes", "keep three copies on three nodes: "+seeVolumes)
			return
		}
	}
	if !f.spareMember() && f.sessionHosts > 0 {
		o.fails("until quorum is back: the session store needs it", f.quorumRemedy())
	}
}
