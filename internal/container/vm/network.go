//go:build linux

package vm

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/vm/protocol"
	"github.com/holdfast/holdfast/internal/container/vm/shim"
	"github.com/holdfast/holdfast/internal/sys/nsenter"
)

// connectTap joins a new tap device to the sandbox's eth0, and returns eth0's configuration for the guest. The node's routes and rules
// then apply to the guest as they would to a container. It returns nil if there is no eth0.
func connectTap(s container.Sandbox) (n *protocol.Network, _ error) {
	err := nsenter.NetAt(s.NetNS, func() error {
		eth, err := netlink.LinkByName("eth0")
		if errors.As(err, new(netlink.LinkNotFoundError)) {
			return nil
		}
		if err != nil {
			return err
		}
		if n, err = describe(eth); err != nil {
			return err
		}
		tap, err := addTap(s.UIDs+shim.QEMUUser, n.MTU)
		if err != nil {
			return fmt.Errorf("create tap device: %w", err)
		}
		if err := redirect(eth, tap); err != nil {
			return err
		}
		return redirect(tap, eth)
	})
	return n, err
}

// addTap creates the device for an owner, so that nothing in the outer container needs CAP_NET_ADMIN.
func addTap(owner uint32, mtu int) (netlink.Link, error) {
	tap := &netlink.Tuntap{
		LinkAttrs: netlink.LinkAttrs{Name: shim.Tap}, Mode: netlink.TUNTAP_MODE_TAP, Flags: netlink.TUNTAP_NO_PI | netlink.TUNTAP_VNET_HDR,
		Owner: owner, Group: owner,
	}
	if err := netlink.LinkAdd(tap); err != nil {
		return nil, err
	}
	if err := netlink.LinkSetMTU(tap, mtu); err != nil {
		return nil, err
	}
	_ = os.WriteFile("/proc/sys/net/ipv6/conf/"+shim.Tap+"/disable_ipv6", []byte("1"), 0) // as on eth0; the kernel may lack IPv6
	return tap, netlink.LinkSetUp(tap)
}

func hasTap(netNS string) bool {
	return nsenter.NetAt(netNS, func() error { _, err := netlink.LinkByName(shim.Tap); return err }) == nil
}

// redirect sends every frame that arrives on from out of to.
func redirect(from, to netlink.Link) error {
	index, ingress := from.Attrs().Index, netlink.MakeHandle(0xffff, 0)
	err := netlink.QdiscAdd(&netlink.Ingress{QdiscAttrs: netlink.QdiscAttrs{LinkIndex: index, Parent: netlink.HANDLE_INGRESS, Handle: ingress}})
	if err == nil {
		err = netlink.FilterAdd(&netlink.U32{
			FilterAttrs: netlink.FilterAttrs{LinkIndex: index, Parent: ingress, Protocol: unix.ETH_P_ALL},
			Actions:     []netlink.Action{netlink.NewMirredAction(to.Attrs().Index)},
		})
	}
	if err != nil {
		return fmt.Errorf("redirect %s (this needs the kernel modules sch_ingress, cls_u32 and act_mirred): %w", from.Attrs().Name, err)
	}
	return nil
}

func describe(eth netlink.Link) (*protocol.Network, error) {
	n := &protocol.Network{MAC: eth.Attrs().HardwareAddr, MTU: eth.Attrs().MTU, Neighbors: map[netip.Addr]net.HardwareAddr{}}
	addrs, errAddrs := netlink.AddrList(eth, netlink.FAMILY_V4)
	for _, a := range addrs {
		n.Addrs = append(n.Addrs, a.IPNet)
	}
	routes, errRoutes := netlink.RouteList(eth, netlink.FAMILY_V4)
	for _, r := range routes {
		n.Routes = append(n.Routes, protocol.Route{Dst: r.Dst, Gateway: r.Gw, Src: r.Src})
	}
	neighbors, errNeighbors := netlink.NeighList(eth.Attrs().Index, netlink.FAMILY_V4)
	for _, e := range neighbors {
		if addr, ok := netip.AddrFromSlice(e.IP); ok && e.State == netlink.NUD_PERMANENT {
			n.Neighbors[addr] = e.HardwareAddr
		}
	}
	return n, errors.Join(errAddrs, errRoutes, errNeighbors)
}
