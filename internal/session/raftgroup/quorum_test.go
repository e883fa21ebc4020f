package raftgroup

import (
	"slices"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
)

// settled returns a group without faults, its leader and its followers.
func settled(t *testing.T, seed uint64) (s *simulation, leader *simNode, followers []*simNode) {
	s = newSimulation(t, seed, 3, 0)
	s.calm = true
	s.run(1009)
	leader = s.nodes[place(s.nodes[0].core.leader)]
	return s, leader, slices.DeleteFunc(slices.Clone(s.nodes), func(n *simNode) bool { return n == leader })
}

func TestAReadTakesOneRoundTrip(t *testing.T) {
	s, _, _ := settled(t, 1)
	for _, n := range s.nodes {
		served, messages := false, 0
		n.core.read(func(err error) { served = err == nil })
		for s.work(n); len(s.wire) > 0; messages++ {
			m := s.wire[0]
			s.wire = s.wire[1:]
			to := s.nodes[place(m.GetTo())]
			_ = to.core.step(m)
			s.work(to)
		}
		if !served || messages != 2 {
			t.Errorf("node %d: served %t after %d messages", n.id, served, messages)
		}
	}
}

func TestOnlyAVoterOfTheSameTermConfirmsARead(t *testing.T) {
	_, leader, followers := settled(t, 1)
	term, voter := leader.core.term, followers[0].id
	for _, ask := range [][2]uint64{{voter, term + 1}, {voter, 0}, {99, term}, {leader.id, term}} {
		if leader.core.answerRead(&raftpb.Message{From: &ask[0], LogTerm: &ask[1]}) {
			t.Errorf("the leader of term %d answers replica %d of term %d", term, ask[0], ask[1])
		}
	}
}

// Steps are 10 ms here, and each message takes 10 to 30 ms.
func TestElectionsOnASlowNetwork(t *testing.T) {
	var outages []int
	for seed := range uint64(200) {
		s, leader, followers := settled(t, seed)
		now, phases, arriving := 0, s.random.Perm(10), map[int][]*raftpb.Message{}
		step := func(nodes []*simNode) {
			now++
			for _, n := range nodes {
				if now%10 == phases[n.id] {
					n.core.tick()
				}
				for _, m := range arriving[now] {
					if m.GetTo() == n.id {
						_ = n.core.step(m)
					}
				}
				s.work(n)
			}
			for _, m := range s.wire {
				at := now + 1 + s.random.IntN(3)
				arriving[at] = append(arriving[at], m)
			}
			s.wire = nil
		}
		const cut = 300
		for now < cut {
			if step(s.nodes); !leader.core.leads() {
				t.Fatalf("seed %d: an election without a fault", seed)
			}
		}
		for now < 10*cut && !followers[0].core.leads() && !followers[1].core.leads() {
			step(followers)
		}
		outages = append(outages, 10*(now-cut))
	}
	slices.Sort(outages)
	t.Logf("simulated ms without a leader: median %d, p95 %d, most %d", outages[100], outages[190], outages[199])
	if outages[190] > 2300 {
		t.Error("split votes take too long")
	}
}
