package network

import (
	"cmp"
	"crypto/sha256"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Path is the transport for replica traffic between two nodes.
type Path string

// Paths, simplest first.
const (
	Routes    Path = "routes"    // unencapsulated, on a shared segment
	VXLAN     Path = "vxlan"     // encapsulated in UDP, across routers
	WireGuard Path = "wireguard" // encapsulated in UDP and encrypted
)

// Modes lists a node's valid settings: one path for all peers, or "auto" for the simplest that
// works with each.
var Modes = []string{"auto", string(Routes), string(VXLAN), string(WireGuard)}

// PathBetween returns the path between nodes with links a and b. It is symmetric. If their modes
// differ, WireGuard takes precedence over VXLAN, and VXLAN over Routes.
func PathBetween(a, b holdfast.Link) Path {
	wish := func(p Path) bool { return a.Mode == string(p) || b.Mode == string(p) }
	switch {
	case wish(WireGuard):
		return WireGuard
	case wish(VXLAN):
		return VXLAN
	case wish(Routes), a.Segment.IsValid() && a.Segment == b.Segment:
		return Routes
	}
	return VXLAN
}

// Per-packet overhead in bytes.
const (
	vxlanOverhead     = 50
	wireguardOverhead = 80 // the IPv6 worst case
)

func (p Path) overhead() int {
	return map[Path]int{VXLAN: vxlanOverhead, WireGuard: wireguardOverhead}[p]
}

// pathMTU returns the size of the largest packet that goes from a to b by p.
func pathMTU(a, b holdfast.Link, p Path) int {
	const usual = 1500
	return min(cmp.Or(a.MTU, usual), cmp.Or(b.MTU, usual)) - p.overhead()
}

// nodeMAC returns the MAC address of a node's VXLAN endpoint. It is derived from the node ID, so no
// ARP is needed.
func nodeMAC(id string) net.HardwareAddr {
	sum := sha256.Sum256([]byte("vxlan " + id))
	mac := net.HardwareAddr(sum[:6])
	mac[0] = mac[0]&0xfc | 0x02
	return mac
}

// LinkOf returns the segment, MAC and MTU of the local interface that has address, or the zero Link
// if there is none.
func LinkOf(address netip.Addr) holdfast.Link {
	link, segment := linkWith(address)
	if link == nil {
		return holdfast.Link{}
	}
	return holdfast.Link{Segment: segment, MAC: link.Attrs().HardwareAddr.String(), MTU: link.Attrs().MTU}
}

// linkWith returns the local interface that has address, and its subnet. The link is nil if there is none.
func linkWith(address netip.Addr) (netlink.Link, netip.Prefix) {
	// Package net would list all addresses once per interface, and each replica has an interface.
	addrs, _ := netlink.AddrList(nil, netlink.FAMILY_ALL) // an interrupted dump is still worth searching
	for _, a := range addrs {
		if addrOf(a.IP) != address {
			continue
		}
		if link, err := netlink.LinkByIndex(a.LinkIndex); err == nil {
			bits, _ := cmp.Or(a.Peer, a.IPNet).Mask.Size()
			return link, netip.PrefixFrom(address, bits).Masked()
		}
	}
	return nil, netip.Prefix{}
}
