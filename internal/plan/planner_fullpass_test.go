package plan

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Nodes refresh their record every 30 s. If that caused a full pass, a large cluster would do
// little else.
func TestAHeartbeatChangesNothing(t *testing.T) {
	s, err := store.Open(t.Context(), mem.New())
	if err != nil {
		t.Fatal(err)
	}
	now := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	var m Planner
	looksAtAll := func(change func(*holdfast.Node)) bool {
		t.Helper()
		now = now.Add(time.Second)
		if err := s.Update(t.Context(), func(snap *store.Snapshot, tx *store.Tx) error {
			node := holdfast.Node{ID: "a", Name: "a", Labels: map[string]string{"zone": "x"}}
			if was, ok := snap.Nodes.Get("a"); ok {
				node = *was
			}
			change(&node)
			tx.Put(&node)
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		actions, _ := m.Plan(s.Snapshot(), now, rand.New(rand.NewPCG(1, 1)))
		whole := m.lastFullPass.Equal(now)
		if err := s.Update(t.Context(), func(_ *store.Snapshot, tx *store.Tx) error { Apply(tx, actions); return nil }); err != nil {
			t.Fatal(err)
		}
		return whole
	}
	for range 5 { // let the decisions about a new node settle
		looksAtAll(func(n *holdfast.Node) { n.Seen = now })
	}
	for _, step := range []struct {
		what   string
		change func(*holdfast.Node)
		want   bool
	}{
		{"a heartbeat", func(n *holdfast.Node) { n.Seen = now }, false},
		{"it has another CPU", func(n *holdfast.Node) { n.CPUs++ }, true},
	} {
		if got := looksAtAll(step.change); got != step.want {
			t.Errorf("%s: looks at all: %v", step.what, got)
		}
	}
}
