package ingress

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// addresses are the IP addresses of this machine.
type addresses []netlink.Addr

func hostAddresses() (addresses, error) { return netlink.AddrList(nil, netlink.FAMILY_ALL) }

func prefixOf(a netlink.Addr) netip.Prefix {
	addr, _ := netip.AddrFromSlice(a.IP)
	bits, _ := a.Mask.Size()
	return netip.PrefixFrom(addr.Unmap(), bits)
}

// link returns the index of the first interface with a matching address, or 0.
func (all addresses) link(matches func(netip.Prefix) bool) int {
	for _, a := range all {
		if matches(prefixOf(a)) {
			return a.LinkIndex
		}
	}
	return 0
}

func (all addresses) linkWith(addr netip.Addr) int {
	return all.link(func(p netip.Prefix) bool { return p.Addr() == addr })
}

func (all addresses) linkOnSubnetOf(addr netip.Addr) int {
	return all.link(func(p netip.Prefix) bool { return !p.IsSingleIP() && p.Contains(addr) })
}

func (all addresses) has(addr netip.Addr) bool { return all.linkWith(addr) != 0 }

// instance chooses the interfaces for ip on the node whose address is self.
func (all addresses) instance(ip holdfast.FloatingIP, self netip.Addr) (in instance, err error) {
	in = instance{address: ip.Address, routerID: ip.RouterID, source: self}
	own, subnet := all.linkWith(self), all.linkOnSubnetOf(ip.Address)
	switch {
	case own == 0 || self.IsLoopback():
		return in, fmt.Errorf("VRRP needs the node's address %s on a network interface: see the agent's --advertise", self)
	case ip.Address == self, all.link(func(p netip.Prefix) bool { return p.Addr() == ip.Address && !p.IsSingleIP() }) != 0:
		return in, fmt.Errorf("%s is this node's own address: choose an unused one", ip.Address)
	case ip.Interface != "":
		if in.device, err = nameOf(netlink.LinkByName(ip.Interface)); err != nil {
			err = fmt.Errorf("--interface %s: %w", ip.Interface, err)
		}
	case subnet != 0 || ip.Hook != "":
		in.device, err = nameOf(netlink.LinkByIndex(cmp.Or(subnet, own)))
	default:
		err = fmt.Errorf("no interface is on the subnet of %s: use --interface, --hook or --nodes", ip.Address)
	}
	if err == nil {
		in.sourceDevice, err = nameOf(netlink.LinkByIndex(own))
	}
	return in, err
}

var plainName = regexp.MustCompile(`^[\w.-]+$`)

// nameOf returns the name of link if it is safe in keepalived's configuration.
func nameOf(link netlink.Link, err error) (string, error) {
	if err != nil {
		return "", err
	}
	name := link.Attrs().Name
	if !plainName.MatchString(name) {
		return "", fmt.Errorf("interface name %q has characters that keepalived would interpret", name)
	}
	return name, nil
}

// release removes a floating IP from this machine, if it is there.
func release(addr netip.Addr) error {
	all, err := hostAddresses()
	for _, a := range all {
		if prefixOf(a) == netip.PrefixFrom(addr, addr.BitLen()) {
			return netlink.AddrDel(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: a.LinkIndex}}, &netlink.Addr{IPNet: a.IPNet})
		}
	}
	return err
}

// CheckUnused returns ErrConflict if this machine has addr, or if another one answers ARP or NDP for it within a second. An address
// outside this machine's subnets passes.
func CheckUnused(ctx context.Context, addr netip.Addr) error {
	all, err := hostAddresses()
	if err != nil {
		return fmt.Errorf("list addresses: %w", err)
	}
	if all.has(addr) {
		return holdfast.Errorf(holdfast.ErrConflict, "%s is in use by this node: choose an unused address", addr)
	}
	probe := &netlink.Neigh{LinkIndex: all.linkOnSubnetOf(addr), IP: net.IP(addr.AsSlice())}
	if probe.LinkIndex == 0 {
		return nil
	}
	_ = netlink.NeighDel(probe) // usually there is no cached entry
	probe.Flags = netlink.NTF_USE
	if err := netlink.NeighSet(probe); err != nil {
		return fmt.Errorf("probe %s: %w", addr, err)
	}
	if err := pause.For(ctx, time.Second); err != nil {
		return err
	}
	neighbors, err := netlink.NeighList(probe.LinkIndex, netlink.FAMILY_ALL)
	i := slices.IndexFunc(neighbors, func(n netlink.Neigh) bool { return n.IP.Equal(probe.IP) && len(n.HardwareAddr) > 0 })
	if i >= 0 {
		return holdfast.Errorf(holdfast.ErrConflict, "%s is in use by %s: choose an unused address", addr, neighbors[i].HardwareAddr)
	}
	return err
}
