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
	for kind, t := range tables {
		st.cells[kind] = t.cells(s).Copy()
	}
	return st
}
