package host

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/session/raftgroup"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	// orphan is the suffix of a directory that may hold the only copy of some sessions.
	orphan = ".orphan"
	// maxOrphans is how many orphans a node keeps per keyspace. The oldest is deleted first.
	maxOrphans = 3
	// generationFile, in a replica's directory, names the generation that the replica ran in.
	generationFile = "generation"
)

func generationOf(incarnations *holdfast.Incarnations) string {
	return fmt.Sprintf("%d %016x\n", incarnations.Generation, incarnations.Bootstrapper)
}

// markGeneration writes the generationFile of a replica that is about to start.
func markGeneration(dir string, incarnations *holdfast.Incarnations) error {
	path := filepath.Join(dir, generationFile)
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return durable.Write(path, []byte(generationOf(incarnations)))
}

// replicaDirs lists the directories of a space on this node.
func (h *Host) replicaDirs(id string) (replicas, orphans []string, err error) {
	entries, err := os.ReadDir(h.dir(id))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil, nil
	}
	for _, e := range entries {
		if path := filepath.Join(h.dir(id), e.Name()); filepath.Ext(path) == orphan {
			orphans = append(orphans, path)
		} else {
			replicas = append(replicas, path)
		}
	}
	return replicas, orphans, err
}

// removeReplicas retires this node's directories of a keyspace whose group continues without it.
func (h *Host) removeReplicas(snap *store.Snapshot, s *holdfast.Keyspace) error {
	stale, _, err := h.replicaDirs(s.ID)
	if err != nil || len(stale) == 0 {
		return err
	}
	if err := h.retire(snap, s, stale); err != nil {
		return err
	}
	if _, orphans, err := h.replicaDirs(s.ID); err != nil || len(orphans) > 0 {
		return err
	}
	return os.Remove(h.dir(s.ID))
}

// prune retires all directories of a keyspace except that of the given incarnation.
func (h *Host) prune(s *holdfast.Keyspace, incarnation uint64) error {
	stale, _, err := h.replicaDirs(s.ID)
	stale = slices.DeleteFunc(stale, func(path string) bool { return path == h.replicaDir(s.ID, incarnation) })
	if err != nil || len(stale) == 0 {
		return err
	}
	// The commit proves that the incarnation is current, and that no earlier attempt to register
	// another can still succeed.
	var current *store.Snapshot
	_, err = h.updateIncarnations(s, func(snap *store.Snapshot, _ *store.Tx, incarnations *holdfast.Incarnations) error {
		if current = snap; incarnations.ByNode[h.cfg.Node] != incarnation {
			return errStale
		}
		return nil
	})
	if err != nil {
		return err
	}
	return h.retire(current, s, stale)
}

// retire deletes the redundant directories among dirs and keeps the others as orphans. None may
// belong to a current incarnation.
func (h *Host) retire(snap *store.Snapshot, s *holdfast.Keyspace, dirs []string) (err error) {
	for _, dir := range dirs {
		if h.redundant(snap, s, dir) {
			err = os.RemoveAll(dir)
		} else {
			err = h.keepOrphan(s, dir)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// redundant reports whether a stale directory is known to hold no acknowledged write that the group
// lacks.
func (h *Host) redundant(snap *store.Snapshot, s *holdfast.Keyspace, dir string) bool {
	incarnations := incarnationsOf(snap, s)
	incarnation := incarnations.ByNode[h.cfg.Node]
	generation, err := os.ReadFile(filepath.Join(dir, generationFile))
	own, _ := raftgroup.Exists(h.replicaDir(s.ID, incarnation))
	switch {
	case raftgroup.Empty(dir):
		return true
	case errors.Is(err, fs.ErrNotExist): // it never ran: a fork of this node's replica that was never registered
		return own
	case incarnations.Sealed || !hasOtherVoter(snap, incarnations, incarnation):
		return false
	case string(generation) == generationOf(incarnations):
		return 2*len(currentReplicas(incarnations.Voters, incarnations, nodesOf(snap))) > len(incarnations.Voters)
	}
	for superseded := range incarnations.Logs {
		if dir == h.replicaDir(s.ID, superseded) {
			return true
		}
	}
	return false
}

// keepOrphan renames a directory to *.orphan and tells the operator.
func (h *Host) keepOrphan(s *holdfast.Keyspace, dir string) error {
	_, older, err := h.replicaDirs(s.ID)
	if err != nil {
		return err
	}
	if err := os.Rename(dir, dir+orphan); err != nil {
		return err
	}
	text := fmt.Sprintf("sessions of %s: an old replica may have sessions that the group lacks, and is kept in %s: delete it when it is not needed",
		s.Service, dir+orphan)
	slices.SortFunc(older, func(a, b string) int { return modified(b).Compare(modified(a)) })
	for _, path := range older[min(len(older), maxOrphans-1):] {
		text += fmt.Sprintf("; deleted %s, because only the newest %d are kept", path, maxOrphans)
		err = errors.Join(err, os.RemoveAll(path))
	}
	h.cfg.Log.Warn(text)
	ctx, cancel := context.WithTimeout(context.Background(), updateTime)
	defer cancel()
	return errors.Join(err, h.cfg.State.Update(ctx, func(_ *store.Snapshot, tx *store.Tx) error {
		tx.Event(holdfast.Event{Type: holdfast.SessionsSetAside, App: s.App, Service: s.Service, Node: h.cfg.Node, Message: text})
		return nil
	}))
}

// modified returns a file's modification time, or zero if unknown.
func modified(path string) time.Time {
	info, err := os.Stat(path)
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}
