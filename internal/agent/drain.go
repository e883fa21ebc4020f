package agent

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// stuckAfter is how long drainConns waits without progress, since a hung program never accepts its
// connections.
const stuckAfter = 2 * time.Second

// drainConns waits until the service's VIP no longer routes to the replica, and the program has
// started responding on the connections that already arrived. On its stop signal, the program would
// reset those in its backlog and close unread ones as idle. The wait is limited to the length of
// the grace period, which starts afterwards.
func (t *task) drainConns(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, t.stopGrace())
	defer cancel()
	ctx, forget := until(ctx, t.kill)
	defer forget()
	if t.awaitUnroutedEverywhere(ctx) && t.spec.NetworkMode == "" {
		awaitAccepted(ctx, func() int { return inspector(t.sandbox, t.status.PID).Pending(ctx, stuckAfter) })
	}
}

// awaitUnroutedEverywhere waits until no node routes new connections to the replica. It reports
// false if this node timed out.
func (t *task) awaitUnroutedEverywhere(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, stuckAfter)
	defer cancel()
	var others sync.WaitGroup
	defer others.Wait()
	if ask := t.agent.unrouted; ask != nil {
		for node := range clientNodes(t.agent.store.Snapshot(), &t.replica) {
			others.Go(func() { ask(ctx, node, t.replica.ID) })
		}
	}
	return t.agent.AwaitUnrouted(ctx, t.replica.ID)
}

// clientNodes returns the other live nodes that have a replica on one of r's networks.
func clientNodes(snap *store.Snapshot, r *holdfast.Replica) map[string]bool {
	app, ok := snap.Apps.Get(r.App)
	if !ok {
		return nil
	}
	nodes := map[string]bool{}
	for _, other := range snap.Replicas.All("") {
		for _, addr := range other.Addresses {
			for key := range r.Addresses {
				if app.Networks[key].Subnet.Contains(addr) {
					nodes[other.Node] = true
				}
			}
		}
	}
	maps.DeleteFunc(nodes, func(id string, _ bool) bool {
		return id == "" || id == r.Node || snap.NodeStatus(id).Dead() || snap.Removed(id)
	})
	return nodes
}

// AwaitUnrouted waits up to 2 s until this node's rules route no new connections to a stopping
// replica on any node. It reports whether that happened.
func (a *Agent) AwaitUnrouted(ctx context.Context, replica string) bool {
	ctx, cancel := context.WithTimeout(ctx, stuckAfter)
	defer cancel()
	snap, err := a.store.Snapshot(), error(nil)
	for err == nil && !isLeaving(snap, replica) { // this node has not seen the stop yet
		snap, err = a.store.Wait(ctx, snap.Revision)
	}
	if err != nil {
		return false
	}
	a.applied.await(ctx, snap.Revision)
	return ctx.Err() == nil
}

// awaitAccepted waits until no connections are pending, as long as their number keeps falling.
func awaitAccepted(ctx context.Context, waiting func() int) {
	fewest, since := waiting(), time.Now()
	for fewest > 0 && time.Since(since) < stuckAfter && pause.For(ctx, 5*time.Millisecond) == nil {
		if n := waiting(); n < fewest {
			fewest, since = n, time.Now()
		}
	}
}

// isLeaving reports whether snap says that a replica should get no new traffic.
func isLeaving(snap *store.Snapshot, id string) bool {
	r, ok := snap.Replicas.Get(id)
	status, reported := snap.Statuses.Get(id)
	return !ok || r.Desired == holdfast.Stop || reported && !status.State.Before(holdfast.Draining)
}
