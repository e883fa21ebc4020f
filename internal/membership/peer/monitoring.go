package peer

import (
	"context"
	"net/http"
	"path/filepath"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"golang.org/x/sync/errgroup"

	"github.com/holdfast/holdfast/internal/monitor/health"
	"github.com/holdfast/holdfast/internal/monitor/metrics"
	"github.com/holdfast/holdfast/internal/monitor/notify"
	"github.com/holdfast/holdfast/internal/recovery"
	"github.com/holdfast/holdfast/internal/session/sessionproc"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/diskspace"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Metrics returns the handler of the node's metrics, including its gateway's. The state must be open.
func (p *Peer) Metrics() http.Handler {
	sessions := sessionproc.Manager{Config: p.Sessions, NodeID: p.id(), State: p.Cluster.State(), IsMember: p.Cluster.HoldsState}
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), metrics.Collector{
		Probes: p.probes(), Version: p.Cluster.Config().Version, Snapshot: p.Cluster.State().Snapshot, IsMember: p.Cluster.HoldsState,
		Stale: p.Quorum.Stale, Use: p.Series.Current, LastBackup: p.Health.LastBackup,
		Sessions: func(ctx context.Context) ([]holdfast.SessionStatus, error) { return sessions.List(ctx, nil) },
	})
	return p.Gateway.MetricsHandler(registry)
}

func (p *Peer) probes() health.Probes {
	return health.Probes{
		Disk:        func() (diskspace.Space, error) { return diskspace.Of(p.Cluster.Config().DataDir) },
		Certificate: p.Cluster.Credentials().Validity, Hosts: p.Gateway.Certificates,
	}
}

// Notifier returns the node's sender of webhook messages.
func (p *Peer) Notifier() notify.Notifier {
	return notify.Notifier{Cluster: p.Cluster.Credentials().Identity().Cluster, Log: p.Log}
}

func (p *Peer) startMonitoring(ctx context.Context, group *errgroup.Group) {
	state := p.Cluster.State()
	group.Go(func() error { return p.Health.Run(ctx, state, p.id(), p.probes(), p.Log) })
	if !p.Cluster.HoldsState() {
		return
	}
	leads := func() bool {
		leader, _ := state.Snapshot().Leader("control")
		_, stale := p.Quorum.Stale()
		return leader == p.id() && !stale
	}
	group.Go(func() error { return p.Notifier().Run(ctx, notify.Leader{State: state, Leads: leads}) })
	group.Go(func() error { return p.notifyQuorum(ctx, state, p.Quorum.Stale) })
}

func (p *Peer) notifyQuorum(ctx context.Context, state *store.Store, stale func() (time.Time, bool)) error {
	return p.Notifier().Run(ctx, &notify.Quorum{
		Node: p.id(), Snapshot: state.Snapshot, Stale: stale, File: filepath.Join(p.Cluster.Config().DataDir, "notifications.json"), Log: p.Log,
		DisksFull: p.Cluster.DisksFull,
		Peers: func(ctx context.Context) map[string]recovery.PeerStatus {
			return recovery.AskPeers(ctx, p.Cluster.Credentials(), state.Snapshot())
		},
	})
}

// OpenStore calls Cluster.OpenStore. A member that has to wait for a quorum reports that to the webhooks in its own copy of the state.
func (p *Peer) OpenStore(ctx context.Context, leaseResumed bool) error {
	var notifying sync.WaitGroup
	defer notifying.Wait()
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	notifying.Go(func() {
		for began := time.Now(); pause.For(waiting, notify.QuorumPatience) == nil; {
			if err := p.notifyWaiting(waiting, began); err != nil && waiting.Err() == nil {
				p.Log.Warn("report the lack of quorum", "err", err)
			}
		}
	})
	return p.Cluster.OpenStore(ctx, leaseResumed)
}

func (p *Peer) notifyWaiting(ctx context.Context, since time.Time) error {
	engine := p.Cluster.BootedEngine()
	if engine == nil || !p.Cluster.WaitsForOthers() {
		return nil
	}
	entries, err := engine.Local(ctx)
	if err != nil {
		return err
	}
	state, err := recovery.OpenState(ctx, recovery.Frozen(entries), p.Cluster.Config().ClusterDir())
	if err != nil {
		return err
	}
	return p.notifyQuorum(ctx, state, func() (time.Time, bool) { return since, true })
}
