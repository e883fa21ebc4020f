package volume

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/internal/sys/openat"
)

// Populate writes a volume's initial content into the empty directory dir, and sets the owner and
// mode of dir. If it fails, its output is discarded.
type Populate func(ctx context.Context, dir string) error

// Initial content is written to stagingDir, which is inside the volume so that this works on any
// file system. The rename to stagedDir marks it complete and durable. Its entries are then moved
// up. finishPopulate discards the content after a crash before the rename, and completes the move
// after a later one.
const (
	stagingDir = ".holdfast-filling"
	stagedDir  = ".holdfast-filled"
)

// populate populates a volume if it is empty and unused. The caller holds the volume's lock.
func (s *Store) populate(ctx context.Context, name string, populate Populate) error {
	users, err := s.users(name)
	if err != nil || len(users) > 0 {
		return err
	}
	data := s.data(name)
	if empty, err := isEmpty(data); err != nil || !empty {
		return err
	}
	tmp := filepath.Join(data, stagingDir)
	err = func() error {
		if err := os.Mkdir(tmp, 0o755); err != nil {
			return err
		}
		if err := populate(ctx, tmp); err != nil {
			return err
		}
		if err := syncTree(tmp); err != nil {
			return err
		}
		return os.Rename(tmp, filepath.Join(data, stagedDir))
	}()
	if err != nil {
		return errors.Join(err, os.RemoveAll(tmp))
	}
	return finishPopulate(data)
}

// finishPopulate completes or rolls back a populate, either a new one or one that a crash
// interrupted.
func finishPopulate(data string) error {
	half := filepath.Join(data, stagingDir)
	if _, err := os.Lstat(half); err == nil { // check first, because the volume may be read-only
		if err := os.RemoveAll(half); err != nil {
			return err
		}
	}
	// A container can create this name too, as a link to a directory of the node.
	dir, err := os.OpenFile(filepath.Join(data, stagedDir), os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) {
		return nil
	}
	if err != nil {
		return err
	}
	defer dir.Close()
	from := fdPath(int(dir.Fd())) + "/."
	entries, err := dir.ReadDir(0)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if err := os.Rename(filepath.Join(from, e.Name()), filepath.Join(data, e.Name())); err != nil {
			return err
		}
	}
	var st unix.Stat_t
	if err := unix.Lstat(from, &st); err != nil {
		return err
	}
	if err := copyMeta(from, data, &st); err != nil {
		return err
	}
	if err := durable.SyncDir(data); err != nil {
		return err
	}
	return os.Remove(dir.Name())
}

func isEmpty(dir string) (bool, error) {
	f, err := os.Open(dir)
	if err != nil {
		return false, err
	}
	defer f.Close()
	if _, err := f.Readdirnames(1); !errors.Is(err, io.EOF) {
		return false, err
	}
	return true, nil
}

// syncTree syncs the whole file system that contains dir.
func syncTree(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := unix.Syncfs(int(f.Fd())); err != nil {
		return fmt.Errorf("sync %s: %w", dir, err)
	}
	return nil
}

// FromDir populates a volume from the directory target in the root file system at root. If target
// does not exist, the volume stays empty. Symlinks in target resolve as in a container and cannot
// escape root.
func FromDir(root, target string) Populate {
	return func(ctx context.Context, dir string) error {
		f, err := os.Open(root)
		if err != nil {
			return err
		}
		defer f.Close()
		return copyFrom(ctx, f, target, dir)
	}
}

// FromImage populates a volume from the directory target in an image. The image is an EROFS file or
// a list of lower directories, uppermost first, as in container.Rootfs. It is mounted detached, so
// other processes do not see it.
func FromImage(erofs string, dirs []string, target string) Populate {
	return func(ctx context.Context, dir string) error {
		if erofs == "" && len(dirs) == 1 {
			return FromDir(dirs[0], target)(ctx, dir)
		}
		root, err := mountImage(erofs, dirs)
		if err != nil {
			return fmt.Errorf("mount the image: %w", err)
		}
		defer root.Close() // unmounts
		return copyFrom(ctx, root, target, dir)
	}
}

// mountImage returns the root of a detached mount, which is released when the file is closed.
func mountImage(erofs string, dirs []string) (*os.File, error) {
	if erofs == "" {
		return mountDirs(dirs)
	}
	ctx, err := unix.Fsopen("erofs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("open file system erofs: %w", err)
	}
	defer func() { _ = unix.Close(ctx) }()
	if err := unix.FsconfigSetString(ctx, "source", erofs); err != nil {
		return nil, fmt.Errorf("name %s: %w", erofs, err)
	}
	if err := unix.FsconfigCreate(ctx); err != nil {
		return nil, fmt.Errorf("read %s: %w", erofs, err)
	}
	mnt, err := unix.Fsmount(ctx, unix.FSMOUNT_CLOEXEC, unix.MOUNT_ATTR_RDONLY|unix.MOUNT_ATTR_NODEV|unix.MOUNT_ATTR_NOSUID|unix.MOUNT_ATTR_NOEXEC)
	if err != nil {
		return nil, fmt.Errorf("mount %s: %w", erofs, err)
	}
	return os.NewFile(uintptr(mnt), erofs), nil
}

// mountDirs mounts an overlay and detaches it immediately. It uses mount(2), because fsconfig(2)
// accepts only 256 bytes of paths.
func mountDirs(dirs []string) (*os.File, error) {
	escaped := make([]string, len(dirs))
	for i, d := range dirs {
		escaped[i] = strings.NewReplacer(`\`, `\\`, `:`, `\:`, `,`, `\,`).Replace(d)
	}
	at, err := os.MkdirTemp("", "holdfast-image-")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.Remove(at) }()
	flags := uintptr(unix.MS_RDONLY | unix.MS_NODEV | unix.MS_NOSUID | unix.MS_NOEXEC)
	if err := unix.Mount("overlay", at, "overlay", flags, "lowerdir="+strings.Join(escaped, ":")); err != nil {
		return nil, fmt.Errorf("mount the layers: %w", err)
	}
	root, err := os.Open(at)
	if err := errors.Join(err, unix.Unmount(at, unix.MNT_DETACH)); err != nil {
		return nil, err
	}
	return root, nil
}

// openInRoot opens path as if root were the root directory.
func openInRoot(root *os.File, path string, flags int) (*os.File, error) {
	fd, err := openat.Open(int(root.Fd()), path, flags, unix.RESOLVE_IN_ROOT|unix.RESOLVE_NO_MAGICLINKS)
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: path, Err: err}
	}
	return os.NewFile(uintptr(fd), path), nil
}

func copyFrom(ctx context.Context, root *os.File, target, dir string) error {
	src, err := openInRoot(root, target, unix.O_RDONLY|unix.O_DIRECTORY)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) {
		return nil
	}
	if err != nil {
		return err
	}
	defer src.Close()
	return copyTree(ctx, fdPath(int(src.Fd())), dir, nil)
}
