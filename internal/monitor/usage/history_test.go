package usage

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// steady reports replicas that use half a core each and a fixed amount of memory.
type steady struct {
	now    time.Time
	memory int64
}

func (s *steady) Stats(context.Context, string) (container.Stats, error) {
	return container.Stats{Time: s.now, CPU: s.now.Sub(time.Unix(0, 0)) / 2, Memory: s.memory}, nil
}

// Advice covers the replicas of all nodes, and survives restarts of agents and replicas.
func TestAdviceRemembers(t *testing.T) {
	ctx := t.Context()
	state, err := store.Open(ctx, mem.New())
	if err != nil {
		t.Fatal(err)
	}
	change := func(f func(tx *store.Tx)) {
		t.Helper()
		if err := state.Update(ctx, func(_ *store.Snapshot, tx *store.Tx) error { f(tx); return nil }); err != nil {
			t.Fatal(err)
		}
	}
	change(func(tx *store.Tx) {
		tx.Put(&holdfast.Service{App: "shop", Name: "web", Release: 1})
		tx.Put(&holdfast.Release{App: "shop", Service: "web", Number: 1})
		tx.Put(&holdfast.Replica{ID: "ra", App: "shop", Service: "web", Release: 1, Node: "a", Desired: holdfast.Run})
		tx.Put(&holdfast.Replica{ID: "rb", App: "shop", Service: "web", Release: 1, Node: "b", Desired: holdfast.Run})
	})
	dir, log := t.TempDir(), slog.New(slog.DiscardHandler)
	now := time.Date(2026, 3, 2, 0, 0, 0, 0, time.UTC)
	// measure takes five samples on a node, reloads the history as a new agent would, and returns
	// its usage.
	measure := func(node string, memory int64) []api.ServiceAdvice {
		uses := &steady{now: now, memory: memory}
		file := filepath.Join(dir, node)
		r := NewHistory(node, state, uses, file, log)
		for range 6 { // the first has nothing to compare with
			r.read(ctx)
			uses.now = uses.now.Add(recordEvery)
		}
		r.save()
		return NewHistory(node, state, uses, file, log).used()
	}
	advice := func(nodes ...[]api.ServiceAdvice) api.ServiceAdvice {
		t.Helper()
		var all []api.ServiceAdvice
		for _, n := range nodes {
			all = append(all, n...)
		}
		out := adviseAll(state.Snapshot(), all)
		if len(out) != 1 {
			t.Fatalf("advice is %+v, want of one service", out)
		}
		return out[0]
	}
	a, b := measure("a", 100<<20), measure("b", 300<<20)
	got := advice(a, b)
	if got.Used.CPU.N != 10 || got.CPU.Max != 0.5 || got.Memory.Max != 300<<20 || got.Memory.P50 > 105<<20 {
		t.Errorf("of two nodes: %+v", got)
	}

	change(func(tx *store.Tx) { tx.Delete(&holdfast.Replica{ID: "ra"}) })
	if got := advice(measure("a", 0)); got.Used.CPU.N != 5 {
		t.Errorf("without replicas %d readings are left, want 5", got.Used.CPU.N)
	}

	change(func(tx *store.Tx) {
		tx.Put(&holdfast.Replica{ID: "ra", App: "shop", Service: "web", Release: 1, Node: "a", Desired: holdfast.Run})
	})
	now = now.Add(recordFor + time.Hour)
	if got := advice(measure("a", 200<<20)); got.Used.CPU.N != 10 {
		t.Errorf("a week later there are %d readings, want 10", got.Used.CPU.N)
	}
	now = now.Add(recordFor + time.Hour)
	if got := advice(measure("a", 10<<20)); got.Used.CPU.N != 10 || got.Memory.Max != 200<<20 {
		t.Errorf("the first week is not forgotten after the second: %+v", got)
	}

	if err := os.WriteFile(filepath.Join(dir, "a"), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := advice(measure("a", 1<<20)); got.Used.CPU.N != 5 {
		t.Errorf("after a damaged file there are %d readings, want 5", got.Used.CPU.N)
	}
}
