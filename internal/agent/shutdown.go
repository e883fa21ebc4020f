package agent

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/store"
)

// ShutDown ends all replicas of the node, as its machine goes down: each after those that depend on it, drained, by its own signal and
// within its own grace. They are still wanted: other nodes take them over, or this one when it is back. Run must be running; it starts
// nothing more. ShutDown returns when all have ended, or ctx has.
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
	a.tellLeaving(ctx)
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

// tellLeaving keeps new replicas away, until the node is registered again.
func (a *Agent) tellLeaving(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second) // the members may be down already
	defer cancel()
	err := a.store.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		if node, ok := snap.Nodes.Get(a.node.ID); ok {
			leaving := *node
			leaving.Leaving = true
			tx.Put(&leaving)
		}
		return nil
	})
	if err != nil {
		a.log.Warn("tell that the machine goes down", "err", err)
	}
}

func (t *task) dependsOn(other *task) bool {
	return t.replica.App == other.replica.App && slices.ContainsFunc(t.spec.DependsOn, func(d holdfast.Dependency) bool {
		return d.Service == other.replica.Service
	})
}

// leave asks the task to stop because its machine does.
func (t *task) leave() {
	t.stopOnce.Do(func() {
		t.stopWhy, t.interrupted = "its machine was shut down", true
		close(t.stop)
	})
}

func await(ctx context.Context, done <-chan struct{}) {
	select {
	case <-done:
	case <-ctx.Done():
	}
}
