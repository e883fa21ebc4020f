package server

import (
	"cmp"
	"slices"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// This file reduces a snapshot to the parts of an api.Overview.

func summarizeNodes(snap *store.Snapshot) []api.NodeSummary {
	out := []api.NodeSummary{}
	leader, _ := snap.Leader("control")
	for id, n := range snap.Nodes.All("") {
		if snap.Removed(id) {
			continue
		}
		st := snap.NodeStatus(id)
		v := api.NodeSummary{
			Name: n.Name, ID: id, Version: n.Version, Role: cmp.Or(st.Role, holdfast.RoleMember), Leader: id == leader,
			Liveness: cmp.Or(st.Liveness, holdfast.Alive), Drained: st.Drained, Degraded: st.Degraded.Reason, CPUs: n.CPUs, MemBytes: n.MemBytes,
		}
		if n.Address.IsValid() {
			v.Address = n.Address.String()
		}
		out = append(out, v)
	}
	for name := range kubernetesMachines(snap) {
		out = append(out, api.NodeSummary{Name: name})
	}
	slices.SortFunc(out, func(a, b api.NodeSummary) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

// kubernetesMachines returns the names of the Kubernetes nodes that have a replica's pod.
func kubernetesMachines(snap *store.Snapshot) map[string]bool {
	names := map[string]bool{}
	for _, st := range snap.Statuses.All("") {
		if st.Pod.Node != "" && !st.State.Ended() {
			names[st.Pod.Node] = true
		}
	}
	return names
}

func summarizeServices(snap *store.Snapshot, c caller) []api.ServiceSummary {
	out := []api.ServiceSummary{}
	var replicas []api.ReplicaView // reused: the views are large, and no summary refers to them
	for _, svc := range snap.Services.All("") {
		rel, ok := snap.ReleaseOf(svc)
		if !ok || !c.sees(svc.App) {
			continue
		}
		replicas = replicas[:0]
		for _, r := range snap.Replicas.All(svc.App + "-" + svc.Name + "-") {
			if r.App == svc.App && r.Service == svc.Name {
				replicas = append(replicas, viewReplica(snap, r))
			}
		}
		slices.SortFunc(replicas, compareReplicas)
		out = append(out, summarizeService(snap, viewService(snap, svc, replicas), &rel.Spec))
	}
	return out
}

func summarizeService(snap *store.Snapshot, v api.ServiceView, spec *holdfast.Spec) api.ServiceSummary {
	out := api.ServiceSummary{
		App: v.App, Name: v.Name, Kind: v.Kind, KindReason: v.KindReason, Mode: v.Mode, Image: v.Image, Release: v.Release,
		Desired: v.Desired, Ready: v.Ready, Updated: v.Updated, Finished: v.Finished, Stopped: v.Stopped, Paused: v.Paused,
		Routed: len(v.Routes) > 0, Waiting: v.Backoff.Reason, Rollout: v.Rollout, Fleet: v.Fleet, Replicas: []api.ReplicaSummary{},
	}
	if v.Scaling != nil {
		if out.Autoscaler = "active"; v.Scale != nil {
			out.Autoscaler = "overridden"
		}
	}
	if spec.Sessions != nil {
		out.Sessions = spec.Sessions.Mode
	}
	if v.Database != nil && spec.Database != nil {
		out.Database = summarizeDatabase(snap, &v, spec.Database)
		if out.Desired > 0 { // a member on a dead node is missing, although no rollout waits for it
			out.Desired = max(out.Desired, len(v.Database.Members))
		}
	}
	for i := range v.Replicas {
		r := &v.Replicas[i]
		replaced := i+1 < len(v.Replicas) && v.Replicas[i+1].Slot == r.Slot || r.Desired == holdfast.Stop
		if r.Status.State == holdfast.Stopped || r.Status.State == holdfast.Failed && replaced {
			continue
		}
		node := r.Status.Pod.Node
		if !holdfast.IsVirtual(r.Node) {
			node = snap.NodeName(r.Node)
		}
		out.Replicas = append(out.Replicas, api.ReplicaSummary{
			ID: r.ID, Node: node, Release: r.Release, State: cmp.Or(r.Status.State, holdfast.Assigned), Ready: r.Status.Ready && r.Desired == holdfast.Run,
			Unhealthy: r.Status.Unhealthy, Reason: r.Status.Reason, Restarts: r.Restarts, Clients: r.Clients, Allocated: r.Allocation != nil,
		})
	}
	return out
}

func summarizeDatabase(snap *store.Snapshot, v *api.ServiceView, spec *holdfast.DatabaseSpec) *api.DatabaseSummary {
	db := v.Database
	out := &api.DatabaseSummary{
		Engine: db.Engine, Version: db.Version, Writable: db.Open && db.Alone.IsZero(), Protected: db.CanFailOver(),
		Reason: cmp.Or(db.Reason, db.FailoverRisk()), Members: []api.MemberSummary{},
	}
	if db.Open && !out.Writable {
		out.Reason = "commits wait for a standby"
	}
	reports := map[string]holdfast.MemberStatus{} // by node
	for _, r := range v.Replicas {
		if r.Status.Database != nil && !r.Status.State.Ended() && r.Status.State != holdfast.Unknown {
			reports[r.Node] = *r.Status.Database
		}
	}
	if spec.Backup != nil {
		out.Backup = new(reports[db.Primary].Backup)
	}
	for _, m := range db.Members {
		member := api.MemberSummary{
			Node: snap.MemberNodeName(db, m.Node), State: reports[m.Node].State, Primary: db.Open && m.Node == db.Primary, Sync: slices.Contains(db.Sync, m.Node),
		}
		if lag, connected := reports[db.Primary].Lag[m.Node]; connected && member.State != "" {
			member.LagBytes = &lag
		}
		out.Members = append(out.Members, member)
	}
	return out
}

func summarizeVolumes(snap *store.Snapshot, c caller) []api.VolumeSummary {
	out := []api.VolumeSummary{}
	for _, b := range snap.VolumeBindings.All("") {
		if db := snap.DatabaseIn(b.Volume); b.Lineage != "" || db != nil && db.Service != "" || !c.seesVolume(snap, b.Volume) {
			continue
		}
		v := api.VolumeSummary{Name: b.Volume, Missing: b.Missing, Replication: ViewReplication(snap, b.Volume)}
		if !holdfast.IsVirtual(b.Node) {
			v.Node = snap.NodeName(b.Node)
		}
		for _, backup := range snap.Backups.All(store.BackupKey(b.Volume, "")) {
			if backup.Node != b.Node && (!b.PerNode || backup.From == b.Node) && plan.UsableCopy(snap, backup) {
				v.Copies = append(v.Copies, api.VolumeCopy{Node: snap.NodeName(backup.Node), Taken: backup.Taken})
			}
		}
		out = append(out, v)
	}
	return out
}
