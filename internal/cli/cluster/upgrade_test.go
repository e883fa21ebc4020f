package cluster

import (
	"strings"
	"testing"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Workers go first and the leader last. Dead nodes are skipped.
func TestUpgradeOrder(t *testing.T) {
	node := func(name string, st holdfast.NodeStatus) api.NodeView {
		return api.NodeView{Node: holdfast.Node{ID: "id-" + name, Name: name}, Status: st}
	}
	v := api.ClusterView{Leader: "id-a", Nodes: []api.NodeView{
		node("a", holdfast.NodeStatus{Role: holdfast.RoleMember}),
		node("b", holdfast.NodeStatus{Role: holdfast.RoleMember, Liveness: holdfast.Dead}),
		node("c", holdfast.NodeStatus{Role: holdfast.RoleMember, Liveness: holdfast.Suspect}),
		node("e", holdfast.NodeStatus{Role: holdfast.RoleWorker}),
		node("d", holdfast.NodeStatus{Role: holdfast.RoleWorker}),
	}}
	nodes, away := upgradeOrder(v)
	var order []string
	for _, n := range nodes {
		order = append(order, n.Name)
	}
	if got := strings.Join(order, " "); got != "d e c a" || nodeList(away) != "b" {
		t.Errorf("order %q, left alone %q", got, nodeList(away))
	}
}
