package node

import (
	"testing"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestSettled(t *testing.T) {
	// One letter per node: m is a member, w a worker, p a pinned worker and d a dead worker.
	status := map[rune]holdfast.NodeStatus{
		'm': {Role: holdfast.RoleMember}, 'w': {Role: holdfast.RoleWorker},
		'p': {Role: holdfast.RoleWorker, Pinned: true}, 'd': {Role: holdfast.RoleWorker, Liveness: holdfast.Dead},
	}
	for _, tt := range []struct {
		nodes  string
		voters int
		added  string // the node's ID is its index
		want   bool
	}{
		{"m", 1, "0", true},
		{"m", 1, "1", false},
		{"mw", 1, "1", true},
		{"mww", 1, "2", false},
		{"mmm", 2, "2", false},
		{"mmm", 3, "2", true},
		{"mmmw", 3, "3", true},
		{"mwp", 1, "2", true},
		{"mdw", 1, "2", true},
		{"mwd", 1, "2", false},
	} {
		v := api.ClusterView{ClusterInfo: api.ClusterInfo{Voters: tt.voters}}
		for i, kind := range tt.nodes {
			v.Nodes = append(v.Nodes, api.NodeView{Node: holdfast.Node{ID: string(rune('0' + i)), Members: 3}, Status: status[kind]})
		}
		if got := settled(v, []string{tt.added}); got != tt.want {
			t.Errorf("%+v: got %t", tt, got)
		}
	}
}

func TestMachinesWithOneHostNameGetNumbers(t *testing.T) {
	var nodes []api.NodeView
	for _, want := range []string{"debian", "debian-2", "debian-3"} {
		got := freeName("debian", nodes)
		if got != want {
			t.Fatalf("got %s, want %s", got, want)
		}
		nodes = append(nodes, api.NodeView{Node: holdfast.Node{Name: got}})
	}
}
