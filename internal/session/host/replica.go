package host

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/raftgroup"
	"github.com/holdfast/holdfast/internal/store"
)

// A replica's directory is named by its seat. It is complete before the seat is committed and is deleted only after the seat is gone,
// so the state names a whole replica wherever a crash comes.

func (h *Host) dir(id string) string { return filepath.Join(h.cfg.Dir, id) }

func (h *Host) replicaDir(id string, seat uint64) string {
	return filepath.Join(h.dir(id), fmt.Sprintf("%016x", seat))
}

// open starts this node's replica of a space, or a new one if it has none. Only a new one needs the cluster's quorum.
func (h *Host) open(snap *store.Snapshot, s *holdfast.SessionSpace, limits keyspace.Limits, staleOK bool) error {
	seats := seatsOf(snap, s)
	last := seats.Seats[h.cfg.Node]
	next := newSeat(h.cfg.Node, last)
	if !s.InMemory {
		there, err := raftgroup.Exists(h.replicaDir(s.ID, last))
		if there {
			err = h.start(s, limits, staleOK, seats, nil)
		}
		if errors.Is(err, raftgroup.ErrCorrupt) {
			return h.discard(s, last, err)
		}
		if there || err != nil {
			return err
		}
		if err := h.prepare(s, last, next, raftgroup.Create); err != nil {
			return err
		}
	}
	seats, err := h.takeSeat(s, last, next)
	if err != nil {
		return err
	}
	return h.start(s, limits, staleOK, seats, nil)
}

// prepare has create fill the directory of the seat next, which is to replace last. It clears away those of all other seats first.
func (h *Host) prepare(s *holdfast.SessionSpace, last, next uint64, create func(dir string) error) error {
	if err := h.prune(s, last); err != nil {
		return err
	}
	dir := h.replicaDir(s.ID, next)
	if err := create(dir); err != nil {
		return errors.Join(fmt.Errorf("create a replica of the sessions of %s/%s: %w", s.App, s.Service, err), os.RemoveAll(dir))
	}
	return nil
}

// hasOtherVoter reports whether a voter beside self is on a living node. A dead one may never return, so no copy is deleted for it.
func hasOtherVoter(snap *store.Snapshot, seats *holdfast.SessionSeats, self uint64) bool {
	nodes := nodesOf(snap)
	return slices.ContainsFunc(seated(seats.Voters, seats, nodes), func(id uint64) bool {
		node, _ := nodes.of(id)
		return id != self && !snap.Standing(node).Dead()
	})
}

// discard gives up the seat of a corrupt replica, so that the next review creates a new one. The last copy is left to the operator.
func (h *Host) discard(s *holdfast.SessionSpace, seat uint64, cause error) error {
	_, err := h.updateSeats(s, func(snap *store.Snapshot, _ *store.Tx, seats *holdfast.SessionSeats) error {
		if seats.Seats[h.cfg.Node] != seat {
			return errStale
		}
		if !hasOtherVoter(snap, seats, seat) {
			return fmt.Errorf("no other living node has a copy: repair %s, or move it away to go on without these sessions", h.replicaDir(s.ID, seat))
		}
		delete(seats.Seats, h.cfg.Node)
		return nil
	})
	if err != nil {
		return fmt.Errorf("%w; %w", cause, err)
	}
	h.cfg.Log.Warn("replace a corrupt replica of sessions from the other nodes", "err", cause)
	return nil
}

// maintain closes an open replica that cannot go on, which the next review replaces, or else keeps its group in shape.
func (h *Host) maintain(snap *store.Snapshot, hosts []string, s *space) error {
	seats, failed := seatsOf(snap, &s.SessionSpace), s.group.Failed()
	if failed != nil || seats.Seats[h.cfg.Node] != s.replica || h.wiped(s) {
		if failed == nil {
			delete(h.retryAt, s.ID)
		}
		if err := h.close(s); err != nil || !errors.Is(failed, raftgroup.ErrCorrupt) {
			return err
		}
		return h.discard(&s.SessionSpace, s.replica, failed)
	}
	h.server.Settle(s.name(), s.limits)
	if seats.Sealed {
		return h.elect(snap, s, seats)
	}
	if h.lost(s, seats, nodesOf(snap)) {
		return h.seal(s, seats)
	}
	if s.group.Leads() && s.steering.CompareAndSwap(false, true) {
		h.steering.Go(func() {
			defer s.steering.Store(false)
			if err := h.reconfigure(snap, hosts, s); err != nil && !errors.Is(err, errStale) {
				h.cfg.Log.Warn("change the members of a session group", "sessions", s.name(), "err", err)
			}
		})
	}
	return nil
}

// wiped reports whether the directory of an open replica was deleted. Writes to its log would still succeed.
func (h *Host) wiped(s *space) bool {
	if s.InMemory {
		return false
	}
	_, err := os.Stat(h.replicaDir(s.ID, s.replica))
	return errors.Is(err, fs.ErrNotExist)
}
