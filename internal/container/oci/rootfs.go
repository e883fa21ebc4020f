//go:build linux

package oci

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/kernel"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// mountRootfs makes the container's overlay at its directory rootfs.
func (r *Runtime) mountRootfs(b *box) error {
	for _, name := range []string{"rootfs", "image", "upper", "work"} {
		if err := os.Mkdir(b.path(r, name), 0o755); err != nil {
			return fmt.Errorf("create root file system: %w", err)
		}
	}
	layers, err := r.layers(b)
	if err != nil {
		return err
	}
	info, err := os.Stat(layers[0])
	if err != nil {
		return holdfast.Errorf(holdfast.ErrInvalid, "stat image: %w", err)
	}
	// The overlay's root has the mode of the upper layer's.
	if err := os.Chmod(b.path(r, "upper"), info.Mode()); err != nil {
		return fmt.Errorf("create root file system: %w", err)
	}
	overlay, err := kernel.NewOverlay(layers, b.path(r, "upper"), b.path(r, "work"))
	if err != nil {
		return container.SpecError(err)
	}
	defer unix.Close(overlay)
	if err := unix.MoveMount(overlay, "", unix.AT_FDCWD, b.path(r, "rootfs"), unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		return fmt.Errorf("mount overlay: %w", err)
	}
	return nil
}

// layers returns the image's directories, uppermost first.
func (r *Runtime) layers(b *box) ([]string, error) {
	image := b.Spec.Rootfs
	if err := image.Check(); err != nil || image.EROFS == "" {
		return image.Dirs, err
	}
	point := b.path(r, "image")
	err := unix.Mount(image.EROFS, point, "erofs", unix.MS_RDONLY, "")
	if errors.Is(err, unix.ENOTBLK) {
		return nil, holdfast.Errorf(holdfast.ErrUnsupported, "mount image %s: this kernel mounts image files from devices only", image.EROFS)
	}
	if err != nil {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "mount image %s: %w", image.EROFS, err)
	}
	return []string{point}, nil
}

// unmountRootfs undoes a complete or partial mountRootfs.
func (r *Runtime) unmountRootfs(b *box) error {
	for _, name := range []string{"rootfs", "image"} {
		if err := ignore(unix.Unmount(b.path(r, name), unix.MNT_DETACH), unix.EINVAL, unix.ENOENT); err != nil {
			return fmt.Errorf("unmount %s: %w", name, err)
		}
	}
	return nil
}

// checkExecutable checks that the image's file at path, if it exists, is an ELF binary or a script.
// runc and crun would find a bad format only after reporting success.
func (r *Runtime) checkExecutable(b *box, path string) error {
	root, err := os.OpenRoot(b.path(r, "rootfs"))
	if err != nil {
		return fmt.Errorf("open root file system: %w", err)
	}
	defer root.Close()
	f, err := root.OpenFile(strings.TrimPrefix(path, "/"), os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil // the OCI runtime reports the error, or a mount provides the file
	}
	defer f.Close()
	head := make([]byte, 4)
	n, err := f.Read(head)
	if err != nil && !errors.Is(err, fs.ErrInvalid) {
		return nil
	}
	if text := string(head[:n]); text != "\x7fELF" && !strings.HasPrefix(text, "#!") {
		return holdfast.Errorf(holdfast.ErrInvalid, "run %s: exec format error", path)
	}
	return nil
}
