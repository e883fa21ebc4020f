//go:build linux

// Package pidfd finds, watches and ends processes that need not be children of this one (pidfd_open(2)). It may import only
// the standard library and golang.org/x/sys.
package pidfd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Process is a process that was there when it was opened. Its ID may be another's by now; the Process never is.
type Process struct{ file *os.File }

// Open returns the process with the ID. It is os.ErrProcessDone when there is none.
func Open(pid int) (*Process, error) {
	fd, err := unix.PidfdOpen(pid, unix.PIDFD_NONBLOCK)
	if errors.Is(err, unix.ESRCH) {
		return nil, os.ErrProcessDone
	}
	if err != nil {
		return nil, fmt.Errorf("open process %d: %w", pid, err)
	}
	return &Process{os.NewFile(uintptr(fd), "pidfd")}, nil
}

// Of makes the pidfd fd a Process, which closes it.
func Of(fd int) (*Process, error) {
	err := unix.SetNonblock(fd, true)
	return &Process{os.NewFile(uintptr(fd), "pidfd")}, err
}

// Close lets go of the process, which goes on.
func (p *Process) Close() error { return p.file.Close() }

// Signal sends sig. It is os.ErrProcessDone when the process has ended and was waited for, os.ErrClosed when p is closed.
func (p *Process) Signal(sig syscall.Signal) error {
	err := p.Use(func(fd int) error { return unix.PidfdSendSignal(fd, sig, nil, 0) })
	if errors.Is(err, unix.ESRCH) {
		return os.ErrProcessDone
	}
	return err
}

// Use calls f with the process's pidfd, which stays open until f returns; it is os.ErrClosed when p is closed.
func (p *Process) Use(f func(fd int) error) error {
	conn, err := p.file.SyscallConn()
	if err != nil {
		return err
	}
	var used error
	if conn.Control(func(fd uintptr) { used = f(int(fd)) }) != nil {
		return os.ErrClosed
	}
	return used
}

// Until calls over at once and whenever something has happened to the process, until it reports true. It fails when p is closed.
func (p *Process) Until(over func(fd int) bool) error {
	conn, err := p.file.SyscallConn()
	if err != nil {
		return err
	}
	return conn.Read(func(fd uintptr) bool { return over(int(fd)) })
}

// Wait returns when the process has ended, or ctx's cause. No two may wait at once.
func (p *Process) Wait(ctx context.Context) error {
	defer p.file.SetReadDeadline(time.Time{})                                          //nolint:errcheck // of a wait that was given up
	defer context.AfterFunc(ctx, func() { p.file.SetReadDeadline(time.Unix(1, 0)) })() //nolint:errcheck // as above
	err := p.Until(Ended)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// Ended reports whether the process of a pidfd has.
func Ended(fd int) bool {
	n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
	return err == nil && n > 0
}

// End asks a process to end, by SIGTERM, and waits until it has. One that is gone is no error.
func End(ctx context.Context, pid int) error { return end(ctx, pid, unix.SIGTERM) }

// Kill is End for a process that does not listen any more.
func Kill(ctx context.Context, pid int) error { return end(ctx, pid, unix.SIGKILL) }

func end(ctx context.Context, pid int, sig syscall.Signal) error {
	p, err := Open(pid)
	if err == nil {
		defer p.Close()
		err = p.Signal(sig)
	}
	if errors.Is(err, os.ErrProcessDone) {
		return nil
	}
	if err != nil {
		return err
	}
	return p.Wait(ctx)
}

// Listener asks the kernel who listens on a unix socket: the process's own word for its ID is that of its PID namespace, which
// need not be ours. It is 0 for one that is in a namespace out of sight.
func Listener(ctx context.Context, socket string) (pid int, err error) {
	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", socket)
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	peer, err := Peer(conn)
	if err != nil {
		return 0, err
	}
	return int(peer.Pid), nil
}

// Peer asks the kernel who is at the other end of a unix socket, or was when it was connected.
func Peer(conn net.Conn) (peer *unix.Ucred, err error) {
	err = ask(conn, func(fd int) (err error) {
		peer, err = unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
		return err
	})
	return peer, err
}

// PeerGroups returns the supplementary groups of Peer.
func PeerGroups(conn net.Conn) (groups []uint32, err error) {
	const size = 4                       // of a gid_t
	groups = make([]uint32, 64)          // more than most are in
	length := uint32(size * len(groups)) // socklen_t
	err = ask(conn, func(fd int) error {
		for {
			_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(fd), unix.SOL_SOCKET, unix.SO_PEERGROUPS,
				uintptr(unsafe.Pointer(unsafe.SliceData(groups))), uintptr(unsafe.Pointer(&length)), 0)
			switch errno {
			case 0:
				return nil
			case unix.ERANGE: // length is what it takes
				groups = make([]uint32, length/size)
			default:
				return errno
			}
		}
	})
	if err != nil {
		return nil, err
	}
	return groups[:length/size], nil
}

// ask calls f with the file descriptor of a unix socket.
func ask(conn net.Conn, f func(fd int) error) error {
	local, ok := conn.(*net.UnixConn)
	if !ok {
		return errors.New("not a connection to a socket")
	}
	raw, err := local.SyscallConn()
	if err != nil {
		return err
	}
	var asked error
	err = raw.Control(func(fd uintptr) { asked = f(int(fd)) })
	return cmp.Or(err, asked)
}
