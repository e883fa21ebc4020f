package etcd

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdutl/v3/snapshot"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.uber.org/zap"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/durable"
)

// Local returns all entries that this member has applied. It needs no quorum, so they may be out of date.
func (e *Engine) Local(ctx context.Context) ([]store.Entry, error) {
	if err := e.usable(); err != nil {
		return nil, err
	}
	resp, err := e.client.Get(ctx, "", clientv3.WithPrefix(), clientv3.WithSerializable())
	if err != nil {
		return nil, kindOf(ctx, err)
	}
	out := make([]store.Entry, len(resp.Kvs))
	for i, kv := range resp.Kvs {
		out[i] = entryOf(kv)
	}
	return out, nil
}

// Applied returns the index of the last Raft entry that this member has applied. The member with the higher one has the newer state.
func (e *Engine) Applied() uint64 { return e.server.AppliedIndex() }

// Snapshot writes this member's database in the format of `etcdctl snapshot save`. It needs no quorum.
func (e *Engine) Snapshot(ctx context.Context, w io.Writer) error {
	if err := e.usable(); err != nil {
		return err
	}
	resp, err := e.client.SnapshotWithVersion(ctx)
	if err == nil {
		defer resp.Snapshot.Close()
		_, err = io.Copy(w, resp.Snapshot)
	}
	if err != nil {
		return fmt.Errorf("take a snapshot of the state: %w", err)
	}
	return nil
}

// revisionBump returns what to add to a snapshot's revision, so that revisions keep increasing for clients that have seen a later
// state. The sum is the time in milliseconds, so each restore starts above the earlier ones, whichever snapshots they used. Volume
// epochs and the IDs of moves are revisions.
func revisionBump(revision int64, now time.Time) uint64 {
	const margin = 1 << 30
	ms := now.UnixMilli()
	if ms <= max(revision, margin) { // the clock is wrong, or was at an earlier restore
		return uint64(max(margin, ms))
	}
	return uint64(ms - revision)
}

// snapshotRevision returns the last revision in a snapshot file. It verifies the checksum first, because bbolt panics on damage.
func snapshotRevision(path string) (int64, error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}
	hash := sha256.New()
	if _, err := io.CopyN(hash, f, max(info.Size()-sha256.Size, 0)); err != nil {
		return 0, err
	}
	sum, err := io.ReadAll(f)
	if err != nil {
		return 0, err
	}
	if !bytes.Equal(sum, hash.Sum(nil)) {
		return 0, errors.New("the snapshot is damaged: its sha256 checksum does not match")
	}
	status, err := snapshot.NewV3(zap.NewNop()).Status(path)
	return status.Revision, err
}

// Restore replaces the files in dir with a new single-member cluster that holds the contents of a
// Snapshot. The new cluster has a new ID, so etcd refuses all traffic with members of the old one.
// A damaged snapshot changes nothing. After a crash, Restore must be called again. It returns
// ErrConflict while a member runs in dir.
func Restore(dir, name, url string, from io.Reader) error {
	if err := restore(dir, name, url, from); err != nil {
		return fmt.Errorf("restore the state in %s: %w", dir, err)
	}
	return nil
}

func restore(dir, name, url string, from io.Reader) error {
	segmentOnce.Do(setSegmentSize)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	unlock, err := lockDir(dir)
	if err != nil {
		return err
	}
	defer unlock()
	work := filepath.Join(dir, "restoring")
	if err := errors.Join(os.RemoveAll(work), os.Mkdir(work, 0o700)); err != nil {
		return err
	}
	defer os.RemoveAll(work)
	source, restored := filepath.Join(work, "snapshot"), filepath.Join(work, "etcd")
	if err := durable.WriteStream(source, func(f *os.File) error { _, err := io.Copy(f, from); return err }); err != nil {
		return err
	}
	revision, err := snapshotRevision(source)
	if err != nil {
		return err
	}
	err = snapshot.NewV3(zap.NewNop()).Restore(snapshot.RestoreConfig{
		SnapshotPath: source, OutputDataDir: restored, Name: name, PeerURLs: []string{url},
		InitialCluster: name + "=" + url, InitialClusterToken: rand.Text(), RevisionBump: revisionBump(revision, time.Now()), MarkCompacted: true,
	})
	if err != nil {
		return err
	}
	for _, sub := range []string{"member/snap", "member", "."} {
		if err := durable.SyncDir(filepath.Join(restored, sub)); err != nil {
			return err
		}
	}
	if err := Remove(dir); err != nil {
		return err
	}
	if err := os.Rename(restored, filepath.Join(dir, "etcd")); err != nil {
		return err
	}
	return durable.SyncDir(dir)
}

// SetPeerURLs rewrites the peer URLs known to the stopped member in dir. urls is keyed by member
// name. It needs no quorum, does not change the membership, and is idempotent.
func SetPeerURLs(dir string, urls map[string]string) error {
	segmentOnce.Do(setSegmentSize)
	unlock, err := lockDir(dir)
	if err != nil {
		return fmt.Errorf("change addresses in %s: %w", dir, err)
	}
	defer unlock()
	db := backend.NewDefaultBackend(zap.NewNop(), filepath.Join(dir, "etcd", "member", "snap", "db"))
	table := schema.NewMembershipBackend(zap.NewNop(), db)
	members, _ := table.MustReadMembersFromBackend()
	for _, m := range members {
		if url, ok := urls[m.Name]; ok {
			m.PeerURLs = []string{url}
			table.MustSaveMemberToBackend(m)
		}
	}
	if err := errors.Join(skipReplay(filepath.Join(dir, "etcd", "member", "wal"), db), db.Close()); err != nil {
		return fmt.Errorf("change addresses in %s: %w", dir, err)
	}
	return nil
}

// skipReplay records a Raft snapshot at the last entry that db has applied. At its start etcd replays the address changes since the
// last snapshot, which would bring old addresses back.
func skipReplay(walDir string, db backend.Backend) error {
	log, tx := zap.NewNop(), db.ReadTx()
	tx.RLock()
	index, term := schema.UnsafeReadConsistentIndex(tx)
	voters := schema.UnsafeConfStateFromBackend(log, tx)
	tx.RUnlock()
	snapshots, err := wal.ValidSnapshotEntries(log, walDir)
	if err != nil {
		return err
	}
	last := &walpb.Snapshot{}
	if len(snapshots) > 0 {
		last = snapshots[len(snapshots)-1]
	}
	if index <= last.GetIndex() {
		return nil
	}
	w, err := wal.Open(log, walDir, last)
	if err != nil {
		return err
	}
	_, state, _, err := w.ReadAll()
	if err == nil {
		state.Commit = new(max(state.GetCommit(), index)) // applied implies committed; the stored commit index may lag
		err = w.Save(state, nil)
	}
	if err == nil {
		err = w.SaveSnapshot(&walpb.Snapshot{Index: &index, Term: &term, ConfState: voters})
	}
	return errors.Join(err, w.Close())
}
