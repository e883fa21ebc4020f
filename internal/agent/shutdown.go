package agent

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// ShutDown stops all of the node's replicas because the machine is shutting down. Each is drained
// and stopped after its dependents, with its own signal and grace period. Their desired state stays
// Run, so they are replaced on other nodes, or on this one when it returns. Run must be running,
// and starts no more replicas. ShutDown returns when all have ended or ctx is done.
func (a *Agent) ShutDown(ctx context.Context) {
	a.mu.Lock()
	a.leaving = true
	var all []*task
	for id, t := range a.tasks {
		if t.owner() == id {
			all = append(all, t)
		}
	}
	a.mu.Unlock()
	a.markLeaving(ctx)
	var ending sync.WaitGroup
	for _, t := range all {
		ending.Go(func() {
			for _, other := range all {
				if other.dependsOn(t) {
					await(ctx, other.done)
				}
			}
			t.leave()
			await(ctx, t.done)
		})
	}
	ending.Wait()
}

// markLeaving makes the node unschedulable until it registers again.
func (a *Agent) markLeaving(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second) // the members may be down already
	defer cancel()
	mark := func(snap *store.Snapshot, tx *store.Tx) error {
		if node, ok := snap.Nodes.Get(a.node.ID); ok {
			leaving := *node
			leaving.Leaving = true
			tx.Put(&leaving)
		}
		return nil
	}
	err := a.store.Update(ctx, mark)
	for errors.Is(err, holdfast.ErrUnavailable) && pause.For(ctx, 100*time.Millisecond) == nil { // as during a leader election
		err = a.store.Update(ctx, mark)
	}
	if err != nil {
		a.log.Warn("report machine shutdown", "err", err)
	}
}

func (t *task) dependsOn(other *task) bool {
	return t.replica.App == other.replica.App && slices.ContainsFunc(t.spec.DependsOn, func(d holdfast.Dependency) bool {
		return d.Service == other.replica.Service
	})
}

// leave stops the task because the machine is shutting down.
func (t *task) leave() {
	t.stopOnce.Do(func() {
		t.stopReason, t.interrupted = "its machine was shut down", true
		close(t.stop)
	})
	if t.clientDrain != nil || t.spec.RelaysUDP() { // its clients may stay for longer than the machine waits
		t.cutDrain()
	}
}

func await(ctx context.Context, done <-chan struct{}) {
	select {
	case <-done:
	case <-ctx.Done():
	}
}
