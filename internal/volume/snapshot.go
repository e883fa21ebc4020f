package volume

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Snapshot is a point-in-time copy of a volume.
type Snapshot struct {
	ID         string            `json:"id"` // unique per volume
	Volume     string            `json:"volume"`
	VolumeID   string            `json:"volumeId,omitempty"` // Info.ID
	Created    time.Time         `json:"created"`
	Reason     string            `json:"reason,omitempty"`
	Bytes      int64             `json:"bytes"`                // on disk
	Live       bool              `json:"live,omitempty"`       // taken while replicas used the volume
	Scheduled  bool              `json:"scheduled,omitempty"`  // taken and later pruned by the volume's policy
	Manual     bool              `json:"manual,omitempty"`     // taken on request, not left by a restore or a recovery
	Moved      bool              `json:"moved,omitempty"`      // the result of a move, which Recover consumes
	From       string            `json:"from,omitempty"`       // node it was copied from; "" for a local snapshot
	DriverOpts map[string]string `json:"driverOpts,omitempty"` // of the volume
	Labels     map[string]string `json:"labels,omitempty"`
}

const (
	snapshotsDir = ".snapshots"
	snapshotFile = "snapshot.json"
	// maxManualSnapshots bounds the snapshots of a volume on a node that no policy rotates.
	maxManualSnapshots = 100
)

func (s *Store) snapshots(volume string) string { return filepath.Join(s.dir, snapshotsDir, volume) }

// SnapshotPath returns the path of a snapshot's data.
func (s *Store) SnapshotPath(volume, id string) string {
	return filepath.Join(s.snapshots(volume), id, dataDir)
}

// Snapshot takes a manual, crash-consistent snapshot of a volume. Replicas that use it are frozen
// while the last changes are copied. Volumes with driver options are copied too. A failure never
// leaves a partial snapshot.
//
// It returns ErrNotFound if the volume does not exist, ErrPauseLimit if the freeze takes too long,
// ErrUnavailable if the disk is nearly full, and ErrConflict if the volume has too many unscheduled
// snapshots.
func (s *Store) Snapshot(ctx context.Context, name, why string, f Freezer) (Snapshot, error) {
	defer s.lock(name + "/manual")() // so that concurrent requests count each other
	all, err := s.Snapshots(name)
	if err != nil {
		return Snapshot{}, err
	}
	if kept := slices.DeleteFunc(all, func(snap Snapshot) bool { return snap.Scheduled }); len(kept) >= s.maxManual {
		return Snapshot{}, holdfast.Errorf(holdfast.ErrConflict, "volume %[1]s has %[2]d manual snapshots and the limit is %[3]d: remove some, such as the oldest "+
			"(holdfast volume rm %[1]s@%[4]s), or use x-holdfast.snapshots, which rotates them", name, len(kept), s.maxManual, kept[0].ID)
	}
	return s.take(ctx, Snapshot{Volume: name, Reason: why, Manual: true}, f)
}

// Schedule is like Snapshot, but marks the snapshot as taken by the volume's policy.
func (s *Store) Schedule(ctx context.Context, name, why string, f Freezer) (Snapshot, error) {
	return s.take(ctx, Snapshot{Volume: name, Reason: why, Scheduled: true}, f)
}

func (s *Store) take(ctx context.Context, snap Snapshot, f Freezer) (Snapshot, error) {
	if _, err := s.Inspect(snap.Volume); err != nil {
		return Snapshot{}, err
	}
	err := s.addSnapshot(&snap, func(dir string) error {
		info, err := s.capture(ctx, snap.Volume, dir, f, s.CheckRoom)
		snap.Created = s.now().UTC()
		snap.VolumeID, snap.DriverOpts, snap.Labels, snap.Live = info.ID, info.DriverOpts, info.Labels, len(info.Users) > 0
		return err
	})
	if err != nil {
		return Snapshot{}, fmt.Errorf("take snapshot of volume %s: %w", snap.Volume, err)
	}
	return snap, nil
}

// Added returns the number of snapshots added since Open. It is a cheap way to detect new ones.
func (s *Store) Added() uint64 { return s.added.Load() }

