// Package metrics exports the cluster's state to Prometheus. Every node reports the same values.
package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/store"
)

func describe(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("holdfast_database_"+name, help, append([]string{"app", "service"}, labels...), nil)
}

var (
	writable  = describe("writable", "1 if the database has a primary that can commit.")
	protected = describe("protected", "1 if each commit is on two nodes, so that failover is automatic.")
	timeline  = describe("timeline", "Increases with each promotion.")
	primary   = describe("primary", "1 for the member that clients are routed to, and 0 for the others.", "node")
	lag       = describe("replication_lag_bytes", "Log that a connected standby has yet to replay.", "node")
	backedUp  = describe("last_backup_timestamp_seconds", "When the newest backup finished; 0 if none has. Absent without backups or a primary.")
	archived  = describe("log_archived_timestamp_seconds", "All commits before this time are in the backups' log; PostgreSQL only.")
	failing   = describe("backup_failing", "1 if the last attempt to take a backup or archive the log failed.")
)

// Databases collects the state of replicated databases from the snapshot that it returns.
type Databases func() *store.Snapshot

// Describe implements prometheus.Collector.
func (Databases) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{writable, protected, timeline, primary, lag, backedUp, archived, failing} {
		out <- d
	}
}

// Collect implements prometheus.Collector.
func (snapshot Databases) Collect(out chan<- prometheus.Metric) {
	snap := snapshot()
	number := map[bool]float64{true: 1}
	for _, db := range snap.Databases.All("") {
		if db.Service == "" {
			continue
		}
		gauge := func(d *prometheus.Desc, value float64, labels ...string) {
			out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, value, append([]string{db.App, db.Service}, labels...)...)
		}
		gauge(writable, number[db.Open && db.Alone.IsZero()])
		gauge(protected, number[db.Protected])
		gauge(timeline, float64(db.Timeline))
		if st, ok := snap.Statuses.Get(db.Replica); ok && st.Database != nil && st.Database.Backup != (holdfast.BackupStatus{}) {
			gauge(backedUp, float64(max(st.Database.Backup.Last.Unix(), 0)))
			if at := st.Database.Backup.Archived; !at.IsZero() {
				gauge(archived, float64(at.Unix()))
			}
			gauge(failing, number[st.Database.Backup.Error != ""])
		}
		for _, m := range db.Members {
			if snap.Removed(m.Node) { // another node may have its name
				continue
			}
			gauge(primary, number[db.Open && m.Node == db.Primary], snap.NodeName(m.Node))
			if st, ok := snap.Statuses.Get(db.Replica); ok && st.Database != nil {
				if bytes, connected := st.Database.Lag[m.Node]; connected {
					gauge(lag, float64(bytes), snap.NodeName(m.Node))
				}
			}
		}
	}
}
