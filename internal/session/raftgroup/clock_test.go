package raftgroup

import (
	"bytes"
	"slices"
	"testing"

	"github.com/holdfast/holdfast/internal/session/keyspace"
)

func TestAgree(t *testing.T) {
	const now, hour = 100_000_000, 3_600_000
	for _, c := range []struct {
		name         string
		current, own int64
		others       []int64
		quorum       int
		want         int64
	}{
		{"drift", now - 300, now, []int64{now - 20, now + hour}, 2, now},
		{"the leader is ahead", now, now + hour, []int64{now, now}, 2, now},
		{"the leader is behind, and a voter is dead", now, now - hour, []int64{now + 5}, 2, now},
		{"the other voter is ahead", now, now, []int64{now + hour}, 2, now},
		{"a restart with one clock ahead", now - hour, now + hour, []int64{now}, 2, now},
		{"a start on a wrong clock", now + hour, now + hour, []int64{now, now}, 2, now},
		{"no quorum", now, now + hour, nil, 2, now},
		{"all jump", now, now + hour, []int64{now + hour}, 2, now + hour},
	} {
		if got := agree(c.current, c.own, c.others, c.quorum); got != c.want {
			t.Errorf("%s: off by %d ms", c.name, got-c.want)
		}
	}
}

const hourMs = 3_600_000

// jumped returns a calm group that holds the key k for a minute, just after all wall clocks have
// jumped ahead by an hour.
func jumped(t *testing.T, nodes int) *simulation {
	s := newSimulation(t, 1, nodes, 0)
	s.calm = true
	s.do(s.nodes[0], "SET k v EX 60")
	s.run(100)
	for _, n := range s.nodes {
		n.skew += hourMs
	}
	return s
}

// do runs the simulation until n has the reply to a command.
func (s *simulation) do(n *simNode, command string) (reply string) {
	batch := keyspace.AppendCommand(keyspace.AppendBatch(nil, 0, 0), 0, 2, bytes.Fields([]byte(command)))
	n.core.submit(batch, func(replies [][]byte, err error) {
		if err != nil {
			s.t.Fatalf("%s: %v", command, err)
		}
		reply = string(replies[0])
	})
	for reply == "" {
		s.run(1)
	}
	return reply
}

func (s *simulation) skewed() bool {
	return slices.ContainsFunc(s.nodes, func(n *simNode) bool { return n.space.Skew() != 0 })
}

func TestSkewWaitsForOlderReplicas(t *testing.T) {
	s, older := jumped(t, 3), true
	for _, n := range s.nodes {
		n.core.clock.fixedSkew = func() bool { return older }
	}
	if s.run(1000); s.skewed() {
		t.Fatal("the skew changed although a replica would ignore that")
	}
	older = false
	if s.run(1000); !s.skewed() {
		t.Fatal("the skew did not change after the upgrade")
	}
}

// The new skew is in the log, but no replica knows after the restart that it is committed.
func TestPowerLossAfterJump(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		for asked := range nodes {
			s := jumped(t, nodes)
			for i := 0; !s.skewed(); i++ {
				if s.run(1); i > 1000 {
					t.Fatal("the skew did not change")
				}
			}
			for _, n := range s.nodes {
				n.log = n.log[:n.safe]
				s.crash(n)
				s.start(n)
			}
			if got := s.do(s.nodes[asked], "EXISTS k"); got != ":1\r\n" {
				t.Errorf("node %d of %d: EXISTS is %q", asked+1, nodes, got)
			}
		}
	}
}
