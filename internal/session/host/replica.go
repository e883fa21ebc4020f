package host

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/raftgroup"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// dir returns the directory of a keyspace, which holds one directory per incarnation. Each is
// complete before its incarnation is committed and deleted only after it is revoked. The cluster
// state therefore names a complete replica after any crash.

func (h *Host) dir(id string) string { return filepath.Join(h.cfg.Dir, id) }

func (h *Host) replicaDir(id string, incarnation uint64) string {
	return filepath.Join(h.dir(id), fmt.Sprintf("%016x", incarnation))
}

// open starts this node's replica of a keyspace, creating it if needed. Only creating one needs the
// cluster's quorum.
func (h *Host) open(snap *store.Snapshot, s *holdfast.Keyspace, limits keyspace.Limits, staleOK bool) error {
	incarnations := incarnationsOf(snap, s)
	last := incarnations.ByNode[h.cfg.Node]
	next := newIncarnation(h.cfg.Node, last)
	if !s.InMemory {
		there, err := raftgroup.Exists(h.replicaDir(s.ID, last))
		if there {
			err = h.start(s, limits, staleOK, incarnations, nil)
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
	incarnations, err := h.register(s, last, next)
	if err != nil {
		return err
	}
	return h.start(s, limits, staleOK, incarnations, nil)
}

// prepare calls create to fill the directory of the incarnation next, which will replace last. It
// first prunes all other directories.
func (h *Host) prepare(s *holdfast.Keyspace, last, next uint64, create func(dir string) error) error {
	if err := h.prune(s, last); err != nil {
		return err
	}
	dir := h.replicaDir(s.ID, next)
	if err := create(dir); err != nil {
		return errors.Join(fmt.Errorf("create a session store replica of %s/%s: %w", s.App, s.Service, err), os.RemoveAll(dir))
	}
	return nil
}

// hasOtherVoter reports whether a voter other than self is on a live node. A dead node may never
// return, so it does not justify deleting a copy.
func hasOtherVoter(snap *store.Snapshot, incarnations *holdfast.Incarnations, self uint64) bool {
	nodes := nodesOf(snap)
	return slices.ContainsFunc(currentReplicas(incarnations.Voters, incarnations, nodes), func(id uint64) bool {
		node, _ := nodes.of(id)
		return id != self && !snap.NodeStatus(node).Dead()
	})
}

// discard revokes the incarnation of a corrupt replica, so that the next reconcile creates a new
// one. The last copy is left for the operator to repair.
func (h *Host) discard(s *holdfast.Keyspace, incarnation uint64, cause error) error {
	_, err := h.updateIncarnations(s, func(snap *store.Snapshot, _ *store.Tx, incarnations *holdfast.Incarnations) error {
		if incarnations.ByNode[h.cfg.Node] != incarnation {
			return errStale
		}
		if !hasOtherVoter(snap, incarnations, incarnation) {
			return fmt.Errorf("no other live node has a copy: repair %s, or move it away to continue without these sessions", h.replicaDir(s.ID, incarnation))
		}
		delete(incarnations.ByNode, h.cfg.Node)
		return nil
	})
	if err != nil {
		return fmt.Errorf("%w; %w", cause, err)
	}
	h.cfg.Log.Warn("restore a corrupt session store replica from the other nodes", "err", cause)
	return nil
}

// maintain closes a replica that cannot continue, which the next reconcile replaces. Otherwise it
// handles quorum loss and membership changes.
func (h *Host) maintain(snap *store.Snapshot, hosts []string, s *space) error {
	incarnations, failed := incarnationsOf(snap, &s.Keyspace), s.group.Failed()
	if failed != nil || incarnations.ByNode[h.cfg.Node] != s.replica || h.wiped(s) {
		if failed == nil {
			delete(h.retryAt, s.ID)
		}
		if err := h.close(s); err != nil || !errors.Is(failed, raftgroup.ErrCorrupt) {
			return err
		}
		return h.discard(&s.Keyspace, s.replica, failed)
	}
	h.server.SetLimits(s.name(), s.limits)
	h.followPeers(snap, s, incarnations)
	if incarnations.Sealed {
		return h.elect(snap, s, incarnations)
	}
	if h.lost(s, incarnations, nodesOf(snap)) {
		return h.seal(s, incarnations)
	}
	if s.group.Leads() && s.reconfiguring.CompareAndSwap(false, true) {
		h.reconfiguring.Go(func() {
			defer s.reconfiguring.Store(false)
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
