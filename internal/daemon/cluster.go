package daemon

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"path"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/membership"
	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/node/gatewayproc"
	"github.com/holdfast/holdfast/internal/node/lease"
	"github.com/holdfast/holdfast/internal/node/sessionproc"
	"github.com/holdfast/holdfast/internal/node/usage"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/session/host"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// openCluster joins or bootstraps the cluster if necessary, and starts serving other nodes.
func (d *process) openCluster(ctx context.Context) error {
	addr, err := d.cfg.advertised()
	if err != nil {
		return err
	}
	if d.cluster, err = membership.Open(ctx, d.cfg.membership(d.node.ID), addr); err != nil {
		return err
	}
	d.node.Address, d.node.Port = addr.Addr(), addr.Port()
	d.peerTransport = d.cluster.Dialer().Transport()

	relay := sessionproc.Relay{Config: d.cfg.sessionStore(), Cluster: d.cluster}
	var streams errgroup.Group
	serving, stop := context.WithCancel(context.WithoutCancel(ctx))
	d.onClose(func() error {
		relay.Config.Yield()
		stop()
		return streams.Wait()
	})
	outbound, err := server.Listen(relay.Config.OutboundSocket())
	if err != nil {
		return fmt.Errorf("listen for the session store: %w", err)
	}
	streams.Go(func() error { return relay.ServeOutbound(serving, outbound) })
	if d.cfg.Listen == "off" {
		return nil
	}

	listen := func() (net.Listener, error) { return cluster.Listening.Listen(serving, "tcp", d.cfg.Listen) }
	first, err := listen() // others may call as soon as this node is known
	if err != nil && !errors.Is(err, unix.EADDRINUSE) {
		return fmt.Errorf("listen for other nodes (--listen): %w", err)
	}
	d.cluster.EnableListener(map[string]func(context.Context, *cluster.Conn){
		lease.Stream:           d.serveHeartbeats,
		usage.LoadStream:       d.serveLoads,
		gatewayproc.RateStream: d.rateSharer(nil).Serve,
		host.PeerStream:        relay.ServePeer,
		host.ClientStream:      relay.ServeClient,
	})
	streams.Go(func() error { d.cluster.FollowRoster(serving); return nil })
	streams.Go(func() error { d.cluster.PresentEndorsements(serving); return nil })
	without := api.Problem{
		What:   "other nodes and remote CLIs cannot reach this node",
		Advice: "stop the program that uses the address, or run the agent with another --listen",
	}
	streams.Go(func() error {
		if first != nil {
			return d.cluster.Serve(serving, first)
		}
		err := d.warnings.KeepServing(serving, d.cfg.Log, without, listen, func(l net.Listener) error { return d.cluster.Serve(serving, l) })
		if serving.Err() != nil {
			return nil
		}
		return err
	})
	return nil
}

// serveHeartbeats receives a node's heartbeats. The node's ID comes from its certificate.
func (d *process) serveHeartbeats(_ context.Context, conn *cluster.Conn) {
	w := d.witness.Load()
	if w == nil || conn.Peer.Kind != cluster.NodeKind {
		return
	}
	if err := w.Serve(conn.Peer.ID, conn); err != nil {
		d.cfg.Log.Debug("heartbeat stream closed", "err", err)
	}
}

// serveLoads streams this node's load to a member.
func (d *process) serveLoads(ctx context.Context, conn *cluster.Conn) {
	if loads := d.loads.Load(); loads != nil && d.cluster.IsMember(conn.Peer) {
		loads.Serve(ctx, conn)
	}
}

// rateSharer returns the node's RateSharer. state may be nil for one that only receives.
func (d *process) rateSharer(state *store.Store) gatewayproc.RateSharer {
	return gatewayproc.RateSharer{NodeID: d.node.ID, State: state, Gateway: d.gateway, Dialer: d.cluster.Dialer(), Log: d.cfg.Log}
}

// unroutedPath, followed by a replica ID, is requested by other nodes. This node responds once it
// routes no new connections to that replica.
const unroutedPath = "/unrouted"

func (d *process) serveUnrouted(w http.ResponseWriter, r *http.Request) {
	if !d.agent.AwaitUnrouted(r.Context(), path.Base(r.URL.Path)) {
		w.WriteHeader(http.StatusGatewayTimeout)
	}
}

// awaitUnrouted implements agent.Config.Unrouted. An unreachable node does not keep a replica from
// stopping.
func (d *process) awaitUnrouted(ctx context.Context, node, replica string) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+node+unroutedPath+"/"+replica, nil)
	if err != nil || d.peerTransport == nil {
		return
	}
	resp, err := d.peerTransport.RoundTrip(req)
	if err != nil {
		d.cfg.Log.Debug("ask whether a node still routes to a replica", "node", node, "replica", replica, "err", err)
		return
	}
	resp.Body.Close()
}

// addressEvery is how often the advertised address is compared with the machine's.
const addressEvery = 3 * time.Second

// openAddressWatch restarts the agent when the machine's address changes, or its interface's
// prefix, MAC address or MTU. If the address disappears without a replacement, it raises a warning.
func (d *process) openAddressWatch(ctx context.Context) error {
	addr := d.node.Address
	was := network.LinkOf(addr)
	if d.cfg.Listen == "off" || !was.Segment.IsValid() { // behind NAT the address is not the machine's
		return nil
	}
	go func() {
		for pause.For(ctx, addressEvery) == nil {
			link := network.LinkOf(addr)
			early := addr.IsLoopback() && len(d.cluster.OtherMembers()) > 0 // the agent started before the network
			if link == was && !early {
				d.warnings.Delete("address")
				continue
			}
			next, err := d.cfg.advertised()
			moved := err == nil && next.Addr() != addr && !next.Addr().IsLoopback()
			switch {
			case moved, link != was && link.Segment.IsValid():
				d.restart(&membership.Restart{Reason: fmt.Sprintf("the machine's network has changed; its address was %s and is %s", addr, next.Addr())})
			case !link.Segment.IsValid():
				d.warnings.Store("address", api.Problem{
					What:   fmt.Sprintf("other nodes cannot reach this one: the machine no longer has the address %s", addr),
					Advice: "restore the address, or restart the agent with the new one in --advertise and --listen", Served: true,
				})
			}
		}
	}()
	return nil
}
