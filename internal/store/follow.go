package store

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/holdfast/holdfast/internal/sys/pause"
)

// follower keeps a Store's snapshot up to date. Only the follower accesses state.
type follower struct {
	store *Store
	state *state
}

// load replaces the state with the engine's current contents.
func (f *follower) load(ctx context.Context) error {
	entries, revision, err := f.store.kv.Range(ctx, root)
	if err != nil {
		return fmt.Errorf("read all: %w", err)
	}
	f.state.clear()
	f.apply(entries)
	f.state.revision, f.state.changes = revision, nil
	f.store.publish(f.state.snapshot())
	return nil
}

func (f *follower) apply(entries []Entry) {
	for _, e := range entries {
		if err := f.state.apply(e); err != nil {
			f.store.log.Error("skip unreadable entry", slog.Any("err", err))
		}
	}
}

// run applies changes until ctx is done. It reloads the state whenever the watch breaks.
func (f *follower) run(ctx context.Context) {
	const firstDelay, maxDelay = 10 * time.Millisecond, 2 * time.Second
	delay := firstDelay
	for {
		if f.watch(ctx) {
			delay = firstDelay
		}
		if pause.For(ctx, delay) != nil {
			return
		}
		if err := f.load(ctx); err != nil {
			f.store.log.Warn("follow state", slog.Any("err", err), slog.Duration("retry", delay))
			delay = min(2*delay, maxDelay)
		}
	}
}

// watch follows the engine until its watch ends, and reports whether it delivered anything.
func (f *follower) watch(ctx context.Context) (delivered bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	batches, err := f.store.kv.Watch(ctx, root, f.state.revision+1)
	if err != nil {
		f.store.log.Warn("watch state", slog.Any("err", err))
		return false
	}
	for batch := range batches {
		delivered = true
		f.take(batch)
		f.takeWaiting(batches)
		f.store.publish(f.state.snapshot())
	}
	return delivered
}

// takeWaiting applies all queued batches, so that a burst of commits produces one snapshot.
func (f *follower) takeWaiting(batches <-chan Batch) {
	for {
		select {
		case batch, open := <-batches:
			if !open {
				return
			}
			f.take(batch)
		default:
			return
		}
	}
}

func (f *follower) take(batch Batch) {
	f.apply(batch.Changes)
	f.state.revision = batch.Revision
}
