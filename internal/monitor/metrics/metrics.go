// Package metrics exports a node's measurements and the cluster's state to Prometheus. The gateway exports its own.
package metrics

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/holdfast/holdfast/internal/monitor/health"
	"github.com/holdfast/holdfast/internal/monitor/usage"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// queryTimeout limits each query of another process. If one fails, only its metrics are absent.
const queryTimeout = 2 * time.Second

// Collector is the prometheus.Collector of a node. All fields are required.
type Collector struct {
	health.Probes
	Version    string
	Snapshot   func() *store.Snapshot
	IsMember   func() bool
	Stale      func() (confirmed time.Time, stale bool)
	LastBackup func() int64 // see health.Reporter
	Use        func() []usage.ServiceUse
	Sessions   func(context.Context) ([]holdfast.SessionStatus, error) // of this node's session store
}

// Describe implements prometheus.Collector. It describes nothing, so that each metric is declared only where it is measured.
func (Collector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector. Only a member with a quorum reports the cluster's state: a worker has part of it,
// and stale state would look healthy.
func (c Collector) Collect(out chan<- prometheus.Metric) {
	s := sink{out: out, seen: map[string]bool{}}
	_, stale := c.Stale()
	s.gauge("build_info", "Always 1.", 1, "version", c.Version)
	s.gauge("quorum", "1 if this node reaches a quorum.", number(!stale))
	if at := c.LastBackup(); at != 0 {
		s.gauge("cluster_last_backup_timestamp_seconds", "When this node took its newest scheduled backup of the cluster.", float64(at))
	}
	c.resources(s)
	c.certificates(s)
	c.sessions(s)
	if c.IsMember() && !stale {
		snap := c.Snapshot()
		for _, collect := range []func(sink, *store.Snapshot){nodes, services, databases, volumes, monitoring} {
			collect(s, snap)
		}
	}
}

func (c Collector) resources(s sink) {
	if disk, err := c.Disk(); err == nil {
		s.gauge("disk_available_bytes", "Free space on the disk of the data directory.", float64(disk.Free))
		s.gauge("disk_size_bytes", "Usable size of the disk of the data directory.", float64(disk.Size))
	}
	for _, u := range c.Use() {
		s := s.with("app", u.App, "service", u.Service)
		s.gauge("service_cpu_cores", "CPU use of the service's replicas on this node.", u.Cores)
		s.gauge("service_memory_bytes", "Memory use of the service's replicas on this node.", float64(u.MemoryBytes))
	}
}

func (c Collector) certificates(s sink) {
	ctx, cancel := context.WithTimeout(context.Background(), queryTimeout)
	defer cancel()
	_, until := c.Certificate()
	s.expiry("node", "", until)
	hosts, _ := c.Hosts(ctx)
	for host, v := range hosts {
		s.expiry("route", cmp.Or(host, "*"), v.Until)
	}
}

func (c Collector) sessions(s sink) {
	ctx, cancel := context.WithTimeout(context.Background(), queryTimeout)
	defer cancel()
	keyspaces, _ := c.Sessions(ctx)
	for _, k := range keyspaces {
		s := s.with("app", k.App, "service", k.Service)
		s.gauge("session_keys", "Keys in this node's copy of the keyspace.", float64(k.Keys))
		s.gauge("session_bytes", "Size of the keys and values.", float64(k.Bytes))
		s.gauge("session_has_leader", "1 if this node knows a leader of the keyspace.", number(k.Leader != ""))
		s.emit(prometheus.CounterValue, "session_reads_total", "Read commands that this node served.", float64(k.Reads))
		s.emit(prometheus.CounterValue, "session_writes_total", "Write commands; each copy executes all of them.", float64(k.Writes))
		if spec := c.Snapshot().SessionsOf(store.ServiceKey(k.App, k.Service)); spec != nil && spec.MaxBytes > 0 {
			s.gauge("session_limit_bytes", "The keyspace's size limit.", float64(spec.MaxBytes))
		}
	}
}

// sink emits the metrics of one scrape. Labels are pairs of name and value.
type sink struct {
	out    chan<- prometheus.Metric
	labels []string
	seen   map[string]bool
}

func (s sink) with(labels ...string) sink {
	s.labels = slices.Concat(s.labels, labels)
	return s
}

func (s sink) gauge(name, help string, value float64, labels ...string) {
	s.with(labels...).emit(prometheus.GaugeValue, name, help, value)
}

func (s sink) expiry(kind, name string, at time.Time) {
	s.gauge("certificate_expiry_timestamp_seconds", "When a certificate expires.", seconds(at), "kind", kind, "name", name)
}

// emit skips a repeated series, such as that of a node with another's name, because it would fail the whole scrape.
func (s sink) emit(kind prometheus.ValueType, name, help string, value float64) {
	series := name + "\x00" + strings.Join(s.labels, "\x00")
	if s.seen[series] {
		return
	}
	s.seen[series] = true
	labels := prometheus.Labels{}
	for pair := range slices.Chunk(s.labels, 2) {
		labels[pair[0]] = strings.ToValidUTF8(pair[1], "?")
	}
	s.out <- prometheus.MustNewConstMetric(prometheus.NewDesc("holdfast_"+name, help, nil, labels), kind, value)
}

func number(yes bool) float64 {
	if yes {
		return 1
	}
	return 0
}

// seconds returns t as Unix time, and 0 for the zero time.
func seconds(t time.Time) float64 { return float64(max(t.Unix(), 0)) }
