// Package archive copies files in and out of a running container as tar streams. It resolves every
// path inside the container's root with openat2(2) and RESOLVE_IN_ROOT, so symlinks cannot escape
// even if the container changes them concurrently (CVE-2018-15664). It never executes anything from
// the container (CVE-2019-14271).
//
// May import only package holdfast, container/kernel, sys/openat and libraries.
package archive

import (
	"errors"
	"fmt"
	"os"
	"path"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container/kernel"
	"github.com/holdfast/holdfast/internal/sys/openat"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Root is the root file system of a running container as its processes see it.
type Root struct {
	dir *os.File
	ids uint32 // host id of the container's id 0
}

// Open opens the root of a container. pid is the host PID of its main process, and ids is the host
// ID that its ID 0 maps to.
func Open(pid int, ids uint32) (*Root, error) {
	dir, err := os.Open(fmt.Sprintf("/proc/%d/root", pid))
	if err != nil {
		return nil, fmt.Errorf("open root of container: %w", err)
	}
	return &Root{dir: dir, ids: ids}, nil
}

// Close closes the root directory.
func (r *Root) Close() error { return r.dir.Close() }

const resolve = unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_MAGICLINKS

// openAt opens name inside the root.
func (r *Root) openAt(name string, flags int) (int, error) {
	fd, err := openat.Open(int(r.dir.Fd()), relative(name), flags, resolve)
	if err != nil {
		return -1, notFound(name, err)
	}
	return fd, nil
}

func relative(name string) string {
	name = strings.TrimPrefix(path.Clean("/"+name), "/")
	if name == "" {
		return "."
	}
	return name
}

func notFound(name string, err error) error {
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTDIR) {
		return holdfast.Errorf(holdfast.ErrNotFound, "%s: %w", name, err)
	}
	return fmt.Errorf("%s: %w", name, err)
}

// asContainer runs work on a disposable thread that has the file system IDs of the container's root
// and this process's capabilities. An unmapped ID cannot create files in an ID-mapped mount.
func (r *Root) asContainer(work func() error) error {
	if r.ids == 0 {
		return work()
	}
	return kernel.OnThread(func() error {
		if err := becomeOwner(int(r.ids)); err != nil {
			return err
		}
		return work()
	})
}

// becomeOwner sets the calling thread's file system IDs and restores the capabilities that this
// drops.
func becomeOwner(id int) error {
	hdr := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var caps [2]unix.CapUserData
	if err := unix.Capget(&hdr, &caps[0]); err != nil {
		return fmt.Errorf("get capabilities: %w", err)
	}
	// Both calls return the previous ID and never an error. A failure shows when the first file is
	// created.
	unix.SetfsgidRetGid(id) //nolint:errcheck // see above
	unix.SetfsuidRetUid(id) //nolint:errcheck // see above
	if err := unix.Capset(&hdr, &caps[0]); err != nil {
		return fmt.Errorf("set capabilities: %w", err)
	}
	return nil
}
