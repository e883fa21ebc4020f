package network

import (
	"cmp"
	"crypto/sha256"
	"net"
	"net/netip"

	"github.com/holdfast/holdfast"
)

// Path is how packets of replicas go from node to node.
type Path string

// Paths, the plainest first.
const (
	Routes    Path = "routes"    // as they are, over a segment that both nodes are on
	VXLAN     Path = "vxlan"     // in UDP, through routers
	WireGuard Path = "wireguard" // in UDP, encrypted
)

// Modes are what a node may be told: one path for all, or "auto" for the plainest that works with each other node.
var Modes = []string{"auto", string(Routes), string(VXLAN), string(WireGuard)}

// Between returns the path between nodes of links a and b. It is the same from both ends. The more careful wish of the
// two holds: WireGuard before VXLAN before Routes.
func Between(a, b holdfast.Link) Path {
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

// Bytes that a path takes of each packet.
const (
	vxlanOverhead     = 50
	wireguardOverhead = 80 // as over IPv6
)

func (p Path) overhead() int {
	return map[Path]int{VXLAN: vxlanOverhead, WireGuard: wireguardOverhead}[p]
}

// pathMTU returns the size of the largest packet that goes from a to b by p.
func pathMTU(a, b holdfast.Link, p Path) int {
	const usual = 1500
	return min(cmp.Or(a.MTU, usual), cmp.Or(b.MTU, usual)) - p.overhead()
}

// nodeMAC returns the address of a node's end of the VXLAN, which follows from its ID: nobody asks for it.
func nodeMAC(id string) net.HardwareAddr {
	sum := sha256.Sum256([]byte("vxlan " + id))
	mac := net.HardwareAddr(sum[:6])
	mac[0] = mac[0]&0xfc | 0x02
	return mac
}

// LinkOf returns what this machine knows of the link that address is on: its segment, MAC and MTU. The zero Link when no
// interface has the address.
func LinkOf(address netip.Addr) holdfast.Link {
	interfaces, err := net.Interfaces()
	if err != nil {
		return holdfast.Link{}
	}
	for _, i := range interfaces {
		addrs, err := i.Addrs()
		if err != nil {
			continue
		}
		for _, a := range addrs {
			if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr() == address {
				return holdfast.Link{Segment: p.Masked(), MAC: i.HardwareAddr.String(), MTU: i.MTU}
			}
		}
	}
	return holdfast.Link{}
}
