package network

import (
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// A NATed flow keeps its backend until its conntrack entry expires, which for UDP never happens
// while the client keeps sending. Entries that a new table invalidates are therefore deleted, so
// that the next packet is NATed again.

// flowRules describes the flows that a table allows. It shares no memory with the table.
type flowRules struct {
	subnets []netip.Prefix                      // of all networks
	known   map[netip.Addr]bool                 // replicas and service addresses
	vips    map[netip.Addr][]netip.Addr         // ready replicas by service address, sorted
	udp     map[netip.AddrPort][]netip.AddrPort // targets by published UDP port; an invalid address means any local one
	local   map[netip.Addr]bool                 // addresses of the node
}

func newFlowRules(t Table) flowRules {
	r := flowRules{known: map[netip.Addr]bool{}, vips: backendsOf(t), udp: udpPorts(t)}
	for _, n := range t.Networks {
		r.subnets = append(r.subnets, n.Subnet)
	}
	for _, p := range t.Endpoints {
		for _, a := range p.Addrs {
			r.known[a] = true
		}
	}
	for vip := range r.vips {
		r.known[vip] = true
	}
	return r
}

func udpPorts(t Table) map[netip.AddrPort][]netip.AddrPort {
	out := map[netip.AddrPort][]netip.AddrPort{}
	for _, h := range t.HostPorts {
		if h.Protocol != "udp" {
			continue
		}
		out[netip.AddrPortFrom(h.HostIP, h.Port)] = slices.Clone(h.To)
	}
	return out
}

// stale reports whether to delete the entry of f. Closed flows are never stale, because a new
// connection from the same port could replace the entry between the scan and the deletion.
func (r flowRules) stale(f flow) bool {
	if f.closed {
		return false
	}
	src, dst, server := f.client.Addr(), f.origDst.Addr(), f.server.Addr()
	if r.gone(src) || r.gone(dst) || r.gone(server) {
		return true
	}
	if f.protocol != unix.IPPROTO_UDP {
		return false
	}
	if _, ok := r.vips[dst]; ok {
		return !r.serves(dst, server)
	}
	if !r.local[dst] {
		return false
	}
	targets, ok := r.udp[f.origDst]
	if !ok {
		targets, ok = r.udp[netip.AddrPortFrom(netip.Addr{}, f.origDst.Port())]
	}
	return ok && !slices.Contains(targets, f.server)
}

// serves reports whether a is a ready replica behind vip.
func (r flowRules) serves(vip, a netip.Addr) bool {
	_, found := slices.BinarySearchFunc(r.vips[vip], a, netip.Addr.Compare)
	return found
}

// gone reports whether a is an unassigned address in one of our networks.
func (r flowRules) gone(a netip.Addr) bool {
	return !r.known[a] && slices.ContainsFunc(r.subnets, func(p netip.Prefix) bool { return p.Contains(a) })
}

func addrOf(ip net.IP) netip.Addr {
	a, _ := netip.AddrFromSlice(ip)
	return a.Unmap()
}

// takesAway reports whether r invalidates flows that last allowed. The expensive conntrack scan
// runs only then.
func (r flowRules) takesAway(last flowRules) bool {
	for a := range last.known {
		if !r.known[a] {
			return true
		}
	}
	for vip, backends := range last.vips {
		if slices.ContainsFunc(backends, func(a netip.Addr) bool { return !r.serves(vip, a) }) {
			return true
		}
	}
	return !maps.EqualFunc(last.udp, r.udp, slices.Equal)
}

// adds reports whether r allows flows that last did not.
func (r flowRules) adds(last flowRules) bool { return last.takesAway(r) }

// deleteStaleFlows deletes the flows that r does not allow, including those of networks that only
// last had.
func (n *Network) deleteStaleFlows(r, last flowRules) error {
	addrs, err := dump(func() ([]netlink.Addr, error) { return n.nl.AddrList(nil, netlink.FAMILY_V4) })
	if err != nil {
		return fmt.Errorf("list the node's addresses: %w", err)
	}
	r.subnets = slices.Concat(r.subnets, last.subnets)
	r.local = map[netip.Addr]bool{}
	for _, a := range addrs {
		r.local[addrOf(a.IP)] = true
	}
	if err := deleteFlows(r.stale); err != nil {
		return fmt.Errorf("delete stale flows: %w", err)
	}
	return nil
}
