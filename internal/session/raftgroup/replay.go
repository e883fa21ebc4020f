package raftgroup

import (
	"encoding/binary"
	"fmt"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/confchange"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/wal"
)

// replay rebuilds a keyspace from the log on disk. It applies committed entries as it reads them,
// so a long log needs little memory. The caller holds the keyspace's lock.
type replay struct {
	space         *keyspace.Space
	applied, term uint64            // of the last entry applied to space; 0 if there is no snapshot
	conf          *raftpb.ConfState // as of applied
	base          *raftpb.Entry     // the last discarded entry
	entries       []*raftpb.Entry   // after base
	state         *raftpb.HardState // the latest, or nil
	tail          tail
	blocks, spare []block
	bytes         int64 // of the log that was applied
}

func newReplay(space *keyspace.Space, from *raftpb.SnapshotMetadata, least int64) *replay {
	return &replay{
		space: space, applied: from.GetIndex(), term: from.GetTerm(), conf: from.GetConfState(),
		base: &raftpb.Entry{Index: new(from.GetIndex()), Term: new(from.GetTerm())}, tail: tail{least: least},
	}
}

var errRecord = fmt.Errorf("%w: a record has an unsupported version", wal.ErrCorrupt)

// take reads a record of the log, and returns its mark.
func (r *replay) take(record []byte) (uint64, error) {
	if len(record) == 0 {
		return 0, errRecord
	}
	kind, rest := record[0], record[1:]
	var n [3]uint64
	for i := range n {
		v, size := binary.Uvarint(rest)
		if size <= 0 {
			return 0, errRecord
		}
		n[i], rest = v, rest[size:]
	}
	switch kind {
	case stateRecord:
		r.state = &raftpb.HardState{Term: new(n[0]), Vote: new(n[1]), Commit: new(n[2])}
		return 0, r.commit(n[2])
	case snapshotRecord:
		r.entries = nil
		return n[1], nil
	case entryRecord:
		return n[1], r.add(n[0], n[1], raftpb.EntryType(n[2]), rest)
	}
	return 0, errRecord
}

// add appends an entry. A rewritten index replaces that entry and all later ones.
func (r *replay) add(term, index uint64, kind raftpb.EntryType, data []byte) error {
	if index <= r.applied {
		return nil
	}
	at := index - r.base.GetIndex() - 1
	if at > uint64(len(r.entries)) {
		if len(r.entries) == 0 {
			return nil // superseded by a received snapshot, whose record follows
		}
		return fmt.Errorf("%w: entry %d follows entry %d", wal.ErrCorrupt, index, r.base.GetIndex()+uint64(len(r.entries)))
	}
	e := &raftpb.Entry{Term: new(term), Index: new(index), Type: kind.Enum(), Data: r.keep(index, data)}
	r.entries = append(r.entries[:at], e)
	return nil
}

// block is a buffer for entry data. It is reused after its entries are discarded, because touching
// new memory is slow.
type block struct {
	data []byte
	last uint64 // the highest index
}

const blockSize = 1 << 20

func (r *replay) keep(index uint64, data []byte) []byte {
	n := len(r.blocks) - 1
	if n < 0 || cap(r.blocks[n].data)-len(r.blocks[n].data) < len(data) {
		b := block{}
		if last := len(r.spare) - 1; last >= 0 && cap(r.spare[last].data) >= len(data) {
			b.data, r.spare = r.spare[last].data[:0], r.spare[:last]
		} else {
			b.data = make([]byte, 0, max(blockSize, len(data)))
		}
		r.blocks = append(r.blocks, b)
		n++
	}
	b := &r.blocks[n]
	at := len(b.data)
	b.data, b.last = append(b.data, data...), max(b.last, index)
	return b.data[at:len(b.data):len(b.data)]
}

