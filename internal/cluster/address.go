package cluster

import (
	"cmp"
	"net"
	"net/netip"
	"strconv"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// DefaultListen is the default address of the cluster port.
const DefaultListen = ":7443"

// SessionPortOffset is added to a node's cluster port to get the port at which its session store serves other nodes.
const SessionPortOffset = 3

// StoragePortOffset is added to a node's cluster port to get the port at which it receives the writes of replicated volumes.
const StoragePortOffset = 4

// Advertised returns the address at which other nodes reach this one: --advertise, the address of
// --listen, or the machine's source address towards --join.
func Advertised(listen, advertise, join string) (netip.AddrPort, error) {
	host, port, err := net.SplitHostPort(listen)
	if listen == "off" {
		host, port, err = "127.0.0.1", "7443", nil
	}
	if err != nil {
		return netip.AddrPort{}, holdfast.Errorf(holdfast.ErrInvalid, `--listen %s: want HOST:PORT, :PORT or "off"`, listen)
	}
	number, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return netip.AddrPort{}, holdfast.Errorf(holdfast.ErrInvalid, "--listen %s: %s is not a valid port", listen, port)
	}
	if advertise != "" {
		addr, err := netip.ParseAddr(advertise)
		if err != nil {
			return netip.AddrPort{}, holdfast.Errorf(holdfast.ErrInvalid, "--advertise %s: want an IP address of this machine that other nodes can reach", advertise)
		}
		return netip.AddrPortFrom(addr, uint16(number)), nil
	}
	addr, err := netip.ParseAddr(host)
	if err != nil || addr.IsUnspecified() {
		addr = sendingAddress(join)
	}
	return netip.AddrPortFrom(addr, uint16(number)), nil
}

// sendingAddress returns the source address of packets to peer or, without one, of the default
// route. With no such route it returns the first global unicast address, and without a network the
// loopback address.
func sendingAddress(peer string) netip.Addr {
	conn, err := net.Dial("udp", cmp.Or(peer, "192.0.2.1:9")) // connecting a UDP socket sends nothing
	if err == nil {
		defer conn.Close()
		if addr := conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap(); !addr.IsLoopback() {
			return addr
		}
	}
	addrs, _ := net.InterfaceAddrs() // an error counts as no addresses
	for _, a := range addrs {
		prefix, err := netip.ParsePrefix(a.String())
		if addr := prefix.Addr(); err == nil && addr.Is4() && addr.IsGlobalUnicast() && !prefix.IsSingleIP() {
			return addr
		}
	}
	return netip.AddrFrom4([4]byte{127, 0, 0, 1})
}
