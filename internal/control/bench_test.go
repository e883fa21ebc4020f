package control_test

import (
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/control"
	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/etcd"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// BenchmarkReact measures the time from a node reporting a killed replica until it sees the
// replacement, including both disk writes.
func BenchmarkReact(b *testing.B) {
	ctx := b.Context()
	kv, err := etcd.Start(ctx, etcd.Config{Dir: b.TempDir()})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { kv.Close() })
	s, err := store.Open(ctx, kv)
	if err != nil {
		b.Fatal(err)
	}
	go func() {
		if err := control.Run(ctx, control.Config{Store: s, Holder: "a"}); err != nil {
			b.Error(err)
		}
	}()
	if err := s.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		tx.Put(&holdfast.Node{ID: "a", Name: "a"})
		actions, err := plan.Deploy(snap, holdfast.Deployment{Name: "shop", Services: []holdfast.Spec{{
			Name: "web", Mode: holdfast.Replicated, Replicas: 1, Image: "web:1", Restart: holdfast.Restart{Condition: "any"},
		}}}, time.Now())
		plan.Apply(tx, actions)
		return err
	}); err != nil {
		b.Fatal(err)
	}
	running := nextReplica(b, s, "")
	for b.Loop() {
		if err := s.Update(ctx, func(_ *store.Snapshot, tx *store.Tx) error {
			now := time.Now()
			tx.Put(&holdfast.Status{ID: running, Node: "a", State: holdfast.Failed, ExitCode: 137, Started: now, ReadyAt: now, Finished: now})
			return nil
		}); err != nil {
			b.Fatal(err)
		}
		running = nextReplica(b, s, running)
	}
}

// nextReplica waits for a replica that is to run and is not the given one.
func nextReplica(b *testing.B, s *store.Store, not string) string {
	b.Helper()
	for snap := s.Snapshot(); ; {
		for id, r := range snap.Replicas.All("") {
			if r.Desired == holdfast.Run && id != not {
				return id
			}
		}
		var err error
		if snap, err = s.Wait(b.Context(), snap.Revision); err != nil {
			b.Fatal(err)
		}
	}
}
