package host

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/session/raftgroup"
	"github.com/holdfast/holdfast/internal/store"
)

// A group in which half of the voters or more have lost their seats can never commit again. Voters that are merely down keep
// their seats, and are waited for. The next generation is founded in three steps, each a commit to the cluster's state:
//
//  1. A replica that sees the loss seals the generation.
//  2. Each replica stops, also after a restart, and records where its log ends.
//  3. The replica with the most advanced log, by term and then index, founds the next generation with its data.

// defaultPatience is how long a group has had no quorum before a replica acts that is not its only survivor.
const defaultPatience = 10 * time.Second

// quorumView is what a replica knows about its group's quorum.
type quorumView struct {
	self, leader uint64
	inMemory     bool
	members      []raftgroup.Member // by its own log, which may be behind
	seats        *holdfast.SessionSeats
	nodes        nodes
	connected    func(uint64) bool
}

// lost reports whether the group has lost its quorum for good. wait says that the replica must see so for its patience first.
func (v quorumView) lost() (lost, wait bool) {
	voters, left := votersOf(v.members), seated(v.seats.Voters, v.seats, v.nodes)
	switch {
	case len(left) == 0:
		return true, false
	case !slices.Contains(left, v.self):
		if v.inMemory && len(left) <= (len(v.seats.Voters)-1)/2 { // the last to come may not have its vote yet
			return true, true
		}
		return false, false
	case len(voters) == 0, 2*len(seated(voters, v.seats, v.nodes)) > len(voters):
		return false, false
	case len(left) == 1:
		return true, false
	}
	// The others may have gone on in a configuration that this replica has not heard of.
	if slices.Contains(left, v.leader) || slices.ContainsFunc(left, func(id uint64) bool {
		return id != v.self && (!v.connected(id) || !hasMember(v.members, id))
	}) {
		return false, false
	}
	return true, true
}

// lost reports whether it is time for this node to seal the group of s.
func (h *Host) lost(s *space, seats *holdfast.SessionSeats, nodes nodes) bool {
	lost, wait := false, false
	leader, left := s.group.Leader(), seated(seats.Voters, seats, nodes)
	if len(left) < len(seats.Voters) || !slices.Contains(left, leader) { // members waits for the replica's disk
		lost, wait = quorumView{s.replica, leader, s.InMemory, s.members(), seats, nodes, h.link.connected}.lost()
	}
	if !lost || s.hopeless.IsZero() {
		s.hopeless = time.Now()
	}
	return lost && (!wait || time.Since(s.hopeless) >= h.patience)
}

// seal ends the generation, unless the seats have changed.
func (h *Host) seal(s *space, seats *holdfast.SessionSeats) error {
	_, err := h.updateSeats(&s.SessionSpace, func(_ *store.Snapshot, _ *store.Tx, now *holdfast.SessionSeats) error {
		if !sameSeats(seats, now) {
			return errStale
		}
		now.Sealed, now.Logs = true, nil
		return nil
	})
	return err
}

// elect stops the replica of a sealed generation and records where its log ends. It founds the next one if it is the most advanced.
func (h *Host) elect(snap *store.Snapshot, s *space, seats *holdfast.SessionSeats) error {
	term, index, err := s.group.Seal()
	if err != nil {
		return fmt.Errorf("stop the replica of the sessions of %s: %w", s.name(), err)
	}
	if s.sealed.IsZero() {
		s.sealed = time.Now()
	}
	own := holdfast.LogPosition{Term: term, Index: index}
	if recorded, ok := seats.Logs[s.replica]; !ok || recorded != own {
		_, err := h.updateSeats(&s.SessionSpace, func(_ *store.Snapshot, _ *store.Tx, now *holdfast.SessionSeats) error {
			if !now.Sealed || now.Seats[h.cfg.Node] != s.replica {
				return errStale
			}
			logs := map[uint64]holdfast.LogPosition{}
			maps.Copy(logs, now.Logs)
			logs[s.replica], now.Logs = own, logs
			return nil
		})
		return err
	}
	overdue := time.Since(s.sealed) >= h.patience
	best, awaited := successor(snap, seats, s.InMemory, overdue)
	if awaited == "" && best != s.replica {
		awaited, _ = nodesOf(snap).of(best)
	}
	switch {
	case awaited != "" && overdue:
		return fmt.Errorf("restart the sessions of %s: waiting for node %s, which may have the latest writes: start it, or remove it with `holdfast node rm`",
			s.name(), snap.NodeName(awaited))
	case best != s.replica:
		return nil
	case index == 0:
		return h.refound(s, seats, lostAll)
	}
	return h.refound(s, seats, lostTail)
}

