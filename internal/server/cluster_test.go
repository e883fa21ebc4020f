package server_test

import (
	"errors"
	"testing"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/server/servertest"
)

// A member cannot leave if that would leave the cluster without members or without quorum.
func TestMemberChangesKeepQuorum(t *testing.T) {
	member, agent := holdfast.Standing{Role: holdfast.RoleMember}, holdfast.Standing{Role: holdfast.RoleAgent}
	pinned := holdfast.Standing{Role: holdfast.RoleAgent, Pinned: true}
	dead := holdfast.Standing{Role: holdfast.RoleMember, Liveness: holdfast.Dead}
	demote := func(c *api.Client) error { _, err := c.ChangeNode(t.Context(), "n1", "demote"); return err }
	remove := func(c *api.Client) error { _, err := c.RemoveNode(t.Context(), "n2", false); return err }
	for _, tt := range []struct {
		name    string
		do      func(*api.Client) error
		others  []holdfast.Standing // of n2, n3 …; n1 is a member
		refused bool
	}{
		{"demote the only node", demote, nil, true},
		{"demote beside one that may hold the state", demote, []holdfast.Standing{agent}, false},
		{"demote beside one that never holds the state", demote, []holdfast.Standing{pinned}, true},
		{"demote beside a dead member", demote, []holdfast.Standing{dead}, true},
		{"remove one of two members", remove, []holdfast.Standing{member}, true},
		{"remove one of three members", remove, []holdfast.Standing{member, member}, false},
		{"remove one of three members while another is dead", remove, []holdfast.Standing{member, dead}, true},
		{"remove a dead member", remove, []holdfast.Standing{dead}, false},
		{"remove one that holds no state", remove, []holdfast.Standing{pinned}, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			a := servertest.Start(t)
			a.Put(t, &holdfast.Standing{Node: "n1", Role: holdfast.RoleMember})
			for i, st := range tt.others {
				st.Node = []string{"n2", "n3"}[i]
				a.Put(t, &st, &holdfast.Node{ID: st.Node, Name: st.Node}, &holdfast.Admission{Identity: "node/" + st.Node, Name: st.Node})
			}
			if err := tt.do(a.Client); errors.Is(err, holdfast.ErrConflict) != tt.refused || (err != nil) != tt.refused {
				t.Errorf("got %v", err)
			}
		})
	}
}
