package volume

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// mirror copies a tree in passes, each of which copies only what changed since the one before. It preserves owners, modes,
// times, links, devices and extended attributes.
//
// The source is not trusted. Each entry is pinned by an O_PATH descriptor before its type is read, so replacing it with a
// link, FIFO or device can neither redirect nor block the copy.
type mirror struct {
	src, dst string
	// room, if set, is called before each file and each chunk of data is written. Its error ends the pass.
	room func() error

	copied map[string]state // regular files, by destination path
	live   bool             // the source may change during this pass
	linked map[inode]string // destination of each hard-linked file in this pass
}

type inode struct{ dev, ino uint64 }

// state holds the fields that show whether a file may have changed since it was copied.
type state struct {
	ino          uint64
	size         int64
	mtime, ctime unix.Timespec
}

func stateOf(st *unix.Stat_t) state { return state{st.Ino, st.Size, st.Mtim, st.Ctim} }

// timestampLag is the most that file timestamps lag behind the clock.
const timestampLag = 100 * time.Millisecond

func newMirror(src, dst string, room func() error) *mirror {
	return &mirror{src: src, dst: dst, room: room, copied: map[string]state{}}
}

// copyTree copies the content and metadata of directory src into the empty directory dst. Src must not change meanwhile.
// See mirror for room.
func copyTree(ctx context.Context, src, dst string, room func() error) error {
	return newMirror(src, dst, room).pass(ctx, false)
}

// pass brings the destination up to date. With live set the source may change meanwhile; if it does, only a later pass makes
// the copy consistent.
func (m *mirror) pass(ctx context.Context, live bool) error {
	m.live, m.linked = live, map[inode]string{}
	return m.dir(ctx, m.src, m.dst)
}

// fdPath returns a path to the file that fd refers to, even if it was renamed or unlinked.
func fdPath(fd int) string { return fmt.Sprintf("/proc/self/fd/%d", fd) }

func (m *mirror) dir(ctx context.Context, src, dst string) error {
	dir, err := os.OpenFile(src, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer dir.Close()
	names, err := dir.Readdirnames(0)
	if err != nil {
		return err
	}
	slices.Sort(names)
	if err := removeOthers(dst, names); err != nil {
		return err
	}
	fd := int(dir.Fd())
	for _, name := range names {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		err := m.entry(ctx, fd, name, filepath.Join(dst, name))
		if vanished := m.live && (errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENODATA)); err != nil && !vanished {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return os.NewSyscallError("fstat", err)
	}
	return copyMeta(fdPath(fd)+"/.", dst, &st) // last: writing entries changes the times
}

// removeOthers removes the entries of dir that are not in the sorted list keep.
func removeOthers(dir string, keep []string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if _, ok := slices.BinarySearch(keep, e.Name()); ok {
			continue
		}
		if err := os.RemoveAll(filepath.Join(dir, e.Name())); err != nil {
			return err
		}
	}
	return nil
}

func (m *mirror) entry(ctx context.Context, dir int, name, dst string) error {
	fd, err := unix.Openat(dir, name, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("open", err)
	}
	defer func() { _ = unix.Close(fd) }()
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return os.NewSyscallError("fstat", err)
	}
	id := inode{st.Dev, st.Ino}
	first, isLink := m.linked[id]
	if !isLink && st.Nlink > 1 && st.Mode&unix.S_IFMT != unix.S_IFDIR {
		m.linked[id] = dst
	}
	if !isLink && m.unchanged(dst, &st) {
		return nil
	}
	delete(m.copied, dst)
	if st.Mode&unix.S_IFMT == unix.S_IFDIR {
		if err := makeDir(dst); err != nil {
			return err
		}
		return m.dir(ctx, fdPath(fd), dst)
	}
	if err := os.RemoveAll(dst); err != nil || st.Mode&unix.S_IFMT == unix.S_IFSOCK { // a socket belongs to a process
		return err
	}
	if isLink {
		return os.Link(first, dst)
	}
	if err = m.content(ctx, fd, dst, &st); err == nil {
		err = copyMeta(fdPath(dir)+"/"+name, dst, &st) // neither follows nor opens name
	}
	if err != nil {
		delete(m.copied, dst)
	}
	return err
}

// content creates dst as a copy of the file, link or device fd.
func (m *mirror) content(ctx context.Context, fd int, dst string, st *unix.Stat_t) error {
	switch st.Mode & unix.S_IFMT {
	case unix.S_IFREG:
		return m.file(ctx, fd, dst, st)
	case unix.S_IFLNK:
		var target [unix.PathMax]byte
		n, err := unix.Readlinkat(fd, "", target[:])
		if err != nil {
			return os.NewSyscallError("readlink", err)
		}
		return os.Symlink(string(target[:n]), dst)
	}
	return os.NewSyscallError("mknod", unix.Mknod(dst, st.Mode, int(st.Rdev)))
}

func (m *mirror) file(ctx context.Context, fd int, dst string, st *unix.Stat_t) error {
	in, err := os.Open(fdPath(fd))
	if err != nil {
		return err
	}
	defer in.Close()
	if m.live {
		if stable, err := settle(in, st); err != nil {
			return err
		} else if stable {
			m.copied[dst] = stateOf(st)
		}
	}
	out, err := os.OpenFile(dst, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	check := func() error {
		if ctx.Err() != nil || m.room == nil {
			return context.Cause(ctx)
		}
		return m.room()
	}
	if err = check(); err == nil && unix.IoctlFileClone(int(out.Fd()), int(in.Fd())) != nil { // the file system has no reflinks
		err = copySparse(out, in, st, check)
	}
	return errors.Join(err, out.Close())
}

// makeDir ensures that dst is a directory.
func makeDir(dst string) error {
	err := os.Mkdir(dst, 0o700)
	if !errors.Is(err, fs.ErrExist) {
		return err
	}
	if info, err := os.Lstat(dst); err != nil || info.IsDir() {
		return err
	}
	if err := os.Remove(dst); err != nil {
		return err
	}
	return os.Mkdir(dst, 0o700)
}

// settle refreshes st just before f is read, and reports whether any later change to f will change its state. It flushes the file
// first, because a write through a memory mapping updates the timestamps only if the page is clean. A file that has just changed
// may change again within the same tick.
func settle(f *os.File, st *unix.Stat_t) (stable bool, err error) {
	at := time.Now()
	if err := unix.Fdatasync(int(f.Fd())); err != nil && !errors.Is(err, unix.EINVAL) { // EINVAL: a read-only file system
		return false, os.NewSyscallError("fdatasync", err)
	}
	if err := unix.Fstat(int(f.Fd()), st); err != nil {
		return false, os.NewSyscallError("fstat", err)
	}
	return time.Unix(st.Ctim.Unix()).Add(timestampLag).Before(at), nil
}

// unchanged reports whether dst is certainly a current copy of the file with status st.
func (m *mirror) unchanged(dst string, st *unix.Stat_t) bool {
	if was, ok := m.copied[dst]; !ok || was != stateOf(st) {
		return false
	}
	_, err := os.Lstat(dst) // an earlier pass may have removed its directory
	return err == nil
}
