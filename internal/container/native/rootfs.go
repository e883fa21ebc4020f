//go:build linux

package native

import (
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/kernel"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// rootfs is a container's overlay under construction.
type rootfs struct {
	image  *imageMount // nil when it consists of directories
	layers []int
	dir    string   // temporary mount points for ID-mapped layers; a private mount, discarded after a crash
	points []string // mount points in dir
}

// makeRootfs returns a detached overlay of the image, with its writable layer in dir. userNS is a
// descriptor for the container's user namespace, or -1.
func (r *Runtime) makeRootfs(spec container.Rootfs, dir string, userNS int) (_ int, image *imageMount, err error) {
	fs := &rootfs{dir: r.images.dir}
	defer func() {
		fs.close()
		if err != nil {
			r.dropImage(fs.image)
		}
	}()
	if err := r.openLayers(fs, spec, userNS); err != nil {
		return -1, nil, err
	}
	upper, work, err := openUpper(dir, fs.layers[0])
	if err != nil {
		return -1, nil, err
	}
	defer unix.Close(upper)
	defer unix.Close(work)
	var layers []string
	for _, fd := range fs.layers {
		layers = append(layers, fdPath(fd))
	}
	fd, err := kernel.NewOverlay(layers, fdPath(upper), fdPath(work))
	if err != nil {
		return -1, nil, err
	}
	return fd, fs.image, nil
}

func (r *Runtime) dropImage(m *imageMount) {
	if m == nil {
		return
	}
	if err := r.images.drop(m); err != nil {
		r.cfg.Log.Warn("release image mount", "err", err)
	}
}

func (r *Runtime) openLayers(fs *rootfs, spec container.Rootfs, userNS int) (err error) {
	if err := spec.Check(); err != nil {
		return err
	}
	if spec.EROFS != "" {
		if fs.image, err = r.images.use(spec.EROFS); err != nil {
			return err
		}
		fd, err := unix.FcntlInt(uintptr(fs.image.root), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("open image: %w", err)
		}
		fs.layers = append(fs.layers, fd)
	}
	for _, d := range spec.Dirs {
		fd, err := unix.Open(d, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
		if err != nil {
			return holdfast.Errorf(holdfast.ErrInvalid, "open layer %s: %w", d, err)
		}
		fs.layers = append(fs.layers, fd)
	}
	if userNS < 0 {
		return nil
	}
	for i, source := range fs.layers {
		fd, err := fs.mapLayer(source, userNS)
		if err != nil {
			return fmt.Errorf("map ids of layer: %w", err)
		}
		unix.Close(source)
		fs.layers[i] = fd
	}
	return nil
}

// mapLayer returns a clone of source's mount, ID-mapped to userNS.
func (fs *rootfs) mapLayer(source, userNS int) (int, error) {
	fd, err := cloneTree(source, "", false)
	if err != nil {
		return -1, fmt.Errorf("clone mount: %w", err)
	}
	attr := unix.MountAttr{Attr_set: unix.MOUNT_ATTR_IDMAP, Userns_fd: uint64(userNS)}
	if err := unix.MountSetattr(fd, "", unix.AT_EMPTY_PATH, &attr); err != nil {
		unix.Close(fd)
		return -1, fmt.Errorf("set id map: %w", err)
	}
	if detachedLayers() {
		return fd, nil
	}
	defer unix.Close(fd)
	point, err := os.MkdirTemp(fs.dir, "layer")
	if err != nil {
		return -1, err
	}
	fs.points = append(fs.points, point)
	if err := unix.MoveMount(fd, "", unix.AT_FDCWD, point, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		return -1, fmt.Errorf("attach layer: %w", err)
	}
	return unix.Open(point, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
}

// close releases the layers. A finished overlay holds its own references.
func (fs *rootfs) close() {
	closeAll(fs.layers)
	for _, p := range fs.points {
		_ = unix.Unmount(p, unix.MNT_DETACH)
		_ = unix.Rmdir(p) // not RemoveAll, which would descend into a layer that is still mounted
	}
}

func closeAll(fds []int) {
	for _, fd := range fds {
		unix.Close(fd)
	}
}

// openUpper opens the writable layer's directories and gives its root the mode of the image's root.
func openUpper(dir string, lower int) (upper, work int, err error) {
	var st unix.Stat_t
	if err := unix.Fstat(lower, &st); err != nil {
		return -1, -1, fmt.Errorf("stat image root: %w", err)
	}
	const flags = unix.O_DIRECTORY | unix.O_CLOEXEC
	if upper, err = unix.Open(filepath.Join(dir, "upper"), flags, 0); err != nil {
		return -1, -1, fmt.Errorf("open writable layer: %w", err)
	}
	if work, err = unix.Open(filepath.Join(dir, "work"), flags, 0); err == nil && st.Mode&0o7777 != 0o755 {
		err = unix.Fchmod(upper, st.Mode&0o7777)
	}
	if err != nil {
		unix.Close(upper)
		return -1, -1, fmt.Errorf("open writable layer: %w", err)
	}
	return upper, work, nil
}
