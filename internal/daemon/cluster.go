package daemon

import (
	"context"
	"fmt"
	"net/http"
	"path"
	"time"

	"github.com/holdfast/holdfast/internal/membership"
	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
)

// openCluster joins or bootstraps the cluster if necessary, and starts serving other nodes.
func (d *process) openCluster(ctx context.Context) error {
	addr, err := d.cfg.advertised()
	if err != nil {
		return err
	}
	cfg := d.cfg.membership(d.node.ID)
	cfg.Now = d.clock.Now
	if d.cluster, err = membership.Open(ctx, cfg, addr); err != nil {
		return err
	}
	d.node.Address, d.node.Port = addr.Addr(), addr.Port()
	d.peerTransport = d.cluster.Dialer().Transport()
	d.peer.Cluster, d.peer.Gateway, d.peer.Sessions, d.peer.Log = d.cluster, d.gateway, d.cfg.sessionStore(), d.cfg.Log
	stop, err := d.peer.Listen(ctx, d.cfg.Listen)
	d.onClose(stop)
	return err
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
		for pause.For(ctx, pause.Aligned(addressEvery)) == nil {
			link := network.LinkOf(addr)
			early := addr.IsLoopback() && len(d.cluster.OtherMembers()) > 0 // the agent started before the network
			if link == was && !early {
				d.peer.Warnings.Delete("address")
				continue
			}
			next, err := d.cfg.advertised()
			moved := err == nil && next.Addr() != addr && !next.Addr().IsLoopback()
			switch {
			case moved:
				d.restart(&membership.Restart{Reason: fmt.Sprintf("the machine's network has changed; its address was %s and is %s", addr, next.Addr())})
			case link != was && link.Segment.IsValid():
				d.restart(&membership.Restart{Reason: fmt.Sprintf("the interface of %s has a new prefix, MAC address or MTU", addr)})
			case !link.Segment.IsValid():
				d.peer.Warnings.Store("address", api.Problem{
					What:   fmt.Sprintf("other nodes cannot reach this one: the machine no longer has the address %s", addr),
					Advice: "restore the address, or restart the agent with the new one in --advertise and --listen", Served: true,
				})
			}
		}
	}()
	return nil
}
