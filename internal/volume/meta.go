package volume

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// copyMeta copies the owner, extended attributes, mode and times of src to dst. The owner comes
// first, because chown drops capabilities.
func copyMeta(src, dst string, st *unix.Stat_t) error {
	if err := os.Lchown(dst, int(st.Uid), int(st.Gid)); err != nil {
		return err
	}
	if err := copyXattrs(src, dst); err != nil {
		return err
	}
	if st.Mode&unix.S_IFMT != unix.S_IFLNK {
		if err := unix.Chmod(dst, st.Mode&0o7777); err != nil {
			return &fs.PathError{Op: "chmod", Path: dst, Err: err}
		}
	}
	times := []unix.Timespec{st.Atim, st.Mtim}
	if err := unix.UtimesNanoAt(unix.AT_FDCWD, dst, times, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return &fs.PathError{Op: "set times", Path: dst, Err: err}
	}
	return nil
}

// copyXattrs copies extended attributes, except those of overlayfs, if the target file system
// supports them.
func copyXattrs(src, dst string) error {
	var errs []error
	err := readXattrs(src, func(name, value string) {
		if err := unix.Lsetxattr(dst, name, []byte(value), 0); err != nil && !errors.Is(err, unix.EOPNOTSUPP) {
			errs = append(errs, fmt.Errorf("set attribute %s of %s: %w", name, dst, err))
		}
	})
	return errors.Join(append(errs, err)...)
}

// readXattrs calls f for each extended attribute of path, except those of overlayfs.
func readXattrs(path string, f func(name, value string)) error {
	names, err := readXattr(func(buf []byte) (int, error) { return unix.Llistxattr(path, buf) })
	if errors.Is(err, unix.EOPNOTSUPP) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("list attributes of %s: %w", path, err)
	}
	for name := range strings.SplitSeq(strings.TrimRight(string(names), "\x00"), "\x00") {
		if name == "" || strings.HasPrefix(name, "trusted.overlay.") {
			continue
		}
		value, err := readXattr(func(buf []byte) (int, error) { return unix.Lgetxattr(path, name, buf) })
		if err != nil {
			return fmt.Errorf("read attribute %s of %s: %w", name, path, err)
		}
		f(name, string(value))
	}
	return nil
}

func readXattr(read func([]byte) (int, error)) ([]byte, error) {
	buf := make([]byte, 1024)
	for {
		n, err := read(buf)
		if errors.Is(err, unix.ERANGE) {
			buf = make([]byte, 2*len(buf))
			continue
		}
		if err != nil {
			return nil, err
		}
		return buf[:n], nil
	}
}
