package agent

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Statuses carry the cluster's time, and the node's record its own.
func TestTimesOnWrongClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLab(t, nil)
		a := l.newAgent()
		a.now = func() time.Time { return time.Now().Add(-5 * time.Hour) }
		l.run(a)
		defer l.stop()
		l.deploy("web-1")
		l.change("web-1", func(r *holdfast.Replica) { r.Desired = holdfast.Stop })
		st := l.status("web-1")
		for _, at := range []time.Time{st.Since, st.Started, st.ReadyAt, st.Finished} {
			if a.now().Sub(at).Abs() > time.Minute {
				t.Errorf("at %s: %+v", a.now(), st)
			}
		}
		if n, _ := l.store.Snapshot().Nodes.Get("n1"); time.Since(n.Seen) > time.Minute {
			t.Errorf("seen at %s", n.Seen)
		}
	})
}
