package eventloop

import (
	"fmt"
	"net"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/handover"
)

// inherited returns the listening sockets inherited from the previous gateway, if any, and their
// address.
func inherited(files []int) (fds []int32, at net.Addr, err error) {
	if len(files) == 0 {
		return nil, nil, nil
	}
	sa, err := unix.Getsockname(files[0])
	if err != nil {
		handover.CloseAll(files)
		return nil, nil, fmt.Errorf("inherit listener: %w", err)
	}
	switch sa := sa.(type) { // a TCPAddr even for UDP, whose address is never used
	case *unix.SockaddrInet4:
		at = net.TCPAddrFromAddrPort(netip.AddrPortFrom(netip.AddrFrom4(sa.Addr), uint16(sa.Port)))
	case *unix.SockaddrInet6:
		at = net.TCPAddrFromAddrPort(netip.AddrPortFrom(netip.AddrFrom16(sa.Addr), uint16(sa.Port)))
	default:
		handover.CloseAll(files)
		return nil, nil, fmt.Errorf("inherit listener: not an IP address: %T", sa)
	}
	for _, fd := range files {
		fds = append(fds, int32(fd))
	}
	return fds, at, nil
}
