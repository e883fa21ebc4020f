package volume

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Release ends a replica's use of all its volumes and removes its anonymous ones. Unused volumes
// with driver options are unmounted. It is idempotent.
func (s *Store) Release(ctx context.Context, replica string) error {
	if err := checkName("replica", replica); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return context.Cause(ctx)
	}
	all, err := s.List()
	if err != nil {
		return fmt.Errorf("release volumes of replica %s: %w", replica, err)
	}
	errs := []error{s.dropSubpaths(replica)}
	for _, info := range all {
		if slices.Contains(info.Users, replica) || info.Replica == replica {
			errs = append(errs, s.releaseOne(info.Name, replica))
		}
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("release volumes of replica %s: %w", replica, err)
	}
	return nil
}

func (s *Store) releaseOne(name, replica string) error {
	defer s.lock(name)()
	err := os.Remove(filepath.Join(s.root(name), usersDir, replica))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	info, err := s.read(name)
	switch {
	case errors.Is(err, fs.ErrNotExist) || err == nil && len(info.Users) > 0:
		return nil
	case err != nil: // damaged; keep it, and List reports it
		s.log.Warn("skip damaged volume", "volume", name, "err", err)
		return nil
	case info.Replica != "":
		return s.removeLocked(name)
	case len(info.DriverOpts) > 0:
		if _, busy := s.capturing.Load(name); !busy { // otherwise endCapture unmounts it
			return unmount(s.data(name))
		}
	}
	return nil
}

// Adopt releases the volumes of all replicas that are not in live. Call it after an agent restart.
func (s *Store) Adopt(ctx context.Context, live []string) error {
	all, err := s.List()
	if err != nil {
		return fmt.Errorf("adopt volumes: %w", err)
	}
	dead := map[string]bool{}
	for _, info := range all {
		for _, user := range append(info.Users, info.Replica) {
			if user != "" && !slices.Contains(live, user) {
				dead[user] = true
			}
		}
	}
	var errs []error
	for replica := range dead {
		errs = append(errs, s.Release(ctx, replica))
	}
	return errors.Join(errs...)
}

// Remove deletes a volume and its data. It returns ErrNotFound if the volume does not exist, and
// ErrConflict while a replica uses it. A volume with driver options is unmounted, and its data is
// kept.
func (s *Store) Remove(ctx context.Context, name string) error {
	if err := checkName("volume", name); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return context.Cause(ctx)
	}
	defer s.lockContent(name)()
	defer s.lock(name)()
	info, err := s.Inspect(name)
	if err != nil {
		return err
	}
	if len(info.Users) > 0 {
		return holdfast.Errorf(holdfast.ErrConflict, "volume %s is in use by %s", name, strings.Join(info.Users, ", "))
	}
	if err := s.removeLocked(name); err != nil {
		return fmt.Errorf("remove volume %s: %w", name, err)
	}
	return nil
}

func (s *Store) removeLocked(name string) error {
	if err := unmount(s.data(name)); err != nil {
		return err
	}
	return s.Discard(s.root(name))
}

// Size returns a volume's disk usage in bytes. Hard-linked files count once, and other file systems
// mounted in it do not count.
func (s *Store) Size(ctx context.Context, name string) (int64, error) {
	if _, err := s.Inspect(name); err != nil {
		return 0, err
	}
	if s.Linked(name) { // a walk would hang while it waits for a standby
		var st unix.Statfs_t
		if mounted, _ := mountinfo.Mounted(s.MountPoint(name)); !mounted || unix.Statfs(s.MountPoint(name), &st) != nil {
			return 0, nil //nolint:nilerr // it is failing over
		}
		return int64(st.Blocks-st.Bfree) * st.Bsize, nil
	}
	total, err := SizeOf(ctx, s.data(name))
	if err != nil {
		return 0, fmt.Errorf("size volume %s: %w", name, err)
	}
	return total, nil
}

// SizeOf returns the disk usage of the tree at dir, counting only the file system of dir's parent.
func SizeOf(ctx context.Context, dir string) (int64, error) {
	var root unix.Stat_t
	if err := unix.Lstat(filepath.Dir(dir), &root); err != nil {
		return 0, err
	}
	var total int64
	seen := map[uint64]bool{}
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil // removed during the walk
		}
		if err != nil {
			return err
		}
		var st unix.Stat_t
		if err := unix.Lstat(path, &st); err != nil {
			if errors.Is(err, fs.ErrNotExist) {
				return nil
			}
			return err
		}
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case st.Dev != root.Dev && d.IsDir():
			return fs.SkipDir
		case st.Dev != root.Dev || st.Nlink > 1 && !d.IsDir() && seen[st.Ino]:
			return nil
		}
		seen[st.Ino] = true
		total += st.Blocks * 512
		return nil
	})
	return total, err
}

// RemoveTree removes path recursively. It refuses if anything is mounted at or below path.
func RemoveTree(path string) error {
	mounts, err := mountinfo.GetMounts(mountinfo.PrefixFilter(path))
	if err != nil {
		return fmt.Errorf("look for mounts: %w", err)
	}
	if len(mounts) > 0 {
		return holdfast.Errorf(holdfast.ErrConflict, "remove %s: something is mounted on %s", path, mounts[0].Mountpoint)
	}
	return os.RemoveAll(path)
}
