package volume

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// A replicated volume has a file system of its own, which the caller mounts at MountPoint. The volume's _data is a symbolic link to
// the _data there, so it cannot be used while nothing is mounted.
const (
	MountsDir = ".replicated" // has the mount points, below the store's directory
	nextDir   = "_next"       // new content while it is written
	localDir  = "_local"      // the complete content of a volume that becomes local
)

// MountPoint returns where the file system of a replicated volume belongs.
func (s *Store) MountPoint(name string) string { return filepath.Join(s.dir, MountsDir, name) }

// Linked reports whether a volume's data is at its MountPoint.
func (s *Store) Linked(name string) bool {
	info, err := os.Lstat(filepath.Join(s.root(name), dataDir))
	return err == nil && info.Mode()&fs.ModeSymlink != 0
}

// Initialize gives the file system at a volume's MountPoint empty content, unless it has any.
func (s *Store) Initialize(name string) error {
	if err := os.MkdirAll(filepath.Join(s.MountPoint(name), dataDir), 0o755); err != nil {
		return err
	}
	return syncTree(s.MountPoint(name))
}

// Link makes the file system at a volume's MountPoint its data. Local data of that name is kept as a snapshot. It may be repeated.
func (s *Store) Link(name string, labels map[string]string) error {
	if info, err := os.Lstat(filepath.Join(s.MountPoint(name), dataDir)); err != nil || !info.IsDir() { // another node wrote it
		return fmt.Errorf("the file system of volume %s has no directory %s", name, dataDir)
	}
	if s.Linked(name) {
		return nil
	}
	if _, err := s.SetAside(name, "before the volume was replicated"); err != nil && !errors.Is(err, holdfast.ErrNotFound) {
		return err
	}
	defer s.lock(name)()
	return s.create(Info{Name: name, ID: s.binding(name).ID, Labels: labels, link: filepath.Join("..", MountsDir, name, dataDir)}, nil)
}

// Unlink undoes Link. If the volume's binding says that it has become local, it gets the content of its Conversion. Otherwise it
// ceases to exist on this node. It returns ErrConflict while a replica uses the volume, and may be repeated.
func (s *Store) Unlink(name string) error {
	if !s.Linked(name) {
		return nil
	}
	defer s.lockContent(name)()
	defer s.lock(name)()
	info, err := s.Inspect(name)
	if err != nil {
		return err
	}
	if len(info.Users) > 0 {
		return holdfast.Errorf(holdfast.ErrConflict, "volume %s is in use by %s", name, info.Users[0])
	}
	h, local := s.binding(name), filepath.Join(s.root(name), localDir)
	if _, err := os.Lstat(local); h.Replicated || h.ID != info.ID || errors.Is(err, fs.ErrNotExist) {
		return s.Discard(s.root(name))
	}
	return replace(local, filepath.Join(s.root(name), dataDir))
}

// replace atomically and durably renames the tree from to its sibling to, and deletes what was there.
func replace(from, to string) error {
	if err := syncTree(from); err != nil {
		return err
	}
	err := unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, unix.RENAME_EXCHANGE)
	if errors.Is(err, unix.ENOENT) {
		err = os.Rename(from, to)
	}
	if err == nil {
		err = durable.SyncDir(filepath.Dir(to))
	}
	if err != nil {
		return fmt.Errorf("replace %s: %w", to, err)
	}
	return os.RemoveAll(from)
}

func emptyDir(path string) error {
	if err := os.RemoveAll(path); err != nil {
		return err
	}
	return os.Mkdir(path, 0o755)
}

// restoreLinked is exchange for a linked volume, whose content cannot be renamed into a snapshot.
func (s *Store) restoreLinked(ctx context.Context, kept Snapshot, write func(dir string) error) error {
	data, next := s.data(kept.Volume), filepath.Join(s.MountPoint(kept.Volume), nextDir)
	err := emptyDir(next)
	if err == nil {
		err = write(next)
	}
	if err == nil {
		err = syncTree(next)
	}
	if err == nil { // last, because it becomes the newest snapshot, which a second attempt would restore
		err = s.addSnapshot(&kept, func(dir string) error { return copyTree(ctx, data, dir, s.CheckRoom) })
	}
	if err != nil {
		return errors.Join(err, os.RemoveAll(next))
	}
	return replace(next, data)
}

// Conversion copies a local volume to the file system at its MountPoint, or a linked one to the local disk. It never changes the
// volume: Link or Unlink does that, once the binding has changed.
type Conversion struct {
	store  *Store
	name   string
	result string
	linked bool // when it began
	mirror *mirror
}

// Convert starts a conversion, and copies all but the latest changes. The volume may be in use.
func (s *Store) Convert(ctx context.Context, name string) (*Conversion, error) {
	if err := s.CheckPresent(name); err != nil {
		return nil, err
	}
	c := &Conversion{store: s, name: name, result: filepath.Join(s.MountPoint(name), dataDir)}
	if c.linked = s.Linked(name); c.linked {
		c.result = filepath.Join(s.root(name), localDir)
	}
	c.mirror = newMirror(s.data(name), filepath.Join(filepath.Dir(c.result), nextDir), s.CheckRoom)
	err := emptyDir(c.mirror.dst)
	for pass, took := 0, shortPass; err == nil && pass < livePasses && took >= shortPass; pass++ {
		began := time.Now()
		if err = c.mirror.pass(ctx, true); err == nil {
			err = syncTree(c.mirror.dst)
		}
		took = time.Since(began)
	}
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(c.mirror.dst))
	}
	return c, nil
}

// Finish copies the last changes, and makes the result durable. It returns ErrConflict while a replica uses the volume.
func (c *Conversion) Finish(ctx context.Context) error {
	defer c.store.lockContent(c.name)()
	defer c.store.lock(c.name)()
	info, err := c.store.Inspect(c.name)
	if err != nil {
		return err
	}
	if len(info.Users) > 0 {
		return holdfast.Errorf(holdfast.ErrConflict, "volume %s is in use by %s", c.name, info.Users[0])
	}
	if err := c.mirror.pass(ctx, false); err != nil {
		return err
	}
	return replace(c.mirror.dst, c.result)
}

// Close deletes what the conversion has copied, unless the binding has made that the volume. Call it only once that is decided.
func (c *Conversion) Close() error {
	if c.store.binding(c.name).Replicated != c.linked {
		return nil
	}
	return errors.Join(os.RemoveAll(c.mirror.dst), os.RemoveAll(c.result))
}
