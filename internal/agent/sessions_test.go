package agent

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestReplicaWaitsForSessionStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLab(t, nil)
		a, passwords := l.newAgent(), make(chan string)
		a.sessions = func(_ context.Context, password string) error { passwords <- password; return nil }
		l.run(a)
		defer l.stop()
		l.spec.Sessions = &holdfast.Sessions{Mode: holdfast.SharedSessions}
		l.update(func(_ *store.Snapshot, tx *store.Tx) {
			tx.Put(&holdfast.Keyspace{App: "shop", Service: "web", Password: "secret"})
		})
		l.deploy("web-1")
		if st := l.status("web-1"); !st.Started.IsZero() {
			t.Fatalf("it started before the store was ready: %+v", st)
		}
		if got := <-passwords; got != "secret" {
			t.Errorf("it waits with the password %q", got)
		}
		l.settle()
		l.wantStatus("web-1", holdfast.Running, true, "")
	})
}
