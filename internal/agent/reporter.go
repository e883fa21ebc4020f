package agent

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// reporter writes statuses to the store. It batches the latest status of each replica into one
// commit, so that a slow disk causes larger commits instead of a queue.
type reporter struct {
	store State
	log   *slog.Logger

	mu      sync.Mutex
	latest  map[string]report
	wake    chan struct{}
	backoff time.Duration
}

// report is a pending status and its events.
type report struct {
	status holdfast.Status
	events []holdfast.Event
}

func newReporter(s State, log *slog.Logger) *reporter {
	return &reporter{store: s, log: log, latest: map[string]report{}, wake: make(chan struct{}, 1)}
}

// put queues a status. A later status of the same replica replaces it, but the events of both are
// kept.
func (r *reporter) put(status holdfast.Status, events ...holdfast.Event) {
	r.mu.Lock()
	r.latest[status.ID] = report{status, append(r.latest[status.ID].events, events...)}
	r.mu.Unlock()
	r.signal()
}

func (r *reporter) signal() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// run writes statuses until ctx is done, and then flushes once more. replicas counts the node's replicas.
func (r *reporter) run(ctx context.Context, replicas func() int) error {
	for {
		select {
		case <-ctx.Done():
			final, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
			defer cancel()
			r.flush(final)
			return context.Cause(ctx)
		case <-r.wake:
		}
		if !r.flush(ctx) {
			r.retryLater(ctx)
		} else if gap := commitGap(replicas()); gap > 0 {
			pause.For(ctx, gap) //nolint:errcheck // the loop asks ctx
		}
	}
}

// commitGap returns the pause after a commit. Each commit rebuilds the routes, rules and names of
// all replicas, so one commit per status would make the cost of starting them quadratic.
func commitGap(replicas int) time.Duration {
	const perHundred, most = 25 * time.Millisecond, 250 * time.Millisecond
	return min(time.Duration(replicas/100)*perHundred, most)
}

func (r *reporter) retryLater(ctx context.Context) {
	r.backoff = min(max(2*r.backoff, 50*time.Millisecond), 2*time.Second)
	pause.For(ctx, r.backoff) //nolint:errcheck // the loop asks ctx
	r.signal()
}

// flush writes all pending statuses. It reports false if it must be retried.
func (r *reporter) flush(ctx context.Context) bool {
	r.mu.Lock()
	batch := r.latest
	r.latest = map[string]report{}
	r.mu.Unlock()
	if len(batch) == 0 {
		return true
	}
	if err := r.store.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		for id, rep := range batch {
			if _, wanted := snap.Replicas.Get(id); !wanted {
				continue // the replica was deleted
			}
			tx.Put(&rep.status)
			for _, e := range rep.events {
				tx.Event(e)
			}
		}
		return nil
	}); err != nil {
		r.log.Warn("write statuses", "count", len(batch), "err", fmt.Errorf("commit: %w", err))
		r.requeue(batch)
		return false
	}
	r.backoff = 0
	return true
}

// requeue puts back a batch that was not written, without overwriting newer statuses.
func (r *reporter) requeue(batch map[string]report) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for id, old := range batch {
		newer, ok := r.latest[id]
		if !ok {
			r.latest[id] = old
			continue
		}
		newer.events = append(old.events, newer.events...)
		r.latest[id] = newer
	}
}
