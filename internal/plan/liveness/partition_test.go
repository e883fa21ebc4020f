package liveness

import (
	"testing"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Member c is cut off from the leader a, so it learns of no new epoch. Its heartbeats still reach b.
func TestAMemberWithoutTheLeaderHasALeaseOrIsDead(t *testing.T) {
	members, node := []string{"a", "b", "c"}, &holdfast.Node{ID: "c", Epoch: 1}
	for name, epoch := range map[string]uint64{"it knows its epoch": 1, "it has missed one": 2} {
		status := holdfast.NodeStatus{Node: "c", Liveness: holdfast.Alive, Epoch: epoch, Witnesses: members}
		witnesses := map[string]*Witness{"a": NewWitness("a", 0), "b": NewWitness("b", 0)}
		acknowledged := false
		for now := time.Duration(1); now < time.Minute; now += HeartbeatInterval(DefaultLease) {
			reports := map[string]*holdfast.LivenessReport{}
			for id, w := range witnesses {
				w.Nodes(now, []*holdfast.Node{node}, func(string) *holdfast.NodeStatus { return &status })
				reports[id] = w.Report(now)
			}
			acknowledged = witnesses["b"].Receive(now, Heartbeat{Node: "c", Epoch: 1, Lease: DefaultLease})
			report := func(member string) *holdfast.LivenessReport { return reports[member] }
			status, _ = Judge(Case{Node: node, Status: &status, Members: members, Report: report}, time.Unix(0, 0).Add(now))
		}
		if current := epoch == 1; acknowledged != current || status.Dead() == current || status.Flaps > 0 {
			t.Errorf("%s: acknowledged: %t; it is %s after %d flaps", name, acknowledged, status.Liveness, status.Flaps)
		}
	}
}
