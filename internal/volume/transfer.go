package volume

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// sameRecord marks tar entries whose content is omitted because the base snapshot has the same
// file.
const sameRecord = "HOLDFAST.same"

// Send writes a snapshot as a tar for Receive on another node. If the local snapshot taken at the
// time base still exists, Send omits the content of files that are unchanged since, and
// the unchanged blocks of other files. It returns ErrNotFound if the snapshot to send does not exist.
func (s *Store) Send(ctx context.Context, volume, id string, base time.Time, w io.Writer) error {
	snap, err := s.FindSnapshot(volume, id)
	if err != nil {
		return err
	}
	dir, err := s.takenAt(volume, "", base)
	if err != nil {
		return err
	}
	p := packer{tar: tar.NewWriter(w), root: s.SnapshotPath(volume, snap.ID), base: dir, linked: map[inode]string{}}
	if dir != "" {
		old, err := os.OpenRoot(dir)
		if err != nil {
			return err
		}
		defer old.Close()
		p.diff = changedSince(old)
	}
	if err := p.pack(ctx); err != nil {
		return fmt.Errorf("send snapshot %s of volume %s: %w", id, volume, err)
	}
	return nil
}

// takenAt returns the data path of the snapshot with the given origin and time, or "".
func (s *Store) takenAt(volume, from string, at time.Time) (string, error) {
	all, err := s.Snapshots(volume)
	if err != nil || at.IsZero() {
		return "", err
	}
	for _, snap := range all {
		if snap.From == from && snap.Created.Equal(at) {
			return s.SnapshotPath(volume, snap.ID), nil
		}
	}
	return "", nil
}

// Receive atomically creates a snapshot from the output of Send. snap gives its volume, origin and
// time. base must be the value passed to Send. The snapshot gets a new ID on this node.
func (s *Store) Receive(ctx context.Context, snap Snapshot, base time.Time, r io.Reader) (Snapshot, error) {
	if err := checkName("volume", snap.Volume); err != nil {
		return Snapshot{}, err
	}
	dir, err := s.takenAt(snap.Volume, snap.From, base)
	var old *os.Root
	if dir != "" {
		if old, err = os.OpenRoot(dir); err == nil {
			defer old.Close()
		}
	}
	patch := func(root *os.Root, h *tar.Header, r io.Reader) error { return patchCopy(old, root, h, r, s.CheckRoom) }
	if err == nil {
		err = s.addSnapshot(&snap, func(to string) error { return unpack(ctx, checkedReader{r, s.CheckRoom}, to, old, patch) })
	}
	if err != nil {
		return Snapshot{}, fmt.Errorf("receive snapshot of volume %s: %w", snap.Volume, err)
	}
	return snap, nil
}

// sameFile reports whether other has the same content and metadata as the regular file at path,
// whose status is st.
func sameFile(other, path string, st *unix.Stat_t) (bool, error) {
	var was unix.Stat_t
	if err := unix.Lstat(other, &was); err != nil {
		return false, nil //nolint:nilerr // a missing file counts as different
	}
	if was.Mode != st.Mode || was.Uid != st.Uid || was.Gid != st.Gid || was.Size != st.Size || was.Mtim != st.Mtim {
		return false, nil
	}
	if was.Dev == st.Dev && was.Ino == st.Ino {
		return true, nil
	}
	attributes := [2]map[string]string{{}, {}}
	for i, p := range []string{other, path} {
		if err := readXattrs(p, func(name, value string) { attributes[i][name] = value }); err != nil {
			return false, err
		}
	}
	if !maps.Equal(attributes[0], attributes[1]) {
		return false, nil
	}
	return sameContent(other, path)
}

func sameContent(a, b string) (bool, error) {
	x, err := os.Open(a)
	if err != nil {
		return false, err
	}
	defer x.Close()
	y, err := os.Open(b)
	if err != nil {
		return false, err
	}
	defer y.Close()
	var left, right [64 << 10]byte
	for {
		n, err := io.ReadFull(x, left[:])
		m, errOther := io.ReadFull(y, right[:])
		switch {
		case !bytes.Equal(left[:n], right[:m]):
			return false, nil
		case errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF):
			return true, nil
		case err != nil || errOther != nil:
			return false, errors.Join(err, errOther)
		}
	}
}