// addSnapshot builds a snapshot in a temporary directory, with data from write, and renames it into
// place. It sets snap's ID, and its time and size if they are zero.
func (s *Store) addSnapshot(snap *Snapshot, write func(dir string) error) (err error) {
	tmp, err := os.MkdirTemp(s.dir, newPrefix)
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, os.RemoveAll(tmp))
		}
	}()
	data := filepath.Join(tmp, dataDir)
	if err := os.Mkdir(data, 0o755); err != nil {
		return err
	}
	if err := write(data); err != nil {
		return err
	}
	if snap.Bytes == 0 {
		if snap.Bytes, err = SizeOf(context.Background(), data); err != nil {
			return err
		}
	}
	if snap.Created.IsZero() {
		snap.Created = s.now().UTC()
	}
	snap.ID = newSnapshotID(snap.Created)
	return s.publish(*snap, tmp)
}

func (s *Store) publish(snap Snapshot, tmp string) error {
	if err := writeJSON(filepath.Join(tmp, snapshotFile), snap); err != nil {
		return err
	}
	if err := syncTree(tmp); err != nil {
		return err
	}
	if err := os.MkdirAll(s.snapshots(snap.Volume), 0o700); err != nil {
		return err
	}
	if err := os.Rename(tmp, filepath.Join(s.snapshots(snap.Volume), snap.ID)); err != nil {
		return err
	}
	s.added.Add(1)
	return errors.Join(durable.SyncDir(s.snapshots(snap.Volume)), durable.SyncDir(filepath.Join(s.dir, snapshotsDir)), durable.SyncDir(s.dir))
}

// newSnapshotID returns a timestamp with a random suffix, so that IDs are unique across nodes.
func newSnapshotID(at time.Time) string {
	return at.Format("20060102-150405") + "-" + strings.ToLower(rand.Text()[:5])
}

// Snapshots returns the snapshots of a volume, or of all volumes if volume is "". They are sorted
// by volume, oldest first. Snapshots of removed volumes are included.
func (s *Store) Snapshots(volume string) ([]Snapshot, error) {
	pattern := "*"
	if volume != "" {
		if err := checkName("volume", volume); err != nil {
			return nil, err
		}
		pattern = volume // checkName rules out glob characters
	}
	files, err := filepath.Glob(filepath.Join(s.dir, snapshotsDir, pattern, "*", snapshotFile))
	if err != nil {
		return nil, fmt.Errorf("list snapshots: %w", err)
	}
	var all []Snapshot
	for _, file := range files {
		snap, err := readSnapshot(file)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			s.log.Warn("skip damaged snapshot", "err", err)
			continue
		}
		all = append(all, snap)
	}
	slices.SortFunc(all, func(a, b Snapshot) int {
		return cmp.Or(strings.Compare(a.Volume, b.Volume), a.Created.Compare(b.Created), strings.Compare(a.ID, b.ID))
	})
	return all, nil
}

// Moved returns the snapshots that moves have created. It lists them only if there may be any.
func (s *Store) Moved() ([]Snapshot, error) {
	added := s.Added() + 1
	if s.noneMoved.Load() == added {
		return nil, nil
	}
	all, err := s.Snapshots("")
	if all = slices.DeleteFunc(all, func(snap Snapshot) bool { return !snap.Moved }); err == nil && len(all) == 0 {
		s.noneMoved.Store(added)
	}
	return all, err
}

func readSnapshot(file string) (Snapshot, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return Snapshot{}, err
	}
	var snap Snapshot
	if err := json.Unmarshal(text, &snap); err != nil {
		return Snapshot{}, fmt.Errorf("read %s: %w", file, err)
	}
	return snap, nil
}

// FindSnapshot returns a snapshot, or the latest if id is "". It returns ErrNotFound if there is
// none.
func (s *Store) FindSnapshot(volume, id string) (Snapshot, error) {
	all, err := s.Snapshots(volume)
	if err != nil {
		return Snapshot{}, err
	}
	if id == "" && len(all) > 0 {
		return all[len(all)-1], nil
	}
	for _, snap := range all {
		if snap.ID == id {
			return snap, nil
		}
	}
	if id == "" {
		return Snapshot{}, holdfast.Errorf(holdfast.ErrNotFound, "volume %s has no snapshot on this node", volume)
	}
	return Snapshot{}, holdfast.Errorf(holdfast.ErrNotFound, "volume %s has no snapshot %s on this node", volume, id)
}

// HasSnapshot reports whether a snapshot exists.
func (s *Store) HasSnapshot(volume, id string) bool {
	if checkName("volume", volume) != nil || checkName("snapshot", id) != nil {
		return false
	}
	_, err := os.Lstat(filepath.Join(s.snapshots(volume), id))
	return err == nil
}

