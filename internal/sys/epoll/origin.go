package epoll

import (
	"encoding/binary"
	"net/netip"

	"golang.org/x/sys/unix"
)

// Origin is the client on whose behalf a socket sends. The rules of package network on the replica's node make it the source address
// of the socket's packets. The source remains the node without CAP_NET_RAW, for the zero Origin, and for a client without an IPv4
// address.
type Origin struct {
	Client netip.Addr
	Remote bool // the replica is on another node
}

// apply passes the address in SO_PRIORITY, which costs nothing but does not leave the node, or else in an IP option: two NOPs, the
// experimental type 30 of RFC 4727, its length, and the address.
func (o Origin) apply(fd int) {
	client := o.Client.Unmap()
	if !client.Is4() || client.IsLoopback() {
		return
	}
	if a := client.As4(); o.Remote {
		_ = unix.SetsockoptString(fd, unix.IPPROTO_IP, unix.IP_OPTIONS, "\x01\x01\x1e\x06"+string(a[:]))
	} else {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PRIORITY, int(binary.NativeEndian.Uint32(a[:])))
	}
}

// Established removes the IP option from a TCP connection. Only its first packet needed it, and it prevents receive offload.
func (o Origin) Established(fd int32) {
	if o.Remote {
		_ = unix.SetsockoptString(int(fd), unix.IPPROTO_IP, unix.IP_OPTIONS, "")
	}
}
