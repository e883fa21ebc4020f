package host

import (
	"slices"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/holdfast/holdfast/internal/session/raftgroup"
)

// change is one step of a group towards the members that it is to have.
type change struct {
	kind    raftpb.ConfChangeType
	replica uint64
	handOff bool // the leader is to leave: replica leads in its place first
}

func (c *change) on(g *raftgroup.Group) {
	if c.handOff {
		g.HandOff(c.replica)
		return
	}
	g.Change(c.kind, c.replica)
}

// heir returns the node that is to lead a key space in the place of node, which leads too many of them, or is not among those
// that are to lead any, or "": leads is how many each leads.
func heir(node string, hosts []string, leads map[string]int) string {
	least := ""
	for _, host := range hosts {
		if least == "" || leads[host] < leads[least] {
			least = host
		}
	}
	if least == "" || leads[node] < leads[least]+2 && slices.Contains(hosts, node) {
		return ""
	}
	return least
}

// nextChange returns the next step of the group that node leads, or nil. hosts are the nodes that are to keep it, nodes
// all that there are, and replica returns which one a node has, 0 for none. One that its node has no more leaves at once:
// it has forgotten everything. A node joins as soon as it can be reached, and gets its vote when it has the state. Only then
// do others leave: those that are no hosts any more, and those that are gone from the cluster. None leaves that the rest need
// for a quorum.
func nextChange(
	node string, hosts []string, nodes nodes, replica func(node string) uint64, all []raftgroup.Member, connected func(uint64) bool,
) *change {
	self := replica(node)
	member := map[uint64]raftgroup.Member{}
	for _, m := range all {
		if owner, there := nodes.of(m.ID); there && m.ID != replica(owner) {
			return &change{kind: raftpb.ConfChangeRemoveNode, replica: m.ID}
		}
		member[m.ID] = m
	}
	settled, successor := true, uint64(0)
	for _, host := range hosts {
		id := replica(host)
		if id == 0 {
			settled = false
			continue
		}
		m, in := member[id]
		switch {
		case !in && connected(id):
			return &change{kind: raftpb.ConfChangeAddLearnerNode, replica: id}
		case !in:
			settled = false
		case m.Learner && m.Behind <= caughtUp && connected(id):
			return &change{kind: raftpb.ConfChangeAddNode, replica: id}
		case m.Learner:
			settled = false
		case id != self && successor == 0 && connected(id):
			successor = id
		}
	}
	for _, m := range all {
		host, there := nodes.of(m.ID)
		if there && (slices.Contains(hosts, host) || !settled || !quorumWithout(m.ID, self, all, connected)) {
			continue
		}
		if m.ID != self {
			return &change{kind: raftpb.ConfChangeRemoveNode, replica: m.ID}
		}
		if successor != 0 {
			return &change{replica: successor, handOff: true}
		}
	}
	return nil
}

// quorumWithout reports whether self reaches a majority of the voters that are left without leaving.
func quorumWithout(leaving, self uint64, all []raftgroup.Member, connected func(uint64) bool) bool {
	voters, up := 0, 0
	for _, id := range votersOf(all) {
		if id == leaving {
			continue
		}
		if voters++; id == self || connected(id) {
			up++
		}
	}
	return 2*up > voters
}
