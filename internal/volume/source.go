package volume

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// BindSource checks the host path of a bind mount to target. If create is set, it creates a missing
// path as a directory. It returns ErrNotFound for a missing path if create is unset, or if the name
// suggests a file or socket, which a directory would then block.
func BindSource(source, target string, create bool) error {
	if !filepath.IsAbs(source) {
		return holdfast.Errorf(holdfast.ErrInvalid, "bind source %q is not absolute", source)
	}
	_, err := os.Stat(source)
	switch {
	case err == nil:
		return nil
	case !errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("find bind source: %w", err)
	case !create:
		return holdfast.Errorf(holdfast.ErrNotFound, "bind source %s does not exist on this node (create_host_path is off)", source)
	case filepath.Base(source) == "docker.sock":
		return holdfast.Errorf(holdfast.ErrNotFound, "socket %s does not exist: Holdfast runs the containers on this node and has no Docker API", source)
	case isSocket(source):
		return holdfast.Errorf(holdfast.ErrNotFound, "socket %s does not exist: the program that creates it is not running on this node", source)
	case isFile(source) && filepath.Ext(source) == filepath.Ext(target):
		return holdfast.Errorf(holdfast.ErrNotFound, "file %s does not exist on this node: create it first, or create a directory with that name if you meant a directory", source)
	}
	if err := os.MkdirAll(source, 0o755); err != nil {
		return fmt.Errorf("create bind source: %w", err)
	}
	return nil
}

// sockets are filepath.Match patterns for common desktop and D-Bus sockets.
var sockets = []string{
	"/run/dbus/system_bus_socket", "/run/user/*/bus", "/run/user/*/pulse/native", "/run/user/*/pipewire-?", "/run/user/*/wayland-?",
	"/tmp/.X11-unix/X*",
}

func isSocket(path string) bool {
	path = strings.TrimPrefix(path, "/var") // /var/run is /run
	return filepath.Ext(path) == ".sock" || slices.ContainsFunc(sockets, func(pattern string) bool {
		ok, _ := filepath.Match(pattern, path)
		return ok
	})
}

// isFile reports whether path has a typical file extension, unlike conf.d, app.data or .config.
func isFile(path string) bool {
	return slices.Contains([]string{
		".cfg", ".cnf", ".conf", ".crt", ".db", ".env", ".htpasswd", ".ini", ".json", ".key", ".log", ".pem", ".php", ".properties", ".py", ".sh",
		".sql", ".sqlite", ".sqlite3", ".toml", ".txt", ".xml", ".yaml", ".yml",
	}, filepath.Ext(path))
}

// MapsIDs reports whether path supports an ID-mapped mount for the user namespace at userNS. If all
// is set, its submounts must too. NFS, CIFS, exFAT, most FUSE file systems and others do not.
// Devices need no mapping and report true.
func MapsIDs(path string, all bool, userNS string) (bool, error) {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return false, &fs.PathError{Op: "stat", Path: path, Err: err}
	}
	if kind := st.Mode & unix.S_IFMT; kind == unix.S_IFCHR || kind == unix.S_IFBLK {
		return true, nil
	}
	ns, err := os.Open(userNS)
	if err != nil {
		return false, err
	}
	defer ns.Close()
	below := uint(0)
	if all {
		below = unix.AT_RECURSIVE
	}
	tree, err := unix.OpenTree(unix.AT_FDCWD, path, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|below)
	if err != nil {
		return false, &fs.PathError{Op: "open tree", Path: path, Err: err}
	}
	defer func() { _ = unix.Close(tree) }()
	attr := unix.MountAttr{Attr_set: unix.MOUNT_ATTR_IDMAP, Userns_fd: uint64(ns.Fd())}
	return unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH|below, &attr) == nil, nil
}

// subpathsDir holds the mounts of Subpath.
const subpathsDir = ".subpaths"

// Subpath mounts the file or directory sub of a volume for replica, until Release, and returns the
// mount point. Symlinks in sub resolve only inside the volume, and later changes by other replicas
// cannot redirect the mount. It returns ErrNotFound if sub does not exist.
func (s *Store) Subpath(ctx context.Context, name, replica, sub string) (path string, err error) {
	if err := errors.Join(checkName("volume", name), checkName("replica", replica)); err != nil {
		return "", err
	}
	if err := ctx.Err(); err != nil {
		return "", context.Cause(ctx)
	}
	defer s.lock(name)()
	root, err := os.Open(s.data(name))
	if err != nil {
		return "", fmt.Errorf("open volume %s: %w", name, err)
	}
	defer root.Close()
	src, err := openInRoot(root, sub, unix.O_PATH)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) {
		return "", holdfast.Errorf(holdfast.ErrNotFound, "volume %s has no %s", name, sub)
	}
	if err != nil {
		return "", fmt.Errorf("open %s in volume %s: %w", sub, name, err)
	}
	defer src.Close()
	path, err = s.mountSubpath(src, filepath.Join(s.dir, subpathsDir, replica), name+"\x00"+sub)
	if err != nil {
		return "", fmt.Errorf("mount %s of volume %s: %w", sub, name, err)
	}
	return path, nil
}

func (s *Store) mountSubpath(src *os.File, dir, id string) (string, error) {
	sum := sha256.Sum256([]byte(id))
	path := filepath.Join(dir, hex.EncodeToString(sum[:8]))
	if err := os.MkdirAll(dir, 0o711); err != nil {
		return "", err
	}
	if err := unmount(path); err != nil { // left by an earlier attempt
		return "", err
	}
	st, err := src.Stat()
	if err != nil {
		return "", err
	}
	if st.IsDir() {
		err = os.MkdirAll(path, 0o700)
	} else {
		err = os.WriteFile(path, nil, 0o600)
	}
	if err != nil {
		return "", err
	}
	return path, unix.Mount(fmt.Sprintf("/proc/self/fd/%d", src.Fd()), path, "", unix.MS_BIND|unix.MS_REC, "")
}

// dropSubpaths unmounts what Subpath mounted for replica.
func (s *Store) dropSubpaths(replica string) error {
	dir := filepath.Join(s.dir, subpathsDir, replica)
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		if err := unix.Unmount(path, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW); err != nil && !errors.Is(err, unix.EINVAL) {
			return fmt.Errorf("unmount %s: %w", path, err)
		}
		if err := os.Remove(path); err != nil { // not recursive: the data must stay
			return err
		}
	}
	return os.Remove(dir)
}
