//go:build linux

// Package pidfd finds, watches and signals processes that need not be children of this one; see
// pidfd_open(2).
//
// May import only the standard library and golang.org/x/sys.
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

// Process is a handle to a process. Unlike a PID, it can never come to refer to another process.
type Process struct{ file *os.File }

// Open returns the process with the given PID, or os.ErrProcessDone if there is none.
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

// Of wraps the pidfd fd in a Process, which takes ownership of it.
func Of(fd int) (*Process, error) {
	err := unix.SetNonblock(fd, true)
	return &Process{os.NewFile(uintptr(fd), "pidfd")}, err
}

// Close closes the handle. The process keeps running.
func (p *Process) Close() error { return p.file.Close() }

// Signal sends sig. It returns os.ErrProcessDone if the process has been reaped, and os.ErrClosed
// if p is closed.
func (p *Process) Signal(sig syscall.Signal) error {
	err := p.Use(func(fd int) error { return unix.PidfdSendSignal(fd, sig, nil, 0) })
	if errors.Is(err, unix.ESRCH) {
		return os.ErrProcessDone
	}
	return err
}

// Use calls f with the pidfd, which stays open until f returns. It returns os.ErrClosed if p is
// closed.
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

// Until calls done immediately and then on each pidfd event, until done returns true. It fails if p
// is closed.
func (p *Process) Until(done func(fd int) bool) error {
	conn, err := p.file.SyscallConn()
	if err != nil {
		return err
	}
	return conn.Read(func(fd uintptr) bool { return done(int(fd)) })
}

// Wait blocks until the process exits, or returns ctx's cause. It must not be called concurrently.
func (p *Process) Wait(ctx context.Context) error {
	defer p.file.SetReadDeadline(time.Time{})                                          //nolint:errcheck // clear the deadline of a canceled wait
	defer context.AfterFunc(ctx, func() { p.file.SetReadDeadline(time.Unix(1, 0)) })() //nolint:errcheck // as above
	err := p.Until(Exited)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// Exited reports whether the pidfd's process has exited.
func Exited(fd int) bool {
	n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
	return err == nil && n > 0
}

// Terminate sends SIGTERM to a process and waits for it to exit. A missing process is not an error.
func Terminate(ctx context.Context, pid int) error { return end(ctx, pid, unix.SIGTERM) }

// Kill is like Terminate but sends SIGKILL.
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

// Listener returns the PID of the process listening on a Unix socket. It asks the kernel, because a
// self-reported PID would be relative to that process's own PID namespace. The PID is 0 if the
// process is not visible in the caller's namespace.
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

// Peer returns the credentials of a Unix socket's peer, as of connection time.
func Peer(conn net.Conn) (peer *unix.Ucred, err error) {
	err = withFD(conn, func(fd int) (err error) {
		peer, err = unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
		return err
	})
	return peer, err
}

// PeerGroups returns the supplementary groups of Peer.
func PeerGroups(conn net.Conn) (groups []uint32, err error) {
	const size = 4                       // of a gid_t
	groups = make([]uint32, 64)          // usually enough
	length := uint32(size * len(groups)) // socklen_t
	err = withFD(conn, func(fd int) error {
		for {
			_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(fd), unix.SOL_SOCKET, unix.SO_PEERGROUPS,
				uintptr(unsafe.Pointer(unsafe.SliceData(groups))), uintptr(unsafe.Pointer(&length)), 0)
			switch errno {
			case 0:
				return nil
			case unix.ERANGE: // length now holds the required size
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

// withFD calls f with the file descriptor of a Unix socket.
func withFD(conn net.Conn, f func(fd int) error) error {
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
