// Package epoll wraps the system calls that event loops need: readiness polling, non-blocking
// sockets, and listening sockets shared by the loops of one process. It contains no policy and
// keeps no state.
//
// May import only the standard library and golang.org/x/sys.
package epoll

import (
	"fmt"
	"net"
	"net/netip"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Calls on the request path use RawSyscall to bypass the Go scheduler. That is safe because all
// sockets are non-blocking.

// Recv reads available data from fd into p, which must not be empty. It returns 0 with no error at
// EOF.
func Recv(fd int32, p []byte) (int, syscall.Errno) {
	n, _, errno := syscall.RawSyscall6(syscall.SYS_RECVFROM, uintptr(fd), uintptr(unsafe.Pointer(&p[0])), uintptr(len(p)), 0, 0, 0)
	return int(n), errno
}

// Peek is like Recv but does not consume the data.
func Peek(fd int32, p []byte) (int, syscall.Errno) {
	n, _, errno := syscall.RawSyscall6(
		syscall.SYS_RECVFROM, uintptr(fd), uintptr(unsafe.Pointer(&p[0])), uintptr(len(p)), unix.MSG_PEEK, 0, 0)
	return int(n), errno
}

// Send writes as much of p as the socket accepts. p must not be empty.
func Send(fd int32, p []byte) (int, syscall.Errno) {
	n, _, errno := syscall.RawSyscall6(
		syscall.SYS_SENDTO, uintptr(fd), uintptr(unsafe.Pointer(&p[0])), uintptr(len(p)), unix.MSG_NOSIGNAL, 0, 0)
	return int(n), errno
}

// Splice moves up to n bytes between a socket and a pipe, without copying them.
func Splice(from, to int32, n int) (int, syscall.Errno) {
	moved, _, errno := syscall.RawSyscall6(
		syscall.SYS_SPLICE, uintptr(from), 0, uintptr(to), 0, uintptr(n), unix.SPLICE_F_MOVE|unix.SPLICE_F_NONBLOCK)
	return int(moved), errno
}

// Vector holds the structures for a vectored send. A loop reuses one to avoid allocation.
type Vector struct {
	msg unix.Msghdr
	iov [3]unix.Iovec
}

// Send sends the parts, at most three and none of them empty, in one call.
func (v *Vector) Send(fd int32, parts ...[]byte) (int, syscall.Errno) {
	for i, p := range parts {
		v.iov[i].Base = &p[0]
		v.iov[i].SetLen(len(p))
	}
	v.msg.Iov = &v.iov[0]
	v.msg.SetIovlen(len(parts))
	n, _, errno := syscall.RawSyscall(unix.SYS_SENDMSG, uintptr(fd), uintptr(unsafe.Pointer(&v.msg)), unix.MSG_NOSIGNAL)
	v.iov = [3]unix.Iovec{}
	return int(n), errno
}

// Accept accepts a pending connection on fd and stores the peer's address in from.
func Accept(fd int32, from *unix.RawSockaddrAny) (int32, syscall.Errno) {
	size := uint32(unsafe.Sizeof(*from))
	n, _, errno := syscall.RawSyscall6(
		syscall.SYS_ACCEPT4, uintptr(fd), uintptr(unsafe.Pointer(from)), uintptr(unsafe.Pointer(&size)),
		unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0, 0)
	return int32(n), errno
}

// AddrOf converts sa. It returns the zero value if sa is not an IP address.
func AddrOf(sa *unix.RawSockaddrAny) netip.AddrPort {
	switch sa.Addr.Family {
	case unix.AF_INET:
		in := (*unix.RawSockaddrInet4)(unsafe.Pointer(sa))
		return netip.AddrPortFrom(netip.AddrFrom4(in.Addr), in.Port<<8|in.Port>>8)
	case unix.AF_INET6:
		in := (*unix.RawSockaddrInet6)(unsafe.Pointer(sa))
		return netip.AddrPortFrom(netip.AddrFrom16(in.Addr).Unmap(), in.Port<<8|in.Port>>8)
	}
	return netip.AddrPort{}
}

// Connect starts a non-blocking connection to addr on behalf of from.
// Once the socket is writable, Connected returns the result.
func Connect(addr netip.AddrPort, from Origin) (int32, error) {
	family, sa := sockaddr(addr)
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, fmt.Errorf("open socket: %w", err)
	}
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1)
	from.apply(fd)
	if err := unix.Connect(fd, sa); err != nil && err != unix.EINPROGRESS {
		unix.Close(fd)
		return -1, fmt.Errorf("connect to %s: %w", addr, err)
	}
	return int32(fd), nil
}