// linkSame hard-links an unchanged file from base into root.
func linkSame(base, root *os.Root, h *tar.Header) error {
	if base == nil || h.Typeflag != tar.TypeReg {
		return holdfast.Errorf(holdfast.ErrInvalid, "it is not in the tar archive, and there is no base snapshot to copy it from")
	}
	f, err := base.OpenFile(h.Name, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
		return holdfast.Errorf(holdfast.ErrInvalid, "it is not a regular file in the base snapshot")
	}
	return linkInto(root, h.Name, f)
}

// linkInto creates name in root as a hard link to f.
func linkInto(root *os.Root, name string, f *os.File) error {
	if err := root.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		return err
	}
	dir, err := root.Open(filepath.Dir(name))
	if err != nil {
		return err
	}
	defer dir.Close()
	return unix.Linkat(unix.AT_FDCWD, fdPath(int(f.Fd())), int(dir.Fd()), filepath.Base(name), unix.AT_SYMLINK_FOLLOW)
}

// Recover re-creates a volume in the epoch of its binding, from snapshot id, or empty if id is "".
// This node's old data is kept as a snapshot. It does nothing if the volume already matches its
// binding.
//
// It returns ErrConflict while a replica uses the volume, and ErrNotFound if the snapshot does not
// exist. A crash leaves the old volume, no volume, or the new one.
func (s *Store) Recover(ctx context.Context, v holdfast.Volume, id string) error {
	if err := checkName("volume", v.Name); err != nil {
		return err
	}
	if info, err := s.read(v.Name); err == nil && info.Matches(s.binding(v.Name)) {
		return nil // without waiting for a snapshot in progress
	}
	defer s.lockContent(v.Name)()
	defer s.lock(v.Name)()
	if err := s.CheckPresent(v.Name); err != nil {
		return err
	}
	info, err := s.read(v.Name)
	if err == nil && info.Matches(s.binding(v.Name)) {
		return nil
	}
	next := Info{Name: v.Name, DriverOpts: v.DriverOpts, Labels: v.Labels}
	if v.External { // its options were given to volume create
		next.DriverOpts = info.DriverOpts
	}
	var snap Snapshot
	if id != "" {
		var err error
		if snap, err = s.FindSnapshot(v.Name, id); err != nil {
			return err
		}
		next.ID = snap.VolumeID
	}
	if err == nil {
		_, err = s.setAsideLocked(info, "before the volume was recreated")
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("recreate volume %s: %w", v.Name, err)
	}
	var write func(dir string) error
	if id != "" {
		write = func(dir string) error { return copyTree(ctx, s.SnapshotPath(v.Name, id), dir, nil) }
	}
	if snap.Moved {
		err = s.promote(snap, next)
	} else {
		err = s.create(next, write)
	}
	if err != nil {
		return fmt.Errorf("recreate volume %s: %w", v.Name, err)
	}
	return nil
}

// SetAside turns a superseded volume into a snapshot and removes the volume. It returns the zero
// Snapshot if the volume was empty, ErrConflict while a replica uses it, and ErrNotFound if it does
// not exist.
func (s *Store) SetAside(name, why string) (Snapshot, error) {
	if err := checkName("volume", name); err != nil {
		return Snapshot{}, err
	}
	defer s.lockContent(name)()
	defer s.lock(name)()
	info, err := s.Inspect(name)
	if err != nil {
		return Snapshot{}, err
	}
	snap, err := s.setAsideLocked(info, why)
	if err != nil {
		return Snapshot{}, fmt.Errorf("set volume %s aside: %w", name, err)
	}
	return snap, nil
}

func (s *Store) setAsideLocked(info Info, why string) (Snapshot, error) {
	if len(info.Users) > 0 {
		return Snapshot{}, holdfast.Errorf(holdfast.ErrConflict, "volume %s is in use by %s", info.Name, info.Users[0])
	}
	if s.Linked(info.Name) {
		return Snapshot{}, holdfast.Errorf(holdfast.ErrUnavailable, "the replicated volume %s is still mounted", info.Name)
	}
	if len(info.DriverOpts) > 0 {
		return Snapshot{}, s.removeLocked(info.Name) // its data is elsewhere and stays there
	}
	snap, err := s.exchange(Snapshot{Volume: info.Name, VolumeID: info.ID, Reason: why, Labels: info.Labels}, func(string) error { return nil })
	if err != nil {
		return Snapshot{}, err
	}
	return snap, s.removeLocked(info.Name)
}
