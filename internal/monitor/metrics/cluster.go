package metrics

import (
	"strconv"
	"time"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/plan/alert"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func nodes(s sink, snap *store.Snapshot) {
	for id, n := range snap.Nodes.All("") {
		if snap.Removed(id) {
			continue
		}
		s, st := s.with("node", n.Name), snap.NodeStatus(id)
		s.gauge("node_alive", "0 if the node has been declared dead.", number(!st.Dead()))
		s.gauge("node_degraded", "1 if the node has found a fault in its disks or its network.", number(st.IsDegraded()))
		s.gauge("node_member", "1 for a member, and 0 for a worker.", number(st.Role != holdfast.RoleWorker))
		s.gauge("node_drained", "1 if the node is drained.", number(st.Drained))
		if !n.Pod {
			s.gauge("node_cpu_cores", "The node's CPUs.", n.CPUs)
			s.gauge("node_memory_bytes", "The node's memory.", float64(n.MemBytes))
		}
	}
}

func services(s sink, snap *store.Snapshot) {
	for _, c := range plan.Census(snap) {
		s := s.with("app", c.App, "service", c.Name)
		s.gauge("service_desired_replicas", "Replicas that should be ready; for a fleet, the spare servers.", float64(c.Desired))
		s.gauge("service_ready_replicas", "Replicas that are ready.", float64(c.Ready))
		s.gauge("service_restarts", "Restarts of the current replicas. A new release starts from 0.", float64(c.Restarts))
		s.gauge("service_release", "Number of the desired release.", float64(c.Release))
	}
}

func databases(s sink, snap *store.Snapshot) {
	for _, db := range snap.Databases.All("") {
		if db.Service == "" {
			continue
		}
		s := s.with("app", db.App, "service", db.Service)
		s.gauge("database_writable", "1 if the database has a primary that can commit.", number(db.Open && db.Alone.IsZero()))
		s.gauge("database_protected", "1 if each commit is on two nodes, so that failover is automatic.", number(db.CanFailOver()))
		s.gauge("database_timeline", "Increases with each promotion.", float64(db.Timeline))
		var primary holdfast.MemberStatus
		if st, ok := snap.Statuses.Get(db.Replica); ok && st.Database != nil {
			primary = *st.Database
		}
		if b := primary.Backup; b != (holdfast.BackupStatus{}) {
			s.gauge("database_last_backup_timestamp_seconds", "When the newest backup finished; 0 if none has. Absent without backups or a primary.", seconds(b.Last))
			s.gauge("database_backup_failing", "1 if the last attempt to take a backup or archive the log failed.", number(b.Error != ""))
		}
		if at := primary.Backup.Archived; !at.IsZero() {
			s.gauge("database_log_archived_timestamp_seconds", "All commits before this time are in the backups' log; PostgreSQL only.", seconds(at))
		}
		for _, m := range db.Members {
			if snap.Removed(m.Node) { // another node may have its name
				continue
			}
			s := s.with("node", snap.NodeName(m.Node))
			s.gauge("database_primary", "1 for the member that clients are routed to, and 0 for the others.", number(db.Open && m.Node == db.Primary))
			if bytes, connected := primary.Lag[m.Node]; connected {
				s.gauge("database_replication_lag_bytes", "Log that a connected standby has yet to replay.", float64(bytes))
			}
		}
	}
}

func replicatedVolume(s sink, snap *store.Snapshot, rv *holdfast.ReplicatedVolume) {
	primary := snap.CopyOn(rv, rv.Primary)
	s.gauge("volume_writable", "1 if the replicated volume has a primary that can write.", number(rv.Open && rv.Alone.IsZero()))
	s.gauge("volume_protected", "1 if each synced write is on two nodes, so that failover is automatic.", number(snap.IsReplicated(rv.Volume) && rv.CanFailOver()))
	if primary.Mount.Mounted {
		s.gauge("volume_size_bytes", "Space that files can use in the replicated volume.", float64(primary.Mount.Size))
		s.gauge("volume_used_bytes", "Used space of the replicated volume's file system.", float64(primary.Mount.Used))
	}
	for _, m := range rv.Members {
		if snap.Removed(m.Node) { // another node may have its name
			continue
		}
		s, c := s.with("node", snap.NodeName(m.Node)), snap.CopyOn(rv, m.Node)
		s.gauge("volume_primary", "1 for the copy that services use, and 0 for the others.", number(rv.Open && m.Node == rv.Primary))
		s.gauge("volume_scrub_timestamp_seconds", "When all checksums of the copy were last verified; 0 if never.", seconds(c.Scrubbed))
		s.gauge("volume_repaired_blocks", "Corrupt blocks that were replaced since the copy was opened.", float64(c.Repaired))
		if bytes, connected := primary.Lag[m.Node]; connected {
			s.gauge("volume_replication_lag_bytes", "Data that a connected standby has yet to resynchronize.", float64(bytes))
		}
	}
}

func volumes(s sink, snap *store.Snapshot) {
	for _, rv := range snap.ReplicatedVolumes.All("") {
		if !rv.Removed {
			replicatedVolume(s.with("app", rv.App, "volume", rv.Volume), snap, rv)
		}
	}
	for _, b := range snap.Backups.All("") {
		if b.Snapshot != "" && !snap.Removed(b.Node) {
			s.gauge("volume_snapshot_timestamp_seconds", "When the newest snapshot of a volume that a node stores was taken.", seconds(b.Taken),
				"app", plan.OwnerOf(snap, b.Volume), "volume", b.Volume, "node", snap.NodeName(b.Node), "copy", strconv.FormatBool(b.Copy()))
		}
	}
}

func monitoring(s sink, snap *store.Snapshot) {
	for _, a := range alert.Firing(snap, time.Now()) {
		s.gauge("alert", "1 for each alert that holdfast cluster alerts lists.", 1,
			"name", a.Name, "severity", string(a.Severity), "app", a.App, "service", a.Service, "volume", a.Volume, "node", a.Node, "object", a.Object)
	}
	for name, w := range snap.Webhooks.All("") {
		s.gauge("webhook_queued_notifications", "Notifications that wait for delivery.", float64(len(w.Outbox.Queue)), "webhook", name)
	}
	for _, u := range snap.Principals.All("user/") {
		if u.Role == holdfast.RoleMetrics && u.Removed.IsZero() {
			s.expiry("user", u.Name, u.Until)
		}
	}
}
