package host

import (
	"slices"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/holdfast/holdfast/internal/session/raftgroup"
)

// change is one step towards a group's desired membership.
type change struct {
	kind    raftpb.ConfChangeType
	replica uint64
	handOff bool // transfer leadership to replica, because the leader must leave
}

func (c *change) propose(g *raftgroup.Group) {
	if c.handOff {
		g.HandOff(c.replica)
		return
	}
	g.Change(c.kind, c.replica)
}

// rebalanceTarget returns the node that should take over leadership of one keyspace from node, or
// "". It returns one if node leads too many keyspaces or is not in hosts. leads counts the
// keyspaces that each node leads.
func rebalanceTarget(node string, hosts []string, leads map[string]int) string {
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

// nextChange returns the next membership change for the group that node leads, or nil. hosts are
// the nodes that should store the keyspace, and nodes are all nodes. replica returns a node's
// current incarnation, or 0.
//
// A revoked incarnation is removed immediately, because it has lost its state. A host joins as a
// learner as soon as it is reachable, and is promoted when it has caught up. Only then are former
// hosts removed, unless the rest need them for a quorum. Nodes that have left the cluster are
// removed without waiting.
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
		case m.Learner && m.Behind <= maxLag && connected(id):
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

// quorumWithout reports whether self can reach a majority of the voters that remain after leaving
// is removed.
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
