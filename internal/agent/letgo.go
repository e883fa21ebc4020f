package agent

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// stuckAfter is how long letGo waits for anything to change: a program that hangs accepts nobody, however long it is waited for.
const stuckAfter = 2 * time.Second

// letGo waits until the service's address leads elsewhere, and until the program has begun to answer the connections that came by it
// before: at its signal it would reset those in its backlog, and close as idle those whose request it has not read yet.
// For that it has as long as its grace, which begins after it.
func (t *task) letGo(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, t.stopGrace())
	defer cancel()
	ctx, forget := until(ctx, t.kill)
	defer forget()
	if t.ledElsewhere(ctx) && t.spec.NetworkMode == "" {
		awaitAccepted(ctx, func() int { return backlog(t.status.PID) + unanswered(t.status.PID, stuckAfter) })
	}
}

// ledElsewhere waits until no node leads new connections to the replica; false when its own took too long.
func (t *task) ledElsewhere(ctx context.Context) bool {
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

// clientNodes are the other nodes that are alive and have a replica on one of r's networks.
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
		return id == "" || id == r.Node || snap.Standing(id).Dead() || snap.Removed(id)
	})
	return nodes
}

// AwaitUnrouted waits, for 2 s at most, until this node's rules lead no new connection to a replica that is to end, on whichever node
// that runs, and reports whether they do not.
func (a *Agent) AwaitUnrouted(ctx context.Context, replica string) bool {
	ctx, cancel := context.WithTimeout(ctx, stuckAfter)
	defer cancel()
	snap, err := a.store.Snapshot(), error(nil)
	for err == nil && !leaves(snap, replica) { // word of that is on its way
		snap, err = a.store.Wait(ctx, snap.Revision)
	}
	if err != nil {
		return false
	}
	a.applied.await(ctx, snap.Revision)
	return ctx.Err() == nil
}

// awaitAccepted waits until no connection waits for a program, for as long as they become fewer.
func awaitAccepted(ctx context.Context, waiting func() int) {
	fewest, since := waiting(), time.Now()
	for fewest > 0 && time.Since(since) < stuckAfter && pause.For(ctx, 5*time.Millisecond) == nil {
		if n := waiting(); n < fewest {
			fewest, since = n, time.Now()
		}
	}
}

// leaves reports whether the state says that a replica is to be led to no more.
func leaves(snap *store.Snapshot, id string) bool {
	r, ok := snap.Replicas.Get(id)
	status, reported := snap.Statuses.Get(id)
	return !ok || r.Desired == holdfast.Stop || reported && !status.State.Before(holdfast.Draining)
}
