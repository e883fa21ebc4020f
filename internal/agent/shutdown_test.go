package agent

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/fake"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// A machine shutdown stops dependents first, starts no more replicas, and does not fail any
// release.
func TestShutDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLab(t, func(int, container.Spec) fake.Behaviour { return fake.Behaviour{TermAfter: 5 * time.Second} })
		a := l.newAgent()
		l.run(a)
		defer l.stop()
		l.spec.DependsOn = []holdfast.Dependency{{Service: "db"}}
		l.deploy("web-1")
		l.update(func(_ *store.Snapshot, tx *store.Tx) {
			tx.Put(&holdfast.Release{App: "shop", Service: "db", Number: 1, Spec: holdfast.Spec{Name: "db", Image: "db", Process: l.spec.Process}})
			tx.Put(&holdfast.Replica{ID: "db-1", App: "shop", Service: "db", Release: 1, Slot: 1, Node: "n1", Desired: holdfast.Run})
		})
		l.wantStatus("db-1", holdfast.Running, true, "")
		ended := make(chan struct{})
		go func() {
			a.ShutDown(t.Context())
			close(ended)
		}()
		time.Sleep(4 * time.Second)
		l.wantStatus("web-1", holdfast.Stopping, false, "shut down")
		l.wantStatus("db-1", holdfast.Running, true, "")
		l.deploy("web-2")
		<-ended
		l.settle()
		for _, id := range []string{"web-1", "db-1"} {
			l.wantStatus(id, holdfast.Failed, false, "its machine was shut down")
			if st := l.status(id); st.Fault != holdfast.PlatformFault {
				t.Errorf("the fault of %s is %q", id, st.Fault)
			}
		}
		if _, ok := l.store.Snapshot().Statuses.Get("web-2"); ok {
			t.Error("a replica was started")
		}
		if n, _ := l.store.Snapshot().Nodes.Get("n1"); !n.Leaving {
			t.Error("the node does not say that it leaves")
		}
	})
}

// leaderlessStore refuses writes while it has no leader.
type leaderlessStore struct {
	State
	leaderless atomic.Bool
}

func (s *leaderlessStore) Update(ctx context.Context, change func(*store.Snapshot, *store.Tx) error) error {
	if s.leaderless.Load() {
		return holdfast.Errorf(holdfast.ErrUnavailable, "the leader of the cluster was lost")
	}
	return s.State.Update(ctx, change)
}

func TestShutDownIsReportedAfterALeaderElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLab(t, nil)
		a, state := l.newAgent(), &leaderlessStore{State: l.store}
		a.store = state
		l.run(a)
		defer l.stop()
		l.settle()
		state.leaderless.Store(true)
		time.AfterFunc(time.Second, func() { state.leaderless.Store(false) })
		a.ShutDown(t.Context())
		if n, _ := l.store.Snapshot().Nodes.Get("n1"); !n.Leaving {
			t.Error("the node does not say that it leaves")
		}
	})
}
