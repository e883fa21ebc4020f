// Package peer is what every node of a cluster runs towards the others, whether it is a machine's agent or a pod on Kubernetes:
// the cluster port and its streams, the witness, and the loops of its membership.
package peer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"sync/atomic"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/agent/lease"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/container/supervisor"
	"github.com/holdfast/holdfast/internal/control"
	"github.com/holdfast/holdfast/internal/gateway/gatewayproc"
	"github.com/holdfast/holdfast/internal/membership"
	"github.com/holdfast/holdfast/internal/monitor/health"
	"github.com/holdfast/holdfast/internal/monitor/usage"
	"github.com/holdfast/holdfast/internal/monitor/warnings"
	"github.com/holdfast/holdfast/internal/plan/liveness"
	"github.com/holdfast/holdfast/internal/recovery"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/session/sessionproc"
	"github.com/holdfast/holdfast/pkg/api"
)

// Peer is one node, for one run of its agent. The fields up to Log must be set first.
type Peer struct {
	Cluster  *membership.Membership
	Gateway  *gatewayproc.Client
	Sessions sessionproc.Config
	Log      *slog.Logger

	Quorum   recovery.Monitor
	Warnings warnings.Set
	Health   health.Reporter
	Series   usage.Series
	// Loads is set once the node can report its load. Other nodes' streams may arrive earlier.
	Loads   atomic.Pointer[usage.Loads]
	witness atomic.Pointer[control.Witness] // stays nil on a worker
}

func (p *Peer) id() string { return p.Cluster.Config().NodeID }

// Listen serves other nodes at address, unless that is "off", until stop is called. The caller must call stop also after an error.
func (p *Peer) Listen(ctx context.Context, address string) (stop func() error, _ error) {
	relay := sessionproc.Relay{Config: p.Sessions, Cluster: p.Cluster}
	var streams errgroup.Group
	serving, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop = func() error {
		relay.Config.Yield()
		cancel()
		return streams.Wait()
	}
	if err := p.Sessions.SetListen(address); err != nil {
		return stop, fmt.Errorf("configure the session store: %w", err)
	}
	outbound, err := server.Listen(relay.Config.OutboundSocket())
	if err != nil {
		return stop, fmt.Errorf("listen for the session store: %w", err)
	}
	streams.Go(func() error { return relay.ServeOutbound(serving, outbound) })
	if address == "off" {
		return stop, nil
	}

	listen := func() (net.Listener, error) { return cluster.Listening.Listen(serving, "tcp", address) }
	first, err := listen() // others may call as soon as this node is known
	if err != nil && !errors.Is(err, unix.EADDRINUSE) {
		return stop, fmt.Errorf("listen for other nodes (--listen): %w", err)
	}
	handlers := relay.Streams()
	maps.Copy(handlers, map[string]func(context.Context, *cluster.Conn){
		lease.Stream:           p.serveHeartbeats,
		degradationStream:      p.serveDegradation,
		usage.LoadStream:       p.serveLoads,
		usage.SeriesStream:     p.serveSeries,
		gatewayproc.RateStream: p.rateSharer().Serve,
	})
	p.Cluster.EnableListener(handlers)
	streams.Go(func() error { p.Cluster.FollowRoster(serving); return nil })
	streams.Go(func() error { p.Cluster.PresentEndorsements(serving); return nil })
	without := api.Problem{
		What:   "other nodes and remote CLIs cannot reach this node",
		Advice: "stop the program that uses the address, or run the agent with another --listen",
	}
	streams.Go(func() error {
		if first != nil {
			return p.Cluster.Serve(serving, first)
		}
		err := p.Warnings.KeepServing(serving, p.Log, without, listen, func(l net.Listener) error { return p.Cluster.Serve(serving, l) })
		if serving.Err() != nil {
			return nil
		}
		return err
	})
	return stop, nil
}

// serveHeartbeats receives a node's heartbeats. The node's ID comes from its certificate.
func (p *Peer) serveHeartbeats(_ context.Context, conn *cluster.Conn) {
	w := p.witness.Load()
	if w == nil || conn.Peer.Kind != cluster.NodeKind {
		return
	}
	if err := w.Serve(conn.Peer.ID, conn); err != nil {
		p.Log.Debug("heartbeat stream closed", "err", err)
	}
}

// serveLoads streams this node's load to a member.
func (p *Peer) serveLoads(ctx context.Context, conn *cluster.Conn) {
	if loads := p.Loads.Load(); loads != nil && p.Cluster.IsMember(conn.Peer) {
		loads.Serve(ctx, conn)
	}
}

// rateSharer returns the node's RateSharer. Before the state is open, it can only receive.
func (p *Peer) rateSharer() gatewayproc.RateSharer {
	return gatewayproc.RateSharer{NodeID: p.id(), State: p.Cluster.State(), Gateway: p.Gateway, Dialer: p.Cluster.Dialer(), Log: p.Log}
}

// StartWitness makes a member acknowledge heartbeats until stop is called. receive takes the node's own, and is nil on a worker.
// The state must be open.
func (p *Peer) StartWitness(ctx context.Context) (receive func(liveness.Heartbeat) bool, stop func() error) {
	if !p.Cluster.HoldsState() {
		return nil, func() error { return nil }
	}
	witness := control.NewWitness(p.Cluster.State(), p.id(), supervisor.Boottime, p.Log)
	p.witness.Store(witness)
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	ended := make(chan error, 1)
	go func() { ended <- witness.Run(ctx) }()
	return witness.Receive, func() error { cancel(); return <-ended }
}

// Start adds to group the loops that keep the node in its cluster. holdsLease reports whether its heartbeats are acknowledged.
func (p *Peer) Start(ctx context.Context, group *errgroup.Group, holdsLease func() bool) {
	group.Go(func() error { return p.Quorum.Run(ctx, p.Cluster.ReadQuorum) })
	group.Go(func() error { p.Cluster.DisconnectUsersWhenStale(ctx, &p.Quorum); return nil })
	group.Go(func() error { return p.Cluster.WatchEngine(ctx) })
	group.Go(func() error { return p.Cluster.FollowRole(ctx) })
	group.Go(func() error {
		return p.Cluster.WatchRemoval(ctx, func() bool { _, stale := p.Quorum.Stale(); return stale || !holdsLease() })
	})
	group.Go(func() error { return p.Cluster.ReviewPeers(ctx) })
	group.Go(func() error { return p.Cluster.RenewCertificates(ctx) })
	if p.Cluster.Engine() != nil {
		group.Go(func() error { return p.Cluster.ReconcileMembers(ctx) })
		group.Go(func() error { return p.Cluster.WatchDisks(ctx) })
	}
	group.Go(func() error { return p.rateSharer().Run(ctx) })
	group.Go(func() error {
		sessionproc.Manager{Config: p.Sessions, State: p.Cluster.State()}.WarnOfRelays(ctx, &p.Warnings)
		return nil
	})
	p.startMonitoring(ctx, group)
	group.Go(func() error { return p.recordSeries(ctx) })
}
