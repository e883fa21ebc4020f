package host

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/session/raftgroup"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// A group in which half or more of the voters have lost their incarnation can never commit again.
// Voters that are merely down keep their incarnation and are waited for. The next generation is
// bootstrapped in three steps, each a commit to the cluster state:
//
//  1. A replica that sees the loss seals the generation.
//  2. Each replica stops, even after a restart, and records where its log ends.
//  3. The replica with the most advanced log (by term, then index) bootstraps the next generation.

// defaultQuorumWait is how long a group must lack a quorum before a replica acts, unless that
// replica is the only survivor.
const defaultQuorumWait = 10 * time.Second

// quorumView is what a replica knows about its group's quorum.
type quorumView struct {
	self, leader uint64
	inMemory     bool
	members      []raftgroup.Member // according to its own log, which may be behind
	incarnations *holdfast.Incarnations
	nodes        nodes
	connected    func(uint64) bool
}

// lost reports whether the group has permanently lost its quorum. If wait is set, the condition
// must persist for Host.quorumWait before the replica acts.
func (v quorumView) lost() (lost, wait bool) {
	voters, left := votersOf(v.members), currentReplicas(v.incarnations.Voters, v.incarnations, v.nodes)
	switch {
	case len(left) == 0:
		return true, false
	case !slices.Contains(left, v.self):
		if v.inMemory && len(left) <= (len(v.incarnations.Voters)-1)/2 { // the latest replica to join may not be a voter yet
			return true, true
		}
		return false, false
	case len(voters) == 0, 2*len(currentReplicas(voters, v.incarnations, v.nodes)) > len(voters):
		return false, false
	case len(left) == 1:
		return true, false
	}
	// The others may have continued in a configuration that this replica has not seen.
	if slices.Contains(left, v.leader) || slices.ContainsFunc(left, func(id uint64) bool {
		return id != v.self && (!v.connected(id) || !hasMember(v.members, id))
	}) {
		return false, false
	}
	return true, true
}

// lost reports whether this node should now seal the group of s.
func (h *Host) lost(s *space, incarnations *holdfast.Incarnations, nodes nodes) bool {
	lost, wait := false, false
	leader, left := s.group.Leader(), currentReplicas(incarnations.Voters, incarnations, nodes)
	if len(left) < len(incarnations.Voters) || !slices.Contains(left, leader) { // checked first because members blocks on the replica's disk
		lost, wait = quorumView{s.replica, leader, s.InMemory, s.members(), incarnations, nodes, h.link.connected}.lost()
	}
	if !lost || s.lastViable.IsZero() {
		s.lastViable = time.Now()
	}
	return lost && (!wait || time.Since(s.lastViable) >= h.quorumWait)
}

// seal ends the generation, unless the incarnations have changed.
func (h *Host) seal(s *space, incarnations *holdfast.Incarnations) error {
	_, err := h.updateIncarnations(&s.Keyspace, func(_ *store.Snapshot, _ *store.Tx, now *holdfast.Incarnations) error {
		if !sameIncarnations(incarnations, now) {
			return errStale
		}
		now.Sealed, now.Logs = true, nil
		return nil
	})
	return err
}

// elect stops the replica of a sealed generation and records where its log ends. If that log is the
// most advanced, it bootstraps the next generation.
func (h *Host) elect(snap *store.Snapshot, s *space, incarnations *holdfast.Incarnations) error {
	term, index, err := s.group.Seal()
	if err != nil {
		return fmt.Errorf("stop the session store replica of %s: %w", s.name(), err)
	}
	if s.sealed.IsZero() {
		s.sealed = time.Now()
	}
	own := holdfast.LogPosition{Term: term, Index: index}
	if recorded, ok := incarnations.Logs[s.replica]; !ok || recorded != own {
		_, err := h.updateIncarnations(&s.Keyspace, func(_ *store.Snapshot, _ *store.Tx, now *holdfast.Incarnations) error {
			if !now.Sealed || now.ByNode[h.cfg.Node] != s.replica {
				return errStale
			}
			logs := map[uint64]holdfast.LogPosition{}
			maps.Copy(logs, now.Logs)
			logs[s.replica], now.Logs = own, logs
			return nil
		})
		return err
	}
	overdue := time.Since(s.sealed) >= h.quorumWait
	best, awaited := successor(snap, incarnations, s.InMemory, overdue)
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
		return h.rebootstrap(s, incarnations, lostAll)
	}
	return h.rebootstrap(s, incarnations, lostTail)
}

// successor returns the current replica with the most advanced log, or else a node that has yet to
// report. It waits for a voter unless the voter's log died with its node. A learner may have
// entries that the voters lack, so it is waited for too, but not once it is dead or overdue.
func successor(snap *store.Snapshot, incarnations *holdfast.Incarnations, inMemory, overdue bool) (best uint64, awaited string) {
	nodes := nodesOf(snap)
	for _, id := range currentReplicas(slices.Sorted(maps.Values(incarnations.ByNode)), incarnations, nodes) {
		node, _ := nodes.of(id)
		log, reported := incarnations.Logs[id]
		voter, dead := slices.Contains(incarnations.Voters, id), snap.NodeStatus(node).Dead()
		switch {
		case dead && (inMemory || !voter), !reported && !voter && overdue:
		case !reported:
			return 0, node
		case best == 0 || compareLogs(log, incarnations.Logs[best]) > 0:
			best = id
		}
	}
	return best, ""
}

func compareLogs(a, b holdfast.LogPosition) int {
	return cmp.Or(cmp.Compare(a.Term, b.Term), cmp.Compare(a.Index, b.Index))
}

// rebootstrap replaces s with the only voter of the group's next generation, keeping its data,
// unless the incarnations have changed.
func (h *Host) rebootstrap(s *space, incarnations *holdfast.Incarnations, loss string) (err error) {
	next, old := newIncarnation(h.cfg.Node, s.replica), h.replicaDir(s.ID, s.replica)
	var data []byte
	if s.InMemory { // it stays open until the commit: there is no other copy
		data, err = s.save()
	} else if err = h.close(s); err == nil {
		err = h.prepare(&s.Keyspace, s.replica, next, func(dir string) error { return raftgroup.Fork(old, dir, next, s.limits) })
	}
	if err != nil {
		return err
	}
	founded, err := h.updateIncarnations(&s.Keyspace, func(_ *store.Snapshot, tx *store.Tx, now *holdfast.Incarnations) error {
		if !sameIncarnations(incarnations, now) {
			return errStale
		}
		h.bootstrap(tx, now, next, loss)
		now.Logs = maps.Clone(incarnations.Logs)
		maps.DeleteFunc(now.Logs, func(_ uint64, log holdfast.LogPosition) bool {
			return compareLogs(log, incarnations.Logs[s.replica]) > 0
		})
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
	return h.start(&s.Keyspace, s.limits, s.staleOK, founded, data)
}

// save returns the contents of a sealed keyspace, including uncommitted entries, in the format that
// Load reads.
func (s *space) save() ([]byte, error) {
	if err := s.group.ApplyLog(); err != nil {
		return nil, fmt.Errorf("save remaining sessions: %w", err)
	}
	snap, err := s.keys.Begin()
	if err != nil {
		return nil, fmt.Errorf("save remaining sessions: %w", err)
	}
	var data bytes.Buffer
	if err := snap.Save(&data); err != nil {
		return nil, fmt.Errorf("save remaining sessions: %w", err)
	}
	return data.Bytes(), nil
}
