package doctor

import (
	"fmt"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Services of this node that run without a user namespace are listed once each, and only while they
// run.
func TestExposedServicesAreNamed(t *testing.T) {
	state, err := store.Open(t.Context(), mem.New())
	if err != nil {
		t.Fatal(err)
	}
	if err := state.Update(t.Context(), func(_ *store.Snapshot, tx *store.Tx) error {
		for _, r := range []struct {
			id, node string
			state    holdfast.State
		}{{"web-1", "n1", holdfast.Running}, {"web-2", "n1", holdfast.Running}, {"old-1", "n1", holdfast.Stopped}, {"far-1", "n2", holdfast.Running}} {
			tx.Put(&holdfast.Status{ID: r.id, State: r.state})
			tx.Event(holdfast.Event{Type: holdfast.ReplicaExposed, App: "shop", Service: r.id[:3], Replica: r.id, Node: r.node, Message: "why"})
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	if got := exposed(state.Snapshot(), "n1"); len(got) != 1 || got[0].Service != "web" || got[0].What != "why" {
		t.Errorf("named are %+v", got)
	}
}

func TestIgnoredSettingsNameTheCommand(t *testing.T) {
	joined := holdfast.Node{ID: "w", Name: "n4", Members: 3, Labels: map[string]string{"zone": "a", "disk": "hdd", "old": "1"}}
	configured := holdfast.Node{ID: "w", Name: "host", Members: 5, Labels: map[string]string{"zone": "b", "disk": "ssd", "gpu": "1"}}
	st := holdfast.NodeStatus{Node: "w", Role: holdfast.RoleWorker, Labels: map[string]string{"zone": "b"}}
	snap := store.NewSnapshot(1, &joined, &st)
	got := fmt.Sprint(IgnoredSettings(snap, configured))
	for _, want := range []string{"--node n4", "holdfast node label n4 disk=ssd gpu=1 old= on a member", "--members 5"} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in %s", want, got)
		}
	}
	member := store.NewSnapshot(1, &joined, &holdfast.NodeStatus{Node: "w", Role: holdfast.RoleMember})
	if got := append(IgnoredSettings(snap, joined), IgnoredSettings(member, configured)...); len(got) > 0 {
		t.Errorf("an unchanged worker and a member report %v", got)
	}
}