// successor returns the seated replica with the most advanced log, or else a node whose report is awaited. A voter is awaited unless
// its log died with its node. A learner may have entries that the voters lack, but is not awaited once it is dead or overdue.
func successor(snap *store.Snapshot, seats *holdfast.SessionSeats, inMemory, overdue bool) (best uint64, awaited string) {
	nodes := nodesOf(snap)
	for _, id := range seated(slices.Sorted(maps.Values(seats.Seats)), seats, nodes) {
		node, _ := nodes.of(id)
		log, reported := seats.Logs[id]
		voter, dead := slices.Contains(seats.Voters, id), snap.Standing(node).Dead()
		switch {
		case dead && (inMemory || !voter), !reported && !voter && overdue:
		case !reported:
			return 0, node
		case best == 0 || compareLogs(log, seats.Logs[best]) > 0:
			best = id
		}
	}
	return best, ""
}

func compareLogs(a, b holdfast.LogPosition) int {
	return cmp.Or(cmp.Compare(a.Term, b.Term), cmp.Compare(a.Index, b.Index))
}

// refound replaces s by the only voter of the group's next generation, with the same data, unless the seats have changed.
func (h *Host) refound(s *space, seats *holdfast.SessionSeats, loss string) (err error) {
	next, old := newSeat(h.cfg.Node, s.replica), h.replicaDir(s.ID, s.replica)
	var data []byte
	if s.InMemory { // it stays open until the commit: there is no other copy
		data, err = s.save()
	} else if err = h.close(s); err == nil {
		err = h.prepare(&s.SessionSpace, s.replica, next, func(dir string) error { return raftgroup.Fork(old, dir, next, s.limits) })
	}
	if err != nil {
		return err
	}
	founded, err := h.updateSeats(&s.SessionSpace, func(_ *store.Snapshot, tx *store.Tx, now *holdfast.SessionSeats) error {
		if !sameSeats(seats, now) {
			return errStale
		}
		h.found(tx, now, next, loss)
		now.Logs = maps.Clone(seats.Logs)
		maps.DeleteFunc(now.Logs, func(_ uint64, log holdfast.LogPosition) bool { return compareLogs(log, seats.Logs[s.replica]) > 0 })
		return nil
	})
	if err != nil {
		return err
	}
	if s.InMemory {
		err = h.close(s)
	} else {
		err = os.RemoveAll(old)
	}
	if err != nil {
		return err
	}
	return h.start(&s.SessionSpace, s.limits, s.staleOK, founded, data)
}

// save returns what the log of a sealed space holds, as Load reads it.
func (s *space) save() ([]byte, error) {
	if err := s.group.ApplyLog(); err != nil {
		return nil, fmt.Errorf("keep what is left of sessions: %w", err)
	}
	snap, err := s.keys.Begin()
	if err != nil {
		return nil, fmt.Errorf("keep what is left of sessions: %w", err)
	}
	var data bytes.Buffer
	if err := snap.Save(&data); err != nil {
		return nil, fmt.Errorf("keep what is left of sessions: %w", err)
	}
	return data.Bytes(), nil
}
