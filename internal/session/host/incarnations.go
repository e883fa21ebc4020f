package host

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/holdfast/holdfast/internal/session/raftgroup"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// An incarnation is the Raft ID of a node's replica, recorded in the cluster state. A replica loses
// its log if it was in memory, or its directory is missing or corrupt. It then no longer knows how
// it voted or what it acknowledged, so its node registers a new incarnation. The leader removes the
// old ID from the group and adds the new one as a learner. A replica whose incarnation is revoked
// never runs again.

// incarnationBits is the number of low bits of a Raft ID that distinguish a node's replicas. The
// high bits identify the node.
const incarnationBits = 24

// newIncarnation returns a Raft ID for a node's next replica. It is random, because a counter would
// repeat after a revocation.
func newIncarnation(node string, last uint64) uint64 {
	const mask = 1<<incarnationBits - 1
	return replicaOf(node)&^mask | (last+1+rand.Uint64N(mask))&mask
}

// incarnationsOf returns a copy of a keyspace's incarnations.
func incarnationsOf(snap *store.Snapshot, s *holdfast.Keyspace) *holdfast.Incarnations {
	incarnations := &holdfast.Incarnations{App: s.App, Service: s.Service, Space: s.ID}
	if now, ok := snap.Incarnations.Get(store.ServiceKey(s.App, s.Service)); ok && now.Space == s.ID {
		*incarnations = *now
	}
	if incarnations.ByNode = maps.Clone(incarnations.ByNode); incarnations.ByNode == nil {
		incarnations.ByNode = map[string]uint64{}
	}
	return incarnations
}

func sameIncarnations(a, b *holdfast.Incarnations) bool {
	return a.Generation == b.Generation && maps.Equal(a.ByNode, b.ByNode) && slices.Equal(a.Voters, b.Voters) &&
		a.Sealed == b.Sealed && maps.Equal(a.Logs, b.Logs)
}

// currentReplicas returns the replicas that are the current incarnation of a node in the cluster.
func currentReplicas(replicas []uint64, incarnations *holdfast.Incarnations, nodes nodes) (left []uint64) {
	for _, id := range replicas {
		if node, there := nodes.of(id); there && incarnations.ByNode[node] == id {
			left = append(left, id)
		}
	}
	return left
}

// updateTime limits how long a reconcile waits to update the cluster state.
const updateTime = 2 * time.Second

// errStale means that the incarnations changed after a decision was made. The next reconcile
// decides again.
var errStale = holdfast.Errorf(holdfast.ErrConflict, "the group's incarnations have changed")

// updateIncarnations changes a keyspace's incarnations, unless the keyspace is gone. After an error
// the change may still be committed, until a later change is.
func (h *Host) updateIncarnations(s *holdfast.Keyspace, change func(*store.Snapshot, *store.Tx, *holdfast.Incarnations) error) (*holdfast.Incarnations, error) {
	ctx, cancel := context.WithTimeout(context.Background(), updateTime)
	defer cancel()
	var incarnations *holdfast.Incarnations
	err := h.cfg.State.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		if now, ok := snap.Keyspaces.Get(store.ServiceKey(s.App, s.Service)); !ok || now.ID != s.ID {
			return holdfast.Errorf(holdfast.ErrNotFound, "the keyspace no longer exists")
		}
		tx.Depend(s)
		incarnations = incarnationsOf(snap, s)
		if err := change(snap, tx, incarnations); err != nil {
			return err
		}
		tx.Put(incarnations)
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("update the incarnations of %s: %w", store.ServiceKey(s.App, s.Service), err)
	}
	return incarnations, nil
}

// register replaces this node's incarnation last (0 for none) with next. It bootstraps the group if
// no other replica is current.
func (h *Host) register(s *holdfast.Keyspace, last, next uint64) (*holdfast.Incarnations, error) {
	return h.updateIncarnations(s, func(snap *store.Snapshot, tx *store.Tx, incarnations *holdfast.Incarnations) error {
		if incarnations.ByNode[h.cfg.Node] != last {
			return errStale
		}
		incarnations.ByNode[h.cfg.Node] = next
		if !slices.ContainsFunc(currentReplicas(slices.Collect(maps.Values(incarnations.ByNode)), incarnations, nodesOf(snap)), func(id uint64) bool { return id != next }) {
			h.bootstrap(tx, incarnations, next, lostAll)
		}
		return nil
	})
}

