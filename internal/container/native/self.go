//go:build linux

package native

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container/kernel"
)

// selfImage is this binary in a form that cannot be overwritten through /proc/<pid>/exe
// (CVE-2019-5736). It is a file in an overlay without an upper layer, which cannot be remounted
// writable. The fallback is a sealed memfd.
type selfImage struct {
	fd   int
	file string // below fd; "" when fd is the file itself
}

// newSelfImage needs an empty directory.
func newSelfImage(empty string) (*selfImage, error) {
	if s, err := overlaySelf(empty); err == nil {
		return s, nil
	}
	return memfdSelf()
}

func (s *selfImage) path() string { return filepath.Join(fdPath(s.fd), s.file) }

func (s *selfImage) close() { unix.Close(s.fd) }

// overlaySelf mounts the binary's directory as a read-only overlay. Such an overlay needs two
// layers, so the directory empty is the second. Before Linux 6.15, layers must be attached mounts.
func overlaySelf(empty string) (*selfImage, error) {
	exe, err := os.Readlink("/proc/self/exe")
	if err != nil {
		return nil, err
	}
	var layers []string // by descriptor: a path may have a colon or a comma
	for _, path := range []string{filepath.Dir(exe), empty} {
		dir, err := unix.Open(path, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
		if err != nil {
			return nil, fmt.Errorf("open %s: %w", path, err)
		}
		defer unix.Close(dir)
		layers = append(layers, fdPath(dir))
	}
	fd, err := kernel.NewFS("overlay", unix.MOUNT_ATTR_RDONLY|unix.MOUNT_ATTR_NODEV|unix.MOUNT_ATTR_NOSUID, "lowerdir", strings.Join(layers, ":"))
	if err != nil {
		return nil, err
	}
	s := &selfImage{fd: fd, file: filepath.Base(exe)}
	if s.replaced() {
		unix.Close(fd)
		return nil, fmt.Errorf("binary was replaced since it started")
	}
	return s, nil
}

// replaced reports whether the binary on disk differs from the running one. Children must run the
// same build as the runtime.
func (s *selfImage) replaced() bool {
	if s.file == "" {
		return false
	}
	var here, there unix.Stat_t
	err := unix.Stat("/proc/self/exe", &here)
	if err == nil {
		err = unix.Fstatat(s.fd, s.file, &there, 0)
	}
	return err != nil || here.Size != there.Size || here.Mtim != there.Mtim
}

func memfdSelf() (*selfImage, error) {
	src, err := os.Open("/proc/self/exe")
	if err != nil {
		return nil, fmt.Errorf("open own binary: %w", err)
	}
	defer src.Close()
	fd, err := unix.MemfdCreate("holdfast", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		return nil, fmt.Errorf("create memfd: %w", err)
	}
	dst := os.NewFile(uintptr(fd), "holdfast")
	defer dst.Close()
	if _, err := io.Copy(dst, src); err != nil {
		return nil, fmt.Errorf("copy own binary: %w", err)
	}
	const seals = unix.F_SEAL_SEAL | unix.F_SEAL_SHRINK | unix.F_SEAL_GROW | unix.F_SEAL_WRITE
	if _, err := unix.FcntlInt(dst.Fd(), unix.F_ADD_SEALS, seals); err != nil {
		return nil, fmt.Errorf("seal own binary: %w", err)
	}
	own, err := unix.FcntlInt(dst.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	return &selfImage{fd: own}, nil
}
