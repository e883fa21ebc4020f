package agent

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

type commitCounter struct {
	State
	commits atomic.Int64
}

func (c *commitCounter) Update(context.Context, func(*store.Snapshot, *store.Tx) error) error {
	c.commits.Add(1)
	return nil
}

func TestFullNodeBatchesStatuses(t *testing.T) {
	for replicas, want := range map[int]int64{99: 90, 1000: 4, 4000: 4} {
		synctest.Test(t, func(t *testing.T) {
			var state commitCounter
			r := newReporter(&state, slog.New(slog.DiscardHandler))
			go r.run(t.Context(), func() int { return replicas })
			for range 90 {
				r.put(holdfast.Status{ID: "web"})
				time.Sleep(10 * time.Millisecond)
				if state.commits.Load() == 0 {
					t.Fatalf("%d replicas: the first status was delayed", replicas)
				}
			}
			if got := state.commits.Load(); got != want {
				t.Errorf("%d replicas: %d commits, want %d", replicas, got, want)
			}
		})
	}
}