// Messages of the SessionsLost event.
const (
	lostAll  = "all are lost: no replica with a copy remains"
	lostTail = "the last writes may be lost: too few replicas are left for a quorum, and the group restarts from the most up-to-date one"
)

// bootstrap starts the next generation of a group with only this node's replica. It reports loss in
// an event, except for the first generation.
func (h *Host) bootstrap(tx *store.Tx, incarnations *holdfast.Incarnations, replica uint64, loss string) {
	incarnations.Generation++
	incarnations.Bootstrapper, incarnations.Sealed, incarnations.Logs = replica, false, nil
	incarnations.ByNode, incarnations.Voters = map[string]uint64{h.cfg.Node: replica}, []uint64{replica}
	if incarnations.Generation > 1 {
		tx.Event(holdfast.Event{
			Type: holdfast.SessionsLost, App: incarnations.App, Service: incarnations.Service, Node: h.cfg.Node, Message: "sessions of " + incarnations.Service + ": " + loss,
		})
	}
}

// members returns the group's replicas as known to this one, or nil if it has stopped.
func (s *space) members() []raftgroup.Member {
	members := make(chan []raftgroup.Member, 1)
	s.group.Members(func(all []raftgroup.Member) { members <- all })
	return <-members
}

func votersOf(all []raftgroup.Member) (ids []uint64) {
	for _, m := range all {
		if !m.Learner {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

func hasMember(all []raftgroup.Member, id uint64) bool {
	return slices.ContainsFunc(all, func(m raftgroup.Member) bool { return m.ID == id })
}

// nextIncarnations returns the record that must be committed before c, which may be nil, is
// proposed to a group with members all. A replica is recorded as a voter from before its promotion
// until it has left the group. A node that is no longer a host loses its incarnation once it has
// left.
func nextIncarnations(incarnations *holdfast.Incarnations, hosts []string, all []raftgroup.Member, c *change) *holdfast.Incarnations {
	next := *incarnations
	next.ByNode, next.Voters = maps.Clone(incarnations.ByNode), nil
	for _, m := range all {
		promoted := c != nil && *c == change{kind: raftpb.ConfChangeAddNode, replica: m.ID}
		if !m.Learner || promoted || slices.Contains(incarnations.Voters, m.ID) {
			next.Voters = append(next.Voters, m.ID)
		}
	}
	slices.Sort(next.Voters)
	maps.DeleteFunc(next.ByNode, func(node string, id uint64) bool { return !slices.Contains(hosts, node) && !hasMember(all, id) })
	return &next
}

// reconfigure records a group's members in the state, and proposes their next change.
func (h *Host) reconfigure(snap *store.Snapshot, hosts []string, s *space) error {
	incarnations, nodes := incarnationsOf(snap, &s.Keyspace), nodesOf(snap)
	decide := func() (*change, *holdfast.Incarnations) {
		all := s.members()
		if !s.group.Leads() {
			return nil, incarnations
		}
		c := nextChange(h.cfg.Node, hosts, nodes, func(node string) uint64 { return incarnations.ByNode[node] }, all, h.link.connected)
		return c, nextIncarnations(incarnations, hosts, all, c)
	}
	if c, next := decide(); c == nil && sameIncarnations(incarnations, next) {
		return nil
	}
	// A leader that was deposed, or is still applying its log, has an old configuration. A
	// linearizable read brings it up to date.
	current := make(chan error, 1)
	s.group.Read(func(err error) { current <- err })
	if <-current != nil {
		return errStale
	}
	c, next := decide()
	if !sameIncarnations(incarnations, next) {
		_, err := h.updateIncarnations(&s.Keyspace, func(_ *store.Snapshot, _ *store.Tx, now *holdfast.Incarnations) error {
			if !sameIncarnations(incarnations, now) {
				return errStale
			}
			*now = *next
			return nil
		})
		if err != nil {
			return err
		}
	}
	if c != nil {
		c.propose(s.group)
	}
	return nil
}
