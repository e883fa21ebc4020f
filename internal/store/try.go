package store

import (
	"sync"
	"time"
)

// tries serializes thaw. Copying a table writes to the original to mark it as shared.
var tries sync.Mutex

// Try returns the snapshot that change would produce, at the next revision. It writes nothing.
func (s *Snapshot) Try(now time.Time, change func(*Tx) error) (*Snapshot, error) {
	ids := newEventIDs()
	tx := &Tx{snap: s, now: now, ids: &ids, ops: make(map[string]Op), conditions: make(map[string]int64)}
	if err := change(tx); err != nil {
		return nil, err
	}
	_, ops, err := tx.finish()
	if err != nil {
		return nil, err
	}
	st := s.thaw()
	st.revision++
	for _, op := range ops {
		if err := st.apply(Entry{Key: op.Key, Value: op.Value, Revision: st.revision}); err != nil {
			return nil, err
		}
	}
	next := st.snapshot()
	next.tried = s
	return next, nil
}

// thaw returns a mutable copy of s.
func (s *Snapshot) thaw() *state {
	tries.Lock()
	defer tries.Unlock()
	st := newState()
	st.revision = s.Revision
	thaw(st.apps, s.Apps)
	thaw(st.services, s.Services)
	thaw(st.releases, s.Releases)
	thaw(st.replicas, s.Replicas)
	thaw(st.statuses, s.Statuses)
	thaw(st.drains, s.Drains)
	thaw(st.occupancies, s.Occupancies)
	thaw(st.nodes, s.Nodes)
	thaw(st.nodeStatuses, s.NodeStatuses)
	thaw(st.liveness, s.LivenessReports)
	thaw(st.files, s.Files)
	thaw(st.events, s.Events)
	thaw(st.sealed, s.Sealed)
	thaw(st.tokens, s.Tokens)
	thaw(st.principals, s.Principals)
	thaw(st.audit, s.Audit)
	thaw(st.keyspaces, s.Keyspaces)
	thaw(st.incarnations, s.Incarnations)
	thaw(st.owners, s.Owners)
	thaw(st.bindings, s.VolumeBindings)
	thaw(st.backups, s.Backups)
	thaw(st.allocations, s.Allocations)
	thaw(st.moves, s.Moves)
	thaw(st.databases, s.Databases)
	thaw(st.health, s.Health)
	thaw(st.secrets, s.Secrets)
	thaw(st.webhooks, s.Webhooks)
	thaw(st.leaders, s.leaders)
	thaw(st.ingress, s.ingress)
	thaw(st.rotations, s.rotations)
	thaw(st.marks, s.marks)
	return st
}

func thaw[T any](l *live[T], t Table[T]) {
	l.cells = t.(frozen[T]).cells.Copy()
}
