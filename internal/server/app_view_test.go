package server

import (
	"testing"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// `up` waits for the wanted number of replicas, so it must not count nodes on which the planner creates none.
func TestGlobalServiceWantsOnlyEligibleNodes(t *testing.T) {
	snap := store.NewSnapshot(1, &holdfast.Node{ID: "a"}, &holdfast.Node{ID: "b"}, &holdfast.Node{ID: "c"}, &holdfast.Node{ID: "d"},
		&holdfast.NodeStatus{Node: "b", Liveness: holdfast.Dead}, &holdfast.NodeStatus{Node: "c", Drained: true})
	spec := &holdfast.Spec{Mode: holdfast.Global, Placement: holdfast.Placement{Constraints: []string{"node.id != d"}}}
	if got := plan.DesiredReplicas(snap, &holdfast.Service{}, spec); got != 1 {
		t.Errorf("wants %d replicas, but one node can run it", got)
	}
}
