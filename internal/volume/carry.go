package volume

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast"
)

// sameRecord marks files of a tar that are in the snapshot before as well, and whose content it leaves out.
const sameRecord = "HOLDFAST.same"

// Send writes a snapshot as a tar for Receive on another node. Of what is the same in the snapshot that was taken here at
// the time base it writes the names alone, if that is still there. ErrNotFound.
func (s *Store) Send(ctx context.Context, volume, id string, base time.Time, w io.Writer) error {
	snap, err := s.FindSnapshot(volume, id)
	if err != nil {
		return err
	}
	dir, err := s.takenAt(volume, "", base)
	if err != nil {
		return err
	}
	if err := pack(ctx, s.SnapshotPath(volume, snap.ID), dir, w); err != nil {
		return fmt.Errorf("send snapshot %s of volume %s: %w", id, volume, err)
	}
	return nil
}

// takenAt returns the path of the data of a snapshot by where and when it was taken; "" when there is none.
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

// Receive makes a snapshot of what another node sent, whole, or with an error not at all. snap says of which volume, node
// and time it is, and base what Send was told. Its ID here is another than there.
func (s *Store) Receive(ctx context.Context, snap Snapshot, base time.Time, r io.Reader) (Snapshot, error) {
	if err := checkName("volume", snap.Volume); err != nil {
		return Snapshot{}, err
	}
	dir, err := s.takenAt(snap.Volume, snap.From, base)
	if err == nil {
		err = s.addSnapshot(&snap, func(to string) error { return unpack(ctx, checkedReader{r, s.checkRoom}, to, dir) })
	}
	if err != nil {
		return Snapshot{}, fmt.Errorf("receive snapshot of volume %s: %w", snap.Volume, err)
	}
	return snap, nil
}

// sameFile reports whether the regular file at path, with status st, is the same at other: content and all.
func sameFile(other, path string, st *unix.Stat_t) (bool, error) {
	var was unix.Stat_t
	if err := unix.Lstat(other, &was); err != nil {
		return false, nil //nolint:nilerr // what is not there is not the same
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
	if fmt.Sprint(attributes[0]) != fmt.Sprint(attributes[1]) { // which sorts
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

// linkSame gives a file of base its name in root.
func linkSame(base, root *os.Root, h *tar.Header) error {
	if base == nil || h.Typeflag != tar.TypeReg {
		return holdfast.Errorf(holdfast.ErrInvalid, "it is not in the tar, and there is no snapshot to take it from")
	}
	f, err := base.OpenFile(h.Name, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
		return holdfast.Errorf(holdfast.ErrInvalid, "it is no regular file in the snapshot before")
	}
	if parent := filepath.Dir(h.Name); parent != "." {
		if err := root.MkdirAll(parent, 0o755); err != nil {
			return err
		}
	}
	dir, err := root.Open(filepath.Dir(h.Name))
	if err != nil {
		return err
	}
	defer dir.Close()
	return unix.Linkat(unix.AT_FDCWD, fdPath(int(f.Fd())), int(dir.Fd()), filepath.Base(h.Name), unix.AT_SYMLINK_FOLLOW)
}

// Recover makes a volume begin anew in the epoch of its home, with what a snapshot holds, or empty for id "". What this
// node had of it is kept as a snapshot. When it has begun already, nothing is done. ErrConflict while a replica uses it,
// ErrNotFound when there is no such snapshot. A crash leaves what there was, nothing, or the volume begun anew.
func (s *Store) Recover(ctx context.Context, v holdfast.Volume, id string) error {
	if err := checkName("volume", v.Name); err != nil {
		return err
	}
	if info, err := s.read(v.Name); err == nil && info.Matches(s.home(v.Name)) {
		return nil // without waiting for a snapshot in progress
	}
	defer s.lockContent(v.Name)()
	defer s.lock(v.Name)()
	if err := s.CheckPresent(v.Name); err != nil {
		return err
	}
	info, err := s.read(v.Name)
	if err == nil && info.Matches(s.home(v.Name)) {
		return nil
	}
	next := Info{Name: v.Name, DriverOpts: v.DriverOpts, Labels: v.Labels}
	if v.External { // its options were given to volume create
		next.DriverOpts = info.DriverOpts
	}
	if id != "" {
		snap, err := s.FindSnapshot(v.Name, id)
		if err != nil {
			return err
		}
		next.ID = snap.VolumeID
	}
	if err == nil {
		_, err = s.setAsideLocked(info, "before the volume began anew")
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("begin volume %s anew: %w", v.Name, err)
	}
	var write func(dir string) error
	if id != "" {
		write = func(dir string) error { return copyTree(ctx, s.SnapshotPath(v.Name, id), dir) }
	}
	if err := s.create(next, write); err != nil {
		return fmt.Errorf("begin volume %s anew: %w", v.Name, err)
	}
	return nil
}

// SetAside makes a snapshot of a volume that is not the truth any more, and removes it; it returns the zero Snapshot when
// the volume held nothing. ErrConflict while a replica uses it, ErrNotFound when it is not there.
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
	if len(info.DriverOpts) > 0 {
		return Snapshot{}, s.removeLocked(info.Name) // its data is elsewhere and stays there
	}
	snap, err := s.exchange(Snapshot{Volume: info.Name, VolumeID: info.ID, Why: why, Labels: info.Labels}, func(string) error { return nil })
	if err != nil {
		return Snapshot{}, err
	}
	return snap, s.removeLocked(info.Name)
}
