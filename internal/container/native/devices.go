//go:build linux

package native

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container/kernel"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

type device struct {
	name         string
	major, minor uint32
}

// defaultDevices are in every container's /dev.
var defaultDevices = []device{
	{"null", 1, 3}, {"zero", 1, 5}, {"full", 1, 7}, {"random", 1, 8}, {"urandom", 1, 9}, {"tty", 5, 0},
}

var defaultLinks = [][2]string{
	{"fd", "/proc/self/fd"},
	{"stdin", "/proc/self/fd/0"},
	{"stdout", "/proc/self/fd/1"},
	{"stderr", "/proc/self/fd/2"},
	{"ptmx", "pts/ptmx"},
}

// populateDev creates the device nodes and symlinks in /dev. It skips device nodes under bind
// mounts, because those files belong to the node.
func populateDev(root rooted, mounts []*detachedMount, extra []specs.LinuxDevice) error {
	bound := func(name string) bool {
		return slices.ContainsFunc(mounts, func(m *detachedMount) bool {
			return m.opt.bind && strings.HasPrefix(path.Clean(name)+"/", path.Clean(m.spec.Destination)+"/")
		})
	}
	if bound("/dev") {
		return nil
	}
	dev, err := root.mkdirAll("/dev")
	if err != nil {
		return fmt.Errorf("open /dev: %w", err)
	}
	defer unix.Close(dev)
	for _, d := range defaultDevices {
		if bound("/dev/" + d.name) {
			continue
		}
		err := makeNode(dev, d.name, unix.S_IFCHR|0o666, d.major, d.minor, root.owner, root.owner)
		if err != nil {
			return fmt.Errorf("create device /dev/%s: %w", d.name, err)
		}
	}
	for _, l := range defaultLinks {
		if err := unix.Symlinkat(l[1], dev, l[0]); err != nil && err != unix.EEXIST {
			return fmt.Errorf("create link /dev/%s: %w", l[0], err)
		}
	}
	for _, d := range extra {
		if bound(d.Path) {
			continue
		}
		if err := makeDevice(root, d); err != nil {
			return fmt.Errorf("create device %s: %w", d.Path, err)
		}
	}
	return nil
}

// makeNode creates a device node. It must run inside withMountNS, where the umask is 0.
func makeNode(dir int, name string, mode, major, minor uint32, uid, gid int) error {
	err := unix.Mknodat(dir, name, mode, int(unix.Mkdev(major, minor)))
	if err == unix.EEXIST { // the image may have anything there
		if err = unix.Unlinkat(dir, name, 0); err == nil {
			err = unix.Mknodat(dir, name, mode, int(unix.Mkdev(major, minor)))
		}
	}
	if err != nil {
		return err
	}
	if uid != 0 || gid != 0 {
		if err := unix.Fchownat(dir, name, uid, gid, unix.AT_SYMLINK_NOFOLLOW); err != nil {
			return err
		}
	}
	return nil
}

func makeDevice(root rooted, d specs.LinuxDevice) error {
	kind, ok := map[string]uint32{"c": unix.S_IFCHR, "u": unix.S_IFCHR, "b": unix.S_IFBLK, "p": unix.S_IFIFO}[d.Type]
	if !ok {
		return holdfast.Errorf(holdfast.ErrInvalid, "device type %q: want c, b, u or p", d.Type)
	}
	mode := uint32(0o666)
	if d.FileMode != nil {
		mode = uint32(d.FileMode.Perm())
	}
	dir, name := path.Split(path.Clean("/" + d.Path))
	parent, err := root.mkdirAll(dir)
	if err != nil {
		return err
	}
	defer unix.Close(parent)
	if err := checkOutsideProc(parent, d.Path); err != nil {
		return err
	}
	id := func(p *uint32) int {
		if p == nil {
			return root.owner
		}
		return root.owner + int(*p)
	}
	return makeNode(parent, name, kind|mode, uint32(d.Major), uint32(d.Minor), id(d.UID), id(d.GID))
}

// eachExisting calls do with a descriptor for each of paths that exists. what names the operation in errors.
func eachExisting(root rooted, what string, paths []string, do func(target int) error) error {
	for _, p := range paths {
		target, err := root.open(p, unix.O_PATH)
		if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTDIR) {
			continue
		}
		if err == nil {
			err = do(target)
			unix.Close(target)
		}
		if err != nil {
			return fmt.Errorf("%s %s: %w", what, p, err)
		}
	}
	return nil
}

// maskPaths hides paths by mounting /dev/null over files and an empty tmpfs over directories.
func maskPaths(root rooted, paths []string, null int) error {
	empty := -1
	defer func() {
		if empty >= 0 {
			unix.Close(empty)
		}
	}()
	used := false
	return eachExisting(root, "mask", paths, func(target int) error { return maskOne(target, null, &empty, &used) })
}

// maskOne mounts null or empty on target. If that mount is already attached, it uses a clone.
func maskOne(target, null int, empty *int, nullUsed *bool) error {
	var st unix.Stat_t
	if err := unix.Fstat(target, &st); err != nil {
		return err
	}
	if st.Mode&unix.S_IFMT != unix.S_IFDIR {
		if !*nullUsed {
			*nullUsed = true
			return attach(null, target)
		}
		return attachCopy(null, target)
	}
	if *empty >= 0 {
		return attachCopy(*empty, target)
	}
	fd, err := kernel.NewFS("tmpfs", unix.MOUNT_ATTR_RDONLY, "size", "0k", "nr_inodes", "2", "mode", "755")
	if err != nil {
		return err
	}
	*empty = fd
	return attach(fd, target)
}

func attachCopy(mount, target int) error {
	fd, err := cloneTree(mount, "", false)
	if err != nil {
		return fmt.Errorf("copy mount: %w", err)
	}
	defer unix.Close(fd)
	return attach(fd, target)
}

// nullMount returns a detached mount of the node's /dev/null, after verifying that it is the null
// device (CVE-2025-31133).
func nullMount() (int, error) {
	fd, err := cloneTree(unix.AT_FDCWD, "/dev/null", false)
	if err != nil {
		return -1, fmt.Errorf("copy /dev/null: %w", err)
	}
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil || st.Mode&unix.S_IFMT != unix.S_IFCHR || st.Rdev != unix.Mkdev(1, 3) {
		unix.Close(fd)
		return -1, fmt.Errorf("the node's /dev/null is not the null device")
	}
	return fd, nil
}

// protect makes target recursively read-only.
func protect(target int) error {
	fd, err := cloneTree(target, "", true)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	if err := setAttr(fd, unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY}, true); err != nil {
		return err
	}
	return attach(fd, target)
}
