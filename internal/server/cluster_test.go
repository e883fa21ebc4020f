package server_test

import (
	"errors"
	"testing"

	"github.com/holdfast/holdfast/internal/server/servertest"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// A member cannot leave if that would leave the cluster without members or without quorum.
func TestMemberChangesKeepQuorum(t *testing.T) {
	member, agent := holdfast.NodeStatus{Role: holdfast.RoleMember}, holdfast.NodeStatus{Role: holdfast.RoleWorker}
	pinned := holdfast.NodeStatus{Role: holdfast.RoleWorker, Pinned: true}
	dead := holdfast.NodeStatus{Role: holdfast.RoleMember, Liveness: holdfast.Dead}
	demote := func(c *api.Client) error { _, err := c.ChangeNode(t.Context(), "n1", "demote"); return err }
	remove := func(c *api.Client) error { _, err := c.RemoveNode(t.Context(), "n2", false); return err }
	for _, tt := range []struct {
		name    string
		do      func(*api.Client) error
		others  []holdfast.NodeStatus // of n2, n3 …; n1 is a member
		refused bool
	}{
		{"demote the only node", demote, nil, true},
		{"demote beside one that may hold the state", demote, []holdfast.NodeStatus{agent}, false},
		{"demote beside one that never holds the state", demote, []holdfast.NodeStatus{pinned}, true},
		{"demote beside a dead member", demote, []holdfast.NodeStatus{dead}, true},
		{"remove one of two members", remove, []holdfast.NodeStatus{member}, true},
		{"remove one of three members", remove, []holdfast.NodeStatus{member, member}, false},
		{"remove one of three members while another is dead", remove, []holdfast.NodeStatus{member, dead}, true},
		{"remove a dead member", remove, []holdfast.NodeStatus{dead}, false},
		{"remove one that holds no state", remove, []holdfast.NodeStatus{pinned}, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			a := servertest.Start(t)
			a.Put(t, &holdfast.NodeStatus{Node: "n1", Role: holdfast.RoleMember})
			for i, st := range tt.others {
				st.Node = []string{"n2", "n3"}[i]
				a.Put(t, &st, &holdfast.Node{ID: st.Node, Name: st.Node}, &holdfast.Principal{Identity: "node/" + st.Node, Name: st.Node})
			}
			if err := tt.do(a.Client); errors.Is(err, holdfast.ErrConflict) != tt.refused || (err != nil) != tt.refused {
				t.Errorf("got %v", err)
			}
		})
	}
}

// A worker cannot remove a label that it joined with, so an admin must be able to.
func TestAnAdminRemovesAWorkersOwnLabel(t *testing.T) {
	a := servertest.Start(t)
	a.Put(t, &holdfast.NodeStatus{Node: "n2", Role: holdfast.RoleWorker}, &holdfast.Node{ID: "n2", Name: "n2", Labels: map[string]string{"disk": "ssd", "zone": "a"}})
	n, err := a.Client.LabelNode(t.Context(), "n2", map[string]string{"disk": ""})
	if err != nil || len(n.Labels) != 1 || n.Labels["zone"] != "a" {
		t.Errorf("its labels are %v (%v)", n.Labels, err)
	}
}
