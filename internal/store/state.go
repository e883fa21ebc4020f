package store

import (
	"fmt"
	"strings"
)

// state is the mutable source of snapshots. One goroutine applies batches to it and freezes it.
type state struct {
	revision int64
	cells    map[string]*tree // by kind
	dirty    map[string]bool  // the kinds that differ from frozen
	frozen   Snapshot         // the tables of the latest snapshot
	last     *delta           // leads to the latest snapshot
	changes  []Change         // since the latest snapshot
}

func newState() *state {
	s := &state{cells: make(map[string]*tree, len(tables)), dirty: make(map[string]bool, len(tables))}
	s.clear()
	return s
}

func (s *state) clear() {
	s.last, s.changes = nil, nil
	for kind := range tables {
		s.cells[kind], s.dirty[kind] = new(tree), true
	}
}

// edit returns the cells of a kind, for the caller to change.
func (s *state) edit(kind string) *tree {
	s.dirty[kind] = true
	return s.cells[kind]
}

// apply applies one change. It ignores keys of unknown kinds, which a newer version may have
// written.
func (s *state) apply(e Entry) error {
	kind, key, _ := strings.Cut(strings.TrimPrefix(e.Key, root), "/")
	t, known := tables[kind]
	if !known {
		return nil
	}
	s.changes = append(s.changes, Change{kind, key})
	if e.Value == nil {
		s.edit(kind).Delete(key)
		return nil
	}
	record, err := t.decode(key, e.Value)
	if err != nil {
		return fmt.Errorf("decode %s: %w", e.Key, err)
	}
	s.edit(kind).Set(key, cell{record, e.Revision})
	return nil
}

func (s *state) snapshot() *Snapshot {
	for kind := range s.dirty {
		tables[kind].attach(&s.frozen, s.cells[kind].Copy())
	}
	clear(s.dirty)
	snap := s.frozen
	snap.Revision, snap.last = s.revision, s.advance()
	return &snap
}
