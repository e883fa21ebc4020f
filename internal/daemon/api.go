package daemon

import (
	"context"
	"os"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/doctor"
	"github.com/holdfast/holdfast/internal/gateway/gatewayproc"
	"github.com/holdfast/holdfast/internal/gateway/ingress"
	"github.com/holdfast/holdfast/internal/monitor/usage"
	"github.com/holdfast/holdfast/internal/recovery/disaster"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/server/forward"
	"github.com/holdfast/holdfast/internal/session/sessionproc"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// api returns an API server. With a forwarder it serves users, and covers all nodes. Without one it
// serves other nodes, and covers this node only.
func (d *process) api(
	replicas server.Engine, routes func(context.Context) ([]api.RouteUsage, error), forwarder *forward.Forwarder,
) (*server.Server, error) {
	var vols server.Volumes = d.volumes
	var recoverer server.Recovery
	if forwarder != nil {
		recoverer = d.recoverer()
		vols = d.volumes.ClusterWide(forwarder)
	}
	return server.New(server.Config{
		State: d.state, Engine: replicas, Now: d.clock.Now,
		Images: d.images, Volumes: vols, Stale: d.peer.Quorum.Stale, DisksFull: d.cluster.DisksFull, Recovery: recoverer,
		Router: gatewayproc.Router{State: d.state, NodeID: d.node.ID}, Metrics: d.peer.Metrics(), Info: d.info, Cluster: d.cluster.Info,
		Problems: func(ctx context.Context) []api.Problem {
			return slices.Concat(
				d.monitor.Problems(ctx), doctor.TakenPorts(d.state.Snapshot(), d.network),
				disaster.UnrestoredSessions(d.cfg.DataDir), d.sessions.Problems(ctx, forwarder),
			)
		},
		Advice:     func(ctx context.Context) ([]api.ServiceAdvice, error) { return d.history.Advice(ctx, forwarder) },
		RouteLoads: routes, Samples: d.peer.Samples, SessionStore: sessionproc.Addr().String(),
		Sessions: func(ctx context.Context) ([]holdfast.SessionStatus, error) { return d.sessions.List(ctx, forwarder) },
		Scaling: func(ctx context.Context) ([]api.ServiceScaling, error) {
			return usage.Scaling(ctx, &d.reasons, forwarder)
		},
		DiskUsage: usage.Disk{
			Node: d.node.ID, Runtime: d.runtime, Sandboxes: d.cfg.supervisor().Runtime.Dir, Guest: d.cfg.dir("vm"), Forwarder: forwarder,
		}.Measure,
		Authority: d.cluster.Authority(), NewCA: d.cluster.NewCA, Builds: d.upgrader.API(forwarder),
		KillNode: func(ctx context.Context, node string, dead time.Duration) error {
			return d.cfg.drill().KillNode(ctx, forwarder, d.node.ID, node, dead)
		},
		CheckUnused: ingress.CheckUnused, TestWebhook: d.peer.Notifier().Test, Log: d.cfg.Log,
	})
}

func (d *process) recoverer() disaster.Recoverer {
	return disaster.Recoverer{
		Cluster: d.cluster, State: d.state, Stale: d.peer.Quorum.Stale, Restart: d.restart, Images: d.imageStore, FetchImage: d.images.EnsureCopy,
	}
}

func (d *process) routeLoads(ctx context.Context) ([]api.RouteUsage, error) {
	return d.gateway.RouteLoads(ctx, d.node.ID)
}

// basicInfo is the part of info that needs no cluster state.
func (d *process) basicInfo() api.Info {
	return api.Info{Version: Version, PID: os.Getpid(), Node: d.node.ID, DataDir: d.cfg.DataDir, RunDir: d.cfg.RunDir, Started: d.started}
}

func (d *process) info() api.Info {
	info := d.basicInfo()
	snap := d.state.Snapshot()
	info.Problems = slices.Concat(d.peer.Warnings.All(), doctor.Problems(snap, d.node.ID, d.volumeStore), doctor.IgnoredSettings(snap, d.node))
	if d.cfg.HTTP != "off" {
		info.Gateway = []string{d.cfg.HTTP}
	}
	if d.images.RegistryIsUp() {
		info.Registry = d.cfg.Registry
	}
	return info
}