// RemoveSnapshot removes a snapshot. It returns ErrNotFound if there is none.
func (s *Store) RemoveSnapshot(volume, id string) error {
	snap, err := s.FindSnapshot(volume, id)
	if err != nil {
		return err
	}
	defer s.lockContent(volume)()
	if err := s.Discard(filepath.Join(s.snapshots(volume), snap.ID)); err != nil {
		return fmt.Errorf("remove snapshot %s of volume %s: %w", id, volume, err)
	}
	return nil
}

// Discard atomically renames path, which is below the store's directory, away and then deletes it. It creates no directory, so it
// works on a full disk.
func (s *Store) Discard(path string) error {
	gone := filepath.Join(s.dir, gonePrefix+rand.Text()[:10])
	if err := os.Rename(path, gone); err != nil {
		return err
	}
	if err := durable.SyncDir(filepath.Dir(path)); err != nil {
		return err
	}
	return RemoveTree(gone)
}

// Restore rolls a volume back to a snapshot, or to the latest if id is "". The current content is
// kept as a new snapshot. A missing volume is created. After an error the volume is either
// unchanged or fully restored.
//
// It returns ErrConflict while a replica uses the volume, ErrUnsupported if it has driver options,
// and ErrUnavailable if the disk cannot hold both copies.
func (s *Store) Restore(ctx context.Context, name, id string) (restored Snapshot, err error) {
	snap, err := s.FindSnapshot(name, id)
	if err != nil {
		return Snapshot{}, err
	}
	defer s.lockContent(name)()
	defer s.lock(name)()
	write := func(dir string) error { return copyTree(ctx, s.SnapshotPath(name, snap.ID), dir, s.CheckRoom) }
	info, err := s.Inspect(name)
	switch {
	case len(info.Users) > 0:
		return Snapshot{}, holdfast.Errorf(holdfast.ErrConflict, "volume %s is in use by %s; scale its service to 0 first", name, strings.Join(info.Users, ", "))
	case len(snap.DriverOpts) > 0:
		return Snapshot{}, holdfast.Errorf(holdfast.ErrUnsupported, "volume %s is mounted from elsewhere: copy %s there yourself", name, s.SnapshotPath(name, snap.ID))
	case s.Linked(name) != s.binding(name).Replicated:
		err = s.CheckPresent(name)
	case err == nil && s.Linked(name):
		err = s.restoreLinked(ctx, Snapshot{Volume: name, VolumeID: info.ID, Reason: "before restore of " + snap.ID}, write)
	case errors.Is(err, holdfast.ErrNotFound):
		err = s.create(Info{Name: name, ID: snap.VolumeID, Labels: snap.Labels}, write)
	case err == nil:
		_, err = s.exchange(Snapshot{Volume: name, VolumeID: info.ID, Reason: "before restore of " + snap.ID}, write)
	}
	if err != nil {
		return Snapshot{}, fmt.Errorf("restore volume %s: %w", name, err)
	}
	return snap, nil
}

// exchange creates a snapshot with data from write, and atomically swaps that data with the
// volume's. The snapshot then holds the volume's old content. If that is empty, exchange deletes it
// and returns the zero Snapshot. A crash can leave an extra snapshot but never loses one.
func (s *Store) exchange(kept Snapshot, write func(dir string) error) (_ Snapshot, err error) {
	if kept.Bytes, err = SizeOf(context.Background(), s.data(kept.Volume)); err != nil {
		return Snapshot{}, err
	}
	if err := s.addSnapshot(&kept, write); err != nil {
		return Snapshot{}, err
	}
	held := s.SnapshotPath(kept.Volume, kept.ID)
	if err := unix.Renameat2(unix.AT_FDCWD, held, unix.AT_FDCWD, s.data(kept.Volume), unix.RENAME_EXCHANGE); err != nil {
		return Snapshot{}, errors.Join(err, s.Discard(filepath.Dir(held)))
	}
	if err := errors.Join(durable.SyncDir(s.root(kept.Volume)), durable.SyncDir(filepath.Dir(held))); err != nil {
		return Snapshot{}, err
	}
	if empty, err := isEmpty(held); err != nil || !empty {
		return kept, err
	}
	return Snapshot{}, s.Discard(filepath.Dir(held))
}
