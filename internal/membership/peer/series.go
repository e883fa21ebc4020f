package peer

import (
	"context"
	"net"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/monitor/usage"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (p *Peer) seriesSources() usage.Sources {
	return usage.Sources{
		NodeID: p.id(), Snapshot: p.Cluster.State().Snapshot,
		Routes: func(ctx context.Context) ([]api.RouteUsage, error) { return p.Gateway.RouteLoads(ctx, p.id()) },
		Dial: func(ctx context.Context, node string) (net.Conn, error) {
			return p.Cluster.Dialer().Dial(ctx, node, usage.SeriesStream)
		},
	}
}

func (p *Peer) serveSeries(ctx context.Context, conn *cluster.Conn) {
	if p.Cluster.IsMember(conn.Peer) {
		p.Series.Serve(ctx, conn, p.seriesSources())
	}
}

func (p *Peer) recordSeries(ctx context.Context) error {
	if !p.Cluster.HoldsState() {
		return nil
	}
	return p.Series.Run(ctx, p.seriesSources(), func() bool { _, stale := p.Quorum.Stale(); return !stale })
}

// Samples implements server.Config.Samples.
func (p *Peer) Samples(ctx context.Context, app, service string) ([]api.Sample, error) {
	if !p.Cluster.HoldsState() {
		return nil, holdfast.Errorf(holdfast.ErrUnavailable, "this node is a worker and has no load history: use a member (`holdfast cluster status`)")
	}
	return p.Series.Samples(ctx, p.seriesSources(), app, service), nil
}