// forget drops the entries up to index.
func (r *replay) forget(index uint64) {
	n := index - r.base.GetIndex()
	r.base = &raftpb.Entry{Index: new(index), Term: new(r.entries[n-1].GetTerm())}
	r.entries = slices.Delete(r.entries, 0, int(n))
	used := r.blocks[:0]
	for _, b := range r.blocks {
		if b.last <= index {
			r.spare = append(r.spare, b)
		} else {
			used = append(used, b)
		}
	}
	r.blocks = used
}

// commit applies the entries up to index.
func (r *replay) commit(index uint64) error {
	for r.applied > 0 && r.applied < index {
		at := r.applied - r.base.GetIndex()
		if at >= uint64(len(r.entries)) {
			return fmt.Errorf("%w: entry %d was committed and is missing", wal.ErrCorrupt, r.applied+1)
		}
		e := r.entries[at]
		if err := r.apply(e); err != nil {
			return fmt.Errorf("apply entry %d: %w", e.GetIndex(), err)
		}
		r.applied, r.term = e.GetIndex(), e.GetTerm()
		r.bytes += sizeOf(e)
		if drop := r.tail.add(r.applied, sizeOf(e), r.space); drop > r.base.GetIndex() {
			r.forget(drop)
		}
	}
	return nil
}

func (r *replay) apply(e *raftpb.Entry) (err error) {
	switch {
	case e.GetType() == raftpb.EntryConfChangeV2:
		r.conf, err = applyConfChange(r.conf, r.applied, e.GetData())
	case len(e.GetData()) > 0:
		_, err = r.space.Apply(e.GetData(), nil)
	}
	return err
}

// applyConfChange returns the configuration after a single membership change.
func applyConfChange(before *raftpb.ConfState, index uint64, data []byte) (*raftpb.ConfState, error) {
	var change raftpb.ConfChangeV2
	if err := unmarshal(data, &change); err != nil {
		return nil, err
	}
	c := confchange.Changer{Tracker: tracker.MakeProgressTracker(1, 0), LastIndex: index}
	var err error
	if c.Tracker.Config, c.Tracker.Progress, err = confchange.Restore(c, before); err != nil {
		return nil, err
	}
	if c.Tracker.Config, c.Tracker.Progress, err = c.Simple(change.GetChanges()...); err != nil {
		return nil, err
	}
	return c.Tracker.ConfState(), nil
}

// fill loads the replayed state into raft's storage.
func (r *replay) fill(mem *raft.MemoryStorage) error {
	begin := &raftpb.SnapshotMetadata{Index: r.base.Index, Term: r.base.Term, ConfState: r.conf}
	if err := mem.ApplySnapshot(&raftpb.Snapshot{Metadata: begin}); err != nil {
		return err
	}
	if err := mem.Append(r.entries); err != nil {
		return err
	}
	if r.applied > r.base.GetIndex() {
		if _, err := mem.CreateSnapshot(r.applied, r.conf, nil); err != nil {
			return err
		}
	}
	// The last state may be from before the snapshot.
	return mem.SetHardState(&raftpb.HardState{
		Term: new(max(r.state.GetTerm(), r.term)), Vote: new(r.state.GetVote()), Commit: new(max(r.state.GetCommit(), r.applied)),
	})
}

// sizeOf estimates the size of an entry.
func sizeOf(e *raftpb.Entry) int64 { return int64(len(e.GetData())) + 32 }

// tail tracks the applied entries kept in memory for slightly lagging replicas. It keeps between an
// eighth and a quarter of the size of the state, which those replicas would otherwise be sent.
type tail struct {
	least int64
	bytes int64  // since mark
	mark  uint64 // an index
}

const maxTail = 64 << 20

// add records an applied entry and returns the index up to which the log can be dropped, or 0. The
// caller holds the keyspace's lock.
func (t *tail) add(index uint64, size int64, space *keyspace.Space) (drop uint64) {
	if t.bytes += size; t.bytes < t.least || t.bytes < min(space.Usage().Bytes/8, maxTail) {
		return 0
	}
	drop, t.mark, t.bytes = t.mark, index, 0
	return drop
}
