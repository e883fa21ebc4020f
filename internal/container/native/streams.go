//go:build linux

package native

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/passwd"
	"github.com/holdfast/holdfast/internal/container/stdio"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// openStreams opens the streams of a container that is about to start.
func (s *starting) openStreams() (err error) {
	log, process := stdio.NewLog(s.spec.Log, s.r.cfg.Now), s.spec.OCI.Process
	if !process.Terminal {
		s.io, s.ends, err = stdio.OpenFIFOs(s.r.pipeDir(s.box.sandbox.ID), s.spec.Stdin, log)
		return err
	}
	pts := s.ptsMount()
	if pts < 0 {
		return holdfast.Errorf(holdfast.ErrInvalid, "a terminal needs a devpts mount at /dev/pts")
	}
	size := valueOf(process.ConsoleSize)
	ours, theirs, err := newTerminal(pts, uint16(size.Height), uint16(size.Width))
	if err != nil {
		return err
	}
	s.ends = theirs
	s.io, err = stdio.OpenTerminal(ours.Terminal, log)
	return err
}

// newTerminal opens a pseudoterminal on a devpts mount. ours has the non-blocking master, and theirs the process's three streams.
func newTerminal(pts int, rows, cols uint16) (ours, theirs stdio.Files, err error) {
	master, err := unix.Openat(pts, "ptmx", unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return ours, theirs, fmt.Errorf("open terminal: %w", err)
	}
	var slave *os.File
	err = unix.IoctlSetWinsize(master, unix.TIOCSWINSZ, &unix.Winsize{Row: rows, Col: cols})
	if err == nil {
		slave, err = openPeer(master)
	}
	if err != nil {
		unix.Close(master)
		return ours, theirs, fmt.Errorf("set up terminal: %w", err)
	}
	return stdio.Files{Terminal: os.NewFile(uintptr(master), "terminal")}, stdio.Files{Stdin: slave, Stdout: slave, Stderr: slave}, nil
}

// openPeer unlocks a terminal and opens its other end without a path (CVE-2025-52565).
func openPeer(master int) (*os.File, error) {
	if err := unix.IoctlSetPointerInt(master, unix.TIOCSPTLCK, 0); err != nil {
		return nil, err
	}
	const flags = unix.O_RDWR | unix.O_NOCTTY | unix.O_CLOEXEC
	fd, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(master), unix.TIOCGPTPEER, flags)
	if errno != 0 {
		return nil, errno
	}
	return os.NewFile(fd, "terminal"), nil
}

// descriptors returns a process's stdin, stdout and stderr, and puts them in blocking mode, which programs expect.
func descriptors(ends stdio.Files) []int {
	return []int{int(ends.Stdin.Fd()), int(ends.Stdout.Fd()), int(ends.Stderr.Fd())}
}

// Attach connects to a running container's streams. It implements container.Runtime; the Exec it returns is a
// *stdio.Exec.
func (r *Runtime) Attach(ctx context.Context, id string) (container.Exec, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	c, err := r.running(id)
	if err != nil {
		return nil, err
	}
	return c.io.Attach(stdio.MainProcess{
		Signal: func(sig syscall.Signal) error { return r.Signal(context.Background(), id, sig) },
		Wait: func() int {
			<-c.done
			return c.status().ExitCode
		},
		CloseStdin: func() error {
			var slot int
			err := c.save(r, false, func(rec *record) { slot, rec.Slots.Stdin = rec.Slots.Stdin, 0 })
			return errors.Join(err, r.fdStore.drop(slot))
		},
	})
}

// chownStreams makes the container's user the owner of its streams.
func (s *starting) chownStreams(root rooted) error {
	if !s.launch.terminal {
		return chownPipes(s.ends, root, s.launch.user)
	}
	return s.placeConsole(root)
}

// chownPipes makes u the owner of the pipes among ends. That lets u reopen them as /dev/stdout, and
// lets the container's root chown them.
func chownPipes(ends stdio.Files, root rooted, u passwd.User) error {
	for _, fd := range descriptors(ends) {
		var st unix.Stat_t
		err := unix.Fstat(fd, &st)
		if err == nil && st.Mode&unix.S_IFMT == unix.S_IFIFO { // not the node's /dev/null
			err = unix.Fchown(fd, root.owner+int(u.UID), root.owner)
		}
		if err != nil {
			return fmt.Errorf("set owner of standard streams: %w", err)
		}
	}
	return nil
}

// placeConsole mounts the terminal at /dev/console.
func (s *starting) placeConsole(root rooted) error {
	slave := int(s.ends.Stdin.Fd())
	if err := unix.Fchown(slave, root.owner+int(s.launch.user.UID), root.owner+ttyGroup); err != nil {
		return fmt.Errorf("set owner of terminal: %w", err)
	}
	target, err := root.mkfile("/dev/console")
	if err != nil {
		return fmt.Errorf("make /dev/console: %w", err)
	}
	defer unix.Close(target)
	if err := attachCopy(slave, target); err != nil {
		return fmt.Errorf("mount /dev/console: %w", err)
	}
	return nil
}

// ttyGroup is the conventional GID of the tty group, as on Debian.
const ttyGroup = 5
