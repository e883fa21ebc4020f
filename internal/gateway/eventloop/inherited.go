package eventloop

import (
	"fmt"
	"net"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/handover"
)

// inherited returns listening sockets of a former gateway, if there are any, and where they listen.
func inherited(files []int) (fds []int32, at net.Addr, err error) {
	if len(files) == 0 {
		return nil, nil, nil
	}
	sa, err := unix.Getsockname(files[0])
	if err != nil {
		handover.CloseAll(files)
		return nil, nil, fmt.Errorf("inherit listener: %w", err)
	}
	switch sa := sa.(type) { // the address of UDP is asked for by nobody
	case *unix.SockaddrInet4:
		at = net.TCPAddrFromAddrPort(netip.AddrPortFrom(netip.AddrFrom4(sa.Addr), uint16(sa.Port)))
	case *unix.SockaddrInet6:
		at = net.TCPAddrFromAddrPort(netip.AddrPortFrom(netip.AddrFrom16(sa.Addr), uint16(sa.Port)))
	default:
		handover.CloseAll(files)
		return nil, nil, fmt.Errorf("inherit listener: no internet address: %T", sa)
	}
	for _, fd := range files {
		fds = append(fds, int32(fd))
	}
	return fds, at, nil
}
