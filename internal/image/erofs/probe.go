package erofs

import (
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/image/rootfs"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Probe tests whether the kernel can mount an EROFS file in dir without a loop device (Linux 6.12
// and later). It returns ErrUnsupported if not. Nothing stays mounted.
func Probe(dir string) error {
	f, err := os.CreateTemp(dir, "probe-*.erofs")
	if err != nil {
		return fmt.Errorf("probe erofs: %w", err)
	}
	defer os.Remove(f.Name())
	defer f.Close()
	w, err := New(f)
	if err != nil {
		return err
	}
	if err := w.Finish(rootfs.New(w).Root()); err != nil {
		return err
	}
	fd, err := open(f.Name())
	if err != nil {
		return holdfast.Errorf(holdfast.ErrUnsupported, "mount an erofs file: %w", err)
	}
	return unix.Close(fd)
}

// open returns a detached mount of the image at path.
func open(path string) (int, error) {
	path, err := filepath.Abs(path)
	if err != nil {
		return 0, err
	}
	fs, err := unix.Fsopen("erofs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return 0, fmt.Errorf("fsopen: %w", err)
	}
	defer unix.Close(fs)
	if err := unix.FsconfigSetString(fs, "source", path); err != nil {
		return 0, fmt.Errorf("fsconfig source: %w", err)
	}
	if err := unix.FsconfigSetFlag(fs, "ro"); err != nil {
		return 0, fmt.Errorf("fsconfig ro: %w", err)
	}
	if err := unix.FsconfigCreate(fs); err != nil {
		return 0, fmt.Errorf("fsconfig create: %w", err)
	}
	fd, err := unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, unix.MOUNT_ATTR_RDONLY)
	if err != nil {
		return 0, fmt.Errorf("fsmount: %w", err)
	}
	return fd, nil
}
