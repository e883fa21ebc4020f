//go:build linux

package native

import (
	"errors"
	"fmt"
	"path"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container/kernel"
	"github.com/holdfast/holdfast/internal/sys/openat"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// rooted is a container's root directory. Paths under it are untrusted: an image may contain
// malicious symlinks, and another container may modify a shared volume concurrently. Paths are
// therefore resolved once and then used by descriptor.
type rooted struct {
	fd    int
	owner int // host UID and GID for new files
}

// open opens p with symbolic links resolved as the container would see them.
func (r rooted) open(p string, flags int) (int, error) {
	return openat.Open(r.fd, p, flags, unix.RESOLVE_IN_ROOT|unix.RESOLVE_NO_MAGICLINKS)
}

// openNoSymlinks opens p and fails if it contains a symbolic link.
func (r rooted) openNoSymlinks(p string, flags int) (int, error) {
	return openat.Open(r.fd, p, flags, unix.RESOLVE_IN_ROOT|unix.RESOLVE_NO_SYMLINKS)
}

// mkdirAll opens the directory p, creating it and its parents if necessary.
func (r rooted) mkdirAll(p string) (int, error) {
	return r.mkdir(p, 0)
}

func (r rooted) mkdir(p string, links int) (int, error) {
	const maxLinks = 40
	p = path.Clean("/" + p)
	fd, err := r.open(p, unix.O_PATH|unix.O_DIRECTORY)
	if err == nil || !errors.Is(err, unix.ENOENT) || links > maxLinks {
		return fd, err
	}
	dir, name := path.Split(p)
	parent, err := r.mkdir(dir, links)
	if err != nil {
		return -1, err
	}
	defer unix.Close(parent)
	err = r.create(func() error { return unix.Mkdirat(parent, name, 0o755) })
	if errors.Is(err, unix.EEXIST) { // a dangling symlink, or a concurrent mkdir
		to, lerr := readlinkAt(parent, name)
		if lerr != nil {
			return r.open(p, unix.O_PATH|unix.O_DIRECTORY)
		}
		if !path.IsAbs(to) {
			to = path.Join(dir, to)
		}
		return r.mkdir(to, links+1)
	}
	if err != nil {
		return -1, err
	}
	if err := unix.Fchownat(parent, name, r.owner, r.owner, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return -1, err
	}
	return unix.Openat(parent, name, unix.O_PATH|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
}

// create calls do, which creates a file. The node's root is unmapped in an ID-mapped volume and
// cannot own files there, so create retries as the container's root.
func (r rooted) create(do func() error) error {
	if err := do(); !errors.Is(err, unix.EOVERFLOW) {
		return err
	}
	return kernel.OnThread(func() error {
		const keepCapabilities = 1 << 2 // SECBIT_NO_SETUID_FIXUP
		err := errors.Join(unix.Unshare(unix.CLONE_FS), unix.Prctl(unix.PR_SET_SECUREBITS, keepCapabilities, 0, 0, 0),
			unix.Setfsgid(r.owner), unix.Setfsuid(r.owner))
		if err != nil {
			return err
		}
		unix.Umask(0)
		return do()
	})
}

// mkfile opens the file p with O_PATH, creating an empty one if necessary.
func (r rooted) mkfile(p string) (int, error) {
	fd, err := r.open(p, unix.O_PATH)
	if !errors.Is(err, unix.ENOENT) {
		return fd, err
	}
	dir, name := path.Split(path.Clean("/" + p))
	parent, err := r.mkdirAll(dir)
	if err != nil {
		return -1, err
	}
	defer unix.Close(parent)
	err = r.create(func() (err error) {
		fd, err = unix.Openat(parent, name, unix.O_CREAT|unix.O_EXCL|unix.O_NOFOLLOW|unix.O_CLOEXEC|unix.O_RDONLY, 0o644)
		return err
	})
	if errors.Is(err, unix.EEXIST) { // another replica created it first
		return r.open(p, unix.O_PATH)
	}
	if err != nil {
		return -1, err
	}
	defer unix.Close(fd)
	if err := unix.Fchown(fd, r.owner, r.owner); err != nil {
		return -1, err
	}
	return unix.Openat(parent, name, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
}

// mountPoint opens the mount point p, creating a directory or a file if necessary. It rejects paths
// inside procfs, except for the files that tools like lxcfs replace.
func (r rooted) mountPoint(p string, file bool) (int, error) {
	p = path.Clean("/" + p)
	if p == "/" {
		return -1, holdfast.Errorf(holdfast.ErrInvalid, "cannot mount at /: the image is mounted there")
	}
	var fd int
	var err error
	switch {
	case p == "/proc" || p == "/sys":
		if fd, err = r.openNoSymlinks(p, unix.O_PATH|unix.O_DIRECTORY); errors.Is(err, unix.ENOENT) {
			fd, err = r.mkdirAll(p)
		}
	case file:
		fd, err = r.mkfile(p)
	default:
		fd, err = r.mkdirAll(p)
	}
	if err != nil {
		return -1, fmt.Errorf("create mount point %s: %w", p, err)
	}
	if err := checkOutsideProc(fd, p); err != nil {
		unix.Close(fd)
		return -1, err
	}
	return fd, nil
}

func checkOutsideProc(fd int, p string) error {
	var st unix.Statfs_t
	if err := unix.Fstatfs(fd, &st); err != nil {
		return fmt.Errorf("stat mount point %s: %w", p, err)
	}
	if st.Type != unix.PROC_SUPER_MAGIC || replaceable[p] {
		return nil
	}
	return holdfast.Errorf(holdfast.ErrInvalid, "mount at %s: it is inside /proc", p)
}

// replaceable are the files of procfs that may be covered by a mount.
var replaceable = map[string]bool{
	"/proc/cpuinfo": true, "/proc/diskstats": true, "/proc/meminfo": true, "/proc/stat": true, "/proc/swaps": true,
	"/proc/uptime": true, "/proc/loadavg": true, "/proc/slabinfo": true, "/proc/net/dev": true,
	"/proc/sys/kernel/ns_last_pid": true, "/proc/sys/crypto/fips_enabled": true,
}

func readlinkAt(dir int, name string) (string, error) {
	buf := make([]byte, unix.PathMax)
	n, err := unix.Readlinkat(dir, name, buf)
	if err != nil {
		return "", err
	}
	return strings.TrimRight(string(buf[:n]), "\x00"), nil
}
