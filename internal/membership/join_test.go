package membership

import (
	"errors"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// TestAdmitted checks which nodes may join, and in which role.
func TestAdmitted(t *testing.T) {
	box := func(id string) *holdfast.Principal { return &holdfast.Principal{Identity: "node/" + id, Name: "box"} }
	removed := box("n2")
	removed.Removed = time.Now()
	for _, tt := range []struct {
		name  string
		there []any
		token holdfast.Role
		kind  error // of the refusal
		want  holdfast.NodeStatus
	}{
		{"a new node", nil, "", nil, holdfast.NodeStatus{Role: holdfast.RoleWorker}},
		{"one that is to hold the state", nil, holdfast.RoleMember, nil, holdfast.NodeStatus{Role: holdfast.RoleMember, Pinned: true}},
		{"one that never is to", nil, holdfast.RoleWorker, nil, holdfast.NodeStatus{Role: holdfast.RoleWorker, Pinned: true}},
		{"one that did not get the answer", []any{box("n2")}, "", nil, holdfast.NodeStatus{Role: holdfast.RoleWorker}},
		{"one that is there", []any{box("n2"), &holdfast.Node{ID: "n2", Name: "box"}}, "", holdfast.ErrConflict, holdfast.NodeStatus{}},
		{"another has the name", []any{box("n3"), &holdfast.Node{ID: "n3", Name: "box"}}, "", holdfast.ErrConflict, holdfast.NodeStatus{}},
		{"another had the name", []any{box("n3"), &holdfast.Node{ID: "n3", Name: "crate"}}, "", nil, holdfast.NodeStatus{Role: holdfast.RoleWorker}},
		{"another has taken the name", []any{&holdfast.Principal{Identity: "node/n3", Name: "crate"}, &holdfast.Node{ID: "n3", Name: "box"}}, "", holdfast.ErrConflict, holdfast.NodeStatus{}},
		{"one that was removed", []any{removed, &holdfast.NodeStatus{Node: "n2", Drained: true, Epoch: 3}}, "", nil, holdfast.NodeStatus{Role: holdfast.RoleWorker, Epoch: 3}},
		{"a node with a user's token", nil, holdfast.RoleAdmin, holdfast.ErrInvalid, holdfast.NodeStatus{}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s, err := store.Open(t.Context(), mem.New())
			if err != nil {
				t.Fatal(err)
			}
			put := func(f func(*store.Snapshot, *store.Tx) error) error { return s.Update(t.Context(), f) }
			if err := put(func(_ *store.Snapshot, tx *store.Tx) error {
				for _, noun := range tt.there {
					tx.Put(noun)
				}
				return nil
			}); err != nil {
				t.Fatal(err)
			}
			err = put(func(snap *store.Snapshot, tx *store.Tx) error {
				return recordJoin(snap, tx, cluster.JoinRequest{Kind: cluster.NodeKind, ID: "n2", Name: "box"}, "key", holdfast.Token{ID: "t", Role: tt.token})
			})
			if !errors.Is(err, tt.kind) || (err == nil) != (tt.kind == nil) {
				t.Fatalf("got %v", err)
			}
			got := s.Snapshot().NodeStatus("n2")
			if err == nil && (got.Role != tt.want.Role || got.Pinned != tt.want.Pinned || got.Drained || got.Epoch != tt.want.Epoch) {
				t.Errorf("it stands as %+v, want %+v", got, tt.want)
			}
		})
	}
}
