package host

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/session/group"
	"github.com/holdfast/holdfast/store"
)

// A group in which half of the voters or more have lost their seats can never commit again. One survivor founds its next generation,
// with its own data. Voters that are merely down keep their seats, and are waited for.

// patience is how long a group has had no quorum before a replica acts that is not its only survivor.
const patience = 10 * time.Second

// quorumView is what a replica knows about its group's quorum.
type quorumView struct {
	self, leader uint64
	inMemory     bool
	members      []group.Member // by its own log, which may be behind
	seats        *holdfast.SessionSeats
	nodes        nodes
	connected    func(uint64) bool
}

// loss returns what is lost if this replica refounds the group, or "" if it must not. wait says that it must see so for patience first.
func (v quorumView) loss() (text string, wait bool) {
	voters, left := votersOf(v.members), seated(v.seats.Voters, v.seats, v.nodes)
	switch {
	case len(left) == 0 && len(voters) == 0:
		return lostAll, false
	case len(left) == 0:
		return lostTail, false
	case !slices.Contains(left, v.self):
		if v.inMemory && len(left) <= (len(v.seats.Voters)-1)/2 { // the last to come may not have its vote yet
			return lostAll, true
		}
		return "", false
	case len(voters) == 0, 2*len(seated(voters, v.seats, v.nodes)) > len(voters):
		return "", false
	case len(left) == 1:
		return lostTail, false
	}
	// The others may have gone on in a configuration that this replica has not heard of.
	if slices.Contains(left, v.leader) || slices.ContainsFunc(left, func(id uint64) bool {
		return id != v.self && (!v.connected(id) || !hasMember(v.members, id))
	}) {
		return "", false
	}
	return lostTail, true
}

// loss returns what is lost if it is time for this node to refound the group of s, or "".
func (h *Host) loss(s *space, seats *holdfast.SessionSeats, nodes nodes) string {
	text, wait := "", false
	leader, left := s.group.Leader(), seated(seats.Voters, seats, nodes)
	if len(left) < len(seats.Voters) || !slices.Contains(left, leader) { // members waits for the replica's disk
		text, wait = quorumView{s.replica, leader, s.InMemory, s.members(), seats, nodes, h.link.connected}.loss()
	}
	if text == "" || s.hopeless.IsZero() {
		s.hopeless = time.Now()
	}
	if wait && time.Since(s.hopeless) < patience {
		return ""
	}
	return text
}

// refound replaces s by the only voter of the group's next generation, with the same data, unless the seats have changed.
func (h *Host) refound(s *space, seats *holdfast.SessionSeats, loss string) (err error) {
	next, old := newSeat(h.cfg.Node, s.replica), h.replicaDir(s.ID, s.replica)
	var data []byte
	if s.InMemory { // it stays open until the commit: there is no other copy
		data, err = s.save()
	} else if err = h.close(s); err == nil {
		err = h.prepare(&s.SessionSpace, s.replica, next, func(dir string) error { return group.Fork(old, dir, next, s.limits) })
	}
	if err != nil {
		return err
	}
	founded, err := h.updateSeats(&s.SessionSpace, func(_ *store.Snapshot, tx *store.Tx, now *holdfast.SessionSeats) error {
		if !sameSeats(seats, now) {
			return errStale
		}
		h.found(tx, now, next, loss)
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

// save returns what the space holds, as Load reads it.
func (s *space) save() ([]byte, error) {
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