func sockaddr(addr netip.AddrPort) (int, unix.Sockaddr) {
	if addr.Addr().Unmap().Is4() {
		return unix.AF_INET, &unix.SockaddrInet4{Addr: addr.Addr().Unmap().As4(), Port: int(addr.Port())}
	}
	return unix.AF_INET6, &unix.SockaddrInet6{Addr: addr.Addr().As16(), Port: int(addr.Port())}
}

// Connected returns the error of a connection started by Connect, or nil.
func Connected(fd int32) error {
	errno, err := unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_ERROR)
	switch {
	case err != nil:
		return err
	case errno != 0:
		return syscall.Errno(errno)
	}
	return nil
}

// ListenShared opens n SO_REUSEPORT sockets on addr; network is as for net.Listen. It fails if the
// address is already in use, so the port is shared only within this process.
func ListenShared(network, addr string, n int) (fds []int32, at *net.TCPAddr, err error) {
	probe, err := net.Listen(network, addr)
	if err != nil {
		return nil, nil, err
	}
	at = probe.Addr().(*net.TCPAddr)
	if err := probe.Close(); err != nil {
		return nil, nil, err
	}
	for range n {
		fd, err := listenOne(at, network == "tcp6")
		if err != nil {
			for _, fd := range fds {
				unix.Close(int(fd))
			}
			return nil, nil, fmt.Errorf("listen on %s: %w", at, err)
		}
		fds = append(fds, fd)
	}
	return fds, at, nil
}

func listenOne(at *net.TCPAddr, onlySix bool) (int32, error) {
	addr := at.AddrPort()
	family, sa := sockaddr(addr)
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	options := []option{
		{unix.SOL_SOCKET, unix.SO_REUSEADDR, 1},
		{unix.SOL_SOCKET, unix.SO_REUSEPORT, 1},
		{unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1}, // accepted sockets inherit this option and the next
		{unix.IPPROTO_TCP, unix.TCP_NODELAY, 1},
	}
	if family == unix.AF_INET6 {
		only := 1
		if addr.Addr().IsUnspecified() && !onlySix {
			only = 0
		}
		options = append(options, option{unix.IPPROTO_IPV6, unix.IPV6_V6ONLY, only})
	}
	if err := set(fd, options); err != nil {
		unix.Close(fd)
		return -1, err
	}
	if err := unix.Bind(fd, sa); err != nil {
		unix.Close(fd)
		return -1, err
	}
	if err := unix.Listen(fd, 4096); err != nil {
		unix.Close(fd)
		return -1, err
	}
	return int32(fd), nil
}

// option is a socket option.
type option struct{ level, name, value int }

func set(fd int, options []option) error {
	for _, o := range options {
		if err := unix.SetsockoptInt(fd, o.level, o.name, o.value); err != nil {
			return err
		}
	}
	return nil
}

// Add watches fd for events. Events carry the generation gen, so that a loop can recognize stale
// events of a closed socket.
func Add(ep int, fd int32, gen uint32, events uint32) error {
	ev := unix.EpollEvent{Events: events, Fd: fd, Pad: int32(gen)}
	return unix.EpollCtl(ep, unix.EPOLL_CTL_ADD, int(fd), &ev)
}

// Mod changes what fd is watched for.
func Mod(ep int, fd int32, gen uint32, events uint32) error {
	ev := unix.EpollEvent{Events: events, Fd: fd, Pad: int32(gen)}
	return unix.EpollCtl(ep, unix.EPOLL_CTL_MOD, int(fd), &ev)
}

// Poll returns the number of ready events without blocking.
func Poll(ep int, events []unix.EpollEvent) int {
	n, _, errno := syscall.RawSyscall6(
		syscall.SYS_EPOLL_PWAIT, uintptr(ep), uintptr(unsafe.Pointer(&events[0])), uintptr(len(events)), 0, 0, 0)
	if errno != 0 {
		return 0
	}
	return int(n)
}

// HasMore reports whether fd has unread data or an unread EOF.
func HasMore(fd int32) bool {
	const closeWait = 8 // include/net/tcp_states.h
	if n, err := unix.IoctlGetInt(int(fd), unix.TIOCINQ); err == nil && n > 0 {
		return true
	}
	info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
	return err == nil && info.State == closeWait
}
