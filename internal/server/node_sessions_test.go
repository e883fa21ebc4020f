package server_test

import (
	"errors"
	"testing"

	"github.com/holdfast/holdfast/internal/server/servertest"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestANodeThatSessionsNeedIsNotRemoved(t *testing.T) {
	for name, tt := range map[string]struct {
		voters         []uint64
		liveness       holdfast.Liveness
		force, refused bool
	}{
		"the only copy":         {[]uint64{2}, holdfast.Alive, false, true},
		"the only copy, dead":   {[]uint64{2}, holdfast.Dead, false, true},
		"the only copy, forced": {[]uint64{2}, holdfast.Dead, true, false},
		"one of two":            {[]uint64{1, 2}, holdfast.Alive, false, true},
		"one of two, dead":      {[]uint64{1, 2}, holdfast.Dead, false, false},
		"one of three":          {[]uint64{1, 2, 3}, holdfast.Alive, false, false},
		"a learner":             {[]uint64{1}, holdfast.Alive, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			a := servertest.Start(t)
			for _, id := range []string{"n1", "n2", "n3"} {
				a.Put(t, &holdfast.NodeStatus{Node: id, Role: holdfast.RoleMember}, &holdfast.Node{ID: id, Name: id}, &holdfast.Principal{Identity: "node/" + id, Name: id})
			}
			a.Put(t, &holdfast.NodeStatus{Node: "n2", Role: holdfast.RoleMember, Liveness: tt.liveness},
				&holdfast.Incarnations{App: "shop", Service: "cart", ByNode: map[string]uint64{"n1": 1, "n2": 2, "n3": 3}, Voters: tt.voters})
			if _, err := a.Client.RemoveNode(t.Context(), "n2", tt.force); errors.Is(err, holdfast.ErrConflict) != tt.refused || (err != nil) != tt.refused {
				t.Errorf("got %v", err)
			}
			if has := a.Store.Snapshot().HasSessionReplica("n2"); has != tt.refused {
				t.Errorf("it has a replica: %v", has)
			}
		})
	}
}
