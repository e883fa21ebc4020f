package daemon

import (
	"cmp"
	"context"
	"net/http"
	"path"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast/holdfast/internal/agent"
	"github.com/holdfast/holdfast/internal/agent/subprocess"
	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/remote"
	"github.com/holdfast/holdfast/internal/store/stateview"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// reachesPath, followed by a node ID, is requested by other nodes. The status is 204 if this node reaches the containers of a node
// other than that one.
const reachesPath = "/reaches"

func (d *process) newPathCheck() *network.PathCheck {
	return &network.PathCheck{Peers: d.livePeers, Ask: d.askReaches, Unrepaired: d.network.Unrepaired, Changed: d.reportPaths}
}

// livePeers implements network.PathCheck.Peers.
func (d *process) livePeers() (peers []network.PathPeer) {
	snap := d.state.Snapshot()
	if !d.heartbeat.Holds() && !snap.NodeStatus(d.node.ID).Evicted { // an evicted node must find out whether its fault lasts
		return nil
	}
	for id, n := range snap.Nodes.All("") {
		st := snap.NodeStatus(id)
		if id != d.node.ID && n.Link.Addr.Is4() && !snap.Removed(id) && st.Liveness != holdfast.Suspect && !st.Dead() {
			peers = append(peers, network.PathPeer{ID: id, Name: n.Name, Addr: n.Link.Addr, Trusted: st.Role == holdfast.RoleMember})
		}
	}
	return peers
}

func (d *process) serveReaches(w http.ResponseWriter, r *http.Request) {
	if d.paths.Reaches(path.Base(r.URL.Path)) {
		w.WriteHeader(http.StatusNoContent)
	} else {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
}

// askReaches implements network.PathCheck.Ask.
func (d *process) askReaches(ctx context.Context, node string) bool {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+node+reachesPath+"/"+d.node.ID, nil)
	if err != nil {
		return false
	}
	resp, err := d.peerTransport.RoundTrip(req)
	if err != nil {
		return false
	}
	resp.Body.Close()
	return resp.StatusCode == http.StatusNoContent
}

// reportPaths logs a new verdict of the path check, and keeps it among the node's warnings.
func (d *process) reportPaths(v network.Verdict) {
	what := cmp.Or(v.Problem, v.Warning)
	if what == "" {
		d.cfg.Log.Info("the container network has no more problems")
		d.peer.Warnings.Delete(reachesPath)
		return
	}
	d.cfg.Log.Warn("node "+what, "ownFault", v.Problem != "")
	d.peer.Warnings.Store(reachesPath, api.Problem{
		What: "node " + d.node.Name + " " + what, Served: true,
		Advice: "allow UDP ports 7444 and 7445 between the nodes, and pings within 10.223.192.0/18; " +
			"if the network drops container addresses, run the agents with --network vxlan",
	})
}

// routeWithoutQuorum implements disaster.LocalAPI.Route. The gateway keeps running afterwards, and catches up with the cluster's state.
// One that has outlived the previous agent is left alone, and so is its network.
func (d *process) routeWithoutQuorum(ctx context.Context, snap *store.Snapshot, kv store.KV) error {
	gateway := d.cfg.gateway().Child()
	if _, _, err := gateway.Query(ctx); err == nil {
		return nil
	}
	nodeNetwork, err := network.Open(d.cfg.network())
	if err != nil {
		return err
	}
	defer nodeNetwork.Close()
	if err := nodeNetwork.Apply(ctx, agent.NetworkTable(snap, d.node.ID)); err != nil {
		d.cfg.Log.Error("apply network table", "err", err) // the Network retries what it can
	}
	listener, err := d.cfg.gateway().ListenStore()
	if err != nil {
		return err
	}
	d.cfg.Log.Warn("no quorum: route traffic to the replicas of other nodes, from this node's last state")
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return remote.Serve(ctx, listener, kv, stateview.Gateway(d.node.ID)) })
	group.Go(func() error { return subprocess.NewWatchdog("gateway", gateway.Ensure, d.cfg.Log).Run(ctx) })
	return group.Wait()
}
