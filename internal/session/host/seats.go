package host

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/session/raftgroup"
	"github.com/holdfast/holdfast/internal/store"
)

// A seat is the Raft ID of a node's replica, recorded in the cluster's state. A replica that has lost its log (it was in memory, or
// its directory is missing or corrupt) has forgotten how it voted and what it acknowledged, so its node takes a new seat. The leader
// removes the old ID from the group and adds the new one as a learner. A replica that has lost its seat never runs again.

// seatBits are the low bits of a replica's ID, which tell a node's replicas apart; the others tell the node.
const seatBits = 24

// newSeat returns an ID for a node's next replica. It is random: a counter would repeat after a seat was revoked.
func newSeat(node string, last uint64) uint64 {
	const mask = 1<<seatBits - 1
	return replicaOf(node)&^mask | (last+1+rand.Uint64N(mask))&mask
}

// seatsOf returns a copy of a space's seats.
func seatsOf(snap *store.Snapshot, s *holdfast.SessionSpace) *holdfast.SessionSeats {
	seats := &holdfast.SessionSeats{App: s.App, Service: s.Service, Space: s.ID}
	if now, ok := snap.Seats.Get(store.ServiceKey(s.App, s.Service)); ok && now.Space == s.ID {
		*seats = *now
	}
	if seats.Seats = maps.Clone(seats.Seats); seats.Seats == nil {
		seats.Seats = map[string]uint64{}
	}
	return seats
}

func sameSeats(a, b *holdfast.SessionSeats) bool {
	return a.Begun == b.Begun && maps.Equal(a.Seats, b.Seats) && slices.Equal(a.Voters, b.Voters) &&
		a.Sealed == b.Sealed && maps.Equal(a.Logs, b.Logs)
}

// seated returns those of replicas that still have their seat, on a node of the cluster.
func seated(replicas []uint64, seats *holdfast.SessionSeats, nodes nodes) (left []uint64) {
	for _, id := range replicas {
		if node, there := nodes.of(id); there && seats.Seats[node] == id {
			left = append(left, id)
		}
	}
	return left
}

// updateTime bounds how long a review waits for the cluster's state.
const updateTime = 2 * time.Second

// errStale says that the seats have changed since a decision was made. The next review decides again.
var errStale = holdfast.Errorf(holdfast.ErrConflict, "the seats have changed")

// updateSeats changes a space's seats, unless the space is gone. After an error the change may still be committed, until another one is.
func (h *Host) updateSeats(s *holdfast.SessionSpace, change func(*store.Snapshot, *store.Tx, *holdfast.SessionSeats) error) (*holdfast.SessionSeats, error) {
	ctx, cancel := context.WithTimeout(context.Background(), updateTime)
	defer cancel()
	var seats *holdfast.SessionSeats
	err := h.cfg.State.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		if now, ok := snap.Spaces.Get(store.ServiceKey(s.App, s.Service)); !ok || now.ID != s.ID {
			return holdfast.Errorf(holdfast.ErrNotFound, "the key space is gone")
		}
		tx.Depend(s)
		seats = seatsOf(snap, s)
		if err := change(snap, tx, seats); err != nil {
			return err
		}
		tx.Put(seats)
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("update the seats of %s: %w", store.ServiceKey(s.App, s.Service), err)
	}
	return seats, nil
}

// takeSeat replaces this node's seat last, 0 for none, by next. It founds the group if no other replica has a seat.
func (h *Host) takeSeat(s *holdfast.SessionSpace, last, next uint64) (*holdfast.SessionSeats, error) {
	return h.updateSeats(s, func(snap *store.Snapshot, tx *store.Tx, seats *holdfast.SessionSeats) error {
		if seats.Seats[h.cfg.Node] != last {
			return errStale
		}
		seats.Seats[h.cfg.Node] = next
		if !slices.ContainsFunc(seated(slices.Collect(maps.Values(seats.Seats)), seats, nodesOf(snap)), func(id uint64) bool { return id != next }) {
			h.found(tx, seats, next, lostAll)
		}
		return nil
	})
}

// What a SessionsLost event says.
const (
	lostAll  = "all are lost: no replica that had them is left"
	lostTail = "the last writes may be lost: too few replicas are left for a quorum, and the group restarts from the most up-to-date one"
)

// found starts the next generation of a group, with this node's replica alone. It reports loss unless that is the first.
func (h *Host) found(tx *store.Tx, seats *holdfast.SessionSeats, replica uint64, loss string) {
	seats.Begun++
	seats.Founder, seats.Sealed, seats.Logs = replica, false, nil
	seats.Seats, seats.Voters = map[string]uint64{h.cfg.Node: replica}, []uint64{replica}
	if seats.Begun > 1 {
		tx.Event(holdfast.Event{
			Type: holdfast.SessionsLost, App: seats.App, Service: seats.Service, Node: h.cfg.Node, Message: "sessions of " + seats.Service + ": " + loss,
		})
	}
}

// members returns the group's replicas, as far as this one knows; none when it has ended.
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

// nextSeats returns what the state must say before c, which may be nil, is proposed to a group of all. A replica is recorded as a voter
// from before it gets its vote until it has left the group. A node that is no host loses its seat once it has left.
func nextSeats(seats *holdfast.SessionSeats, hosts []string, all []raftgroup.Member, c *change) *holdfast.SessionSeats {
	next := *seats
	next.Seats, next.Voters = maps.Clone(seats.Seats), nil
	for _, m := range all {
		promoted := c != nil && *c == change{kind: raftpb.ConfChangeAddNode, replica: m.ID}
		if !m.Learner || promoted || slices.Contains(seats.Voters, m.ID) {
			next.Voters = append(next.Voters, m.ID)
		}
	}
	slices.Sort(next.Voters)
	maps.DeleteFunc(next.Seats, func(node string, id uint64) bool { return !slices.Contains(hosts, node) && !hasMember(all, id) })
	return &next
}

// reconfigure records a group's members in the state, and proposes their next change.
func (h *Host) reconfigure(snap *store.Snapshot, hosts []string, s *space) error {
	seats, nodes := seatsOf(snap, &s.SessionSpace), nodesOf(snap)
	decide := func() (*change, *holdfast.SessionSeats) {
		all := s.members()
		if !s.group.Leads() {
			return nil, seats
		}
		c := nextChange(h.cfg.Node, hosts, nodes, func(node string) uint64 { return seats.Seats[node] }, all, h.link.connected)
		return c, nextSeats(seats, hosts, all, c)
	}
	if c, next := decide(); c == nil && sameSeats(seats, next) {
		return nil
	}
	// A leader that was deposed, or is still applying its log, has an old configuration. After a read it has the current one.
	current := make(chan error, 1)
	s.group.Read(func(err error) { current <- err })
	if <-current != nil {
		return errStale
	}
	c, next := decide()
	if !sameSeats(seats, next) {
		_, err := h.updateSeats(&s.SessionSpace, func(_ *store.Snapshot, _ *store.Tx, now *holdfast.SessionSeats) error {
			if !sameSeats(seats, now) {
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
		c.on(s.group)
	}
	return nil
}
