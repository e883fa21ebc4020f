package raftgroup

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/wal"
)

// ErrCorrupt means that a replica has lost acknowledged data. It must not be restarted with the
// same ID.
var ErrCorrupt = wal.ErrCorrupt

// Create makes the directory of a new replica, with an empty log.
func Create(dir string) error {
	log, err := wal.Open(wal.Files{}, filepath.Join(dir, logName), 0, func([]byte) (uint64, error) { return 0, fs.ErrExist })
	if err != nil {
		return err
	}
	return log.Close()
}

// Exists reports whether dir holds a replica. A snapshot without a log is ErrCorrupt.
func Exists(dir string) (bool, error) {
	if there, err := wal.Exists(filepath.Join(dir, logName)); there || err != nil {
		return there, err
	}
	_, err := os.Stat(filepath.Join(dir, snapshotName))
	if err == nil {
		return false, &fs.PathError{Op: "open", Path: filepath.Join(dir, logName), Err: ErrCorrupt}
	}
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return false, err
}

// Empty reports whether dir is known to hold no data: it has no snapshot, and no entries in its log.
func Empty(dir string) bool {
	if _, err := os.Stat(filepath.Join(dir, snapshotName)); !errors.Is(err, fs.ErrNotExist) {
		return false
	}
	if there, err := Exists(dir); !there {
		return err == nil
	}
	// Entries without a snapshot are ErrCorrupt.
	d, _, err := openDisk(Config{Dir: dir, Space: keyspace.New(0, keyspace.Limits{}, keyspace.Hooks{})}, 0, raft.NewMemoryStorage())
	return err == nil && d.close() == nil
}

// Seal stops the replica, so that its log cannot advance, and returns the term and index of its last entry. It may be called twice.
// Close must still be called.
func (g *Group) Seal() (term, index uint64, err error) {
	g.end()
	g.running.Wait()
	if index, err = g.core.mem.LastIndex(); err == nil {
		term, err = g.core.mem.Term(index)
	}
	return term, index, err
}

// ApplyLog applies a sealed replica's uncommitted entries to its Space, because the leader may have
// acknowledged them. It is idempotent.
func (g *Group) ApplyLog() error {
	c := g.core
	last, err := c.mem.LastIndex()
	if err != nil || last <= c.applied {
		return err
	}
	entries, err := c.mem.Entries(c.applied+1, last+1, math.MaxUint64)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if e.GetType() == raftpb.EntryNormal {
			if err := c.applyOne(e); err != nil {
				return fmt.Errorf("apply entry %d: %w", e.GetIndex(), err)
			}
		}
		c.applied = e.GetIndex()
	}
	return nil
}

// Fork creates a new group in the directory to, with id as its only voter. It copies the data of
// the closed replica in from, which stays usable. Uncommitted entries are included, because the
// leader may have acknowledged them.
func Fork(from, to string, id uint64, limits keyspace.Limits) error {
	space := keyspace.New(id, limits, keyspace.Hooks{})
	old, found, err := openDisk(Config{Dir: from, Space: space}, 0, raft.NewMemoryStorage())
	if err != nil {
		return err
	}
	defer old.close() //nolint:errcheck // only releases files
	if found != nil {
		space.Lock()
		err = found.commit(found.base.GetIndex() + uint64(len(found.entries)))
		space.Unlock()
		if err != nil {
			return err
		}
	}
	if err := Create(to); err != nil {
		return err
	}
	snap, err := space.Begin()
	if err != nil {
		return err
	}
	return (&disk{dir: to}).saveSnapshot(initialSnapshot([]uint64{id}), snap.Save)
}
