package network

import (
	"slices"
	"testing"
)

func TestUnreadyReplicaOfLargeServiceLosesFlows(t *testing.T) {
	table := bigTable(1000)
	slices.Reverse(table.Endpoints) // a table is not sorted by address
	for i := range table.Endpoints {
		table.Endpoints[i].Service = "s0"
	}
	all := newFlowRules(table)
	for _, i := range []int{0, 500, 999} {
		table.Endpoints[i].Ready = false
		if fewer := newFlowRules(table); !fewer.takesAway(all) || fewer.adds(all) {
			t.Errorf("without replica %d: takesAway is %t and adds is %t", i, fewer.takesAway(all), fewer.adds(all))
		}
		table.Endpoints[i].Ready = true
	}
}
