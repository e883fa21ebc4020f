//go:build linux

package native

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// fdPath returns the /proc path of one of this process's descriptors.
func fdPath(fd int) string { return "/proc/self/fd/" + strconv.Itoa(fd) }

func ignoreEINTR[T any](call func() (T, error)) (T, error) {
	for {
		v, err := call()
		if !errors.Is(err, unix.EINTR) {
			return v, err
		}
	}
}

// newFS creates a detached mount of a new file system. options are name and value pairs; a flag has
// an empty value.
func newFS(kind string, attrs int, options ...string) (int, error) {
	fs, err := unix.Fsopen(kind, unix.FSOPEN_CLOEXEC)
	if err != nil {
		return -1, fmt.Errorf("open file system %s: %w", kind, err)
	}
	defer unix.Close(fs)
	for i := 0; i < len(options); i += 2 {
		name, value := options[i], options[i+1]
		if value == "" {
			err = unix.FsconfigSetFlag(fs, name)
		} else {
			err = unix.FsconfigSetString(fs, name, value)
		}
		if err != nil {
			return -1, fmt.Errorf("set %s option %s=%s: %w", kind, name, value, withKernelLog(fs, err))
		}
	}
	if err := unix.FsconfigCreate(fs); err != nil {
		return -1, fmt.Errorf("create file system %s: %w", kind, withKernelLog(fs, err))
	}
	fd, err := unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, attrs)
	if err != nil {
		return -1, fmt.Errorf("mount %s: %w", kind, withKernelLog(fs, err))
	}
	return fd, nil
}

// withKernelLog appends the kernel's messages for the file system context fs to err.
func withKernelLog(fs int, err error) error {
	var desc []string
	buf := make([]byte, 512)
	for len(desc) < 4 {
		n, e := unix.Read(fs, buf)
		if e != nil || n <= 0 {
			break
		}
		desc = append(desc, strings.TrimSpace(strings.TrimPrefix(string(buf[:n]), "e ")))
	}
	if len(desc) == 0 {
		return err
	}
	return fmt.Errorf("%w (%s)", err, strings.Join(desc, "; "))
}

// cloneTree returns a detached clone of the mount at path, relative to dir.
func cloneTree(dir int, path string, recursive bool) (int, error) {
	flags := uint(unix.OPEN_TREE_CLONE | unix.OPEN_TREE_CLOEXEC)
	if recursive {
		flags |= unix.AT_RECURSIVE
	}
	if path == "" {
		flags |= unix.AT_EMPTY_PATH
	}
	return unix.OpenTree(dir, path, flags)
}

// attach mounts the detached mount fd on the file that target is open on.
func attach(fd, target int) error {
	return unix.MoveMount(fd, "", target, "", unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_EMPTY_PATH)
}

// waitForExit waits until the process has exited, without reaping it.
func waitForExit(pidfd int) error {
	fds := []unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}
	_, err := ignoreEINTR(func() (int, error) { return unix.Poll(fds, -1) })
	return err
}

// writeFile writes to a file of a kernel file system in one call.
func writeFile(path, data string) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString(data)
	return errors.Join(err, f.Close())
}
