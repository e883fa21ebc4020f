//go:build linux

package guest

import (
	"fmt"
	"net"
	"os"
	"syscall"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"github.com/holdfast/holdfast/internal/container/vm/protocol"
	"github.com/holdfast/holdfast/internal/sys/nsenter"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// configureNetwork moves the VM's interface into the network namespace at path, and configures it. It does nothing if n is nil.
func configureNetwork(path string, n *protocol.Network) error {
	if n == nil {
		return nil
	}
	ns, err := netns.GetFromPath(path)
	if err != nil {
		return err
	}
	defer ns.Close()
	link, err := netlink.LinkByName("eth0")
	if err != nil {
		return err
	}
	if err := netlink.LinkSetNsFd(link, int(ns)); err != nil {
		return fmt.Errorf("move eth0: %w", err)
	}
	return nsenter.Net(ns, func() error { return configureLink(n) })
}

func configureLink(n *protocol.Network) error {
	link, err := netlink.LinkByName("eth0")
	if err != nil {
		return err
	}
	if err := netlink.LinkSetMTU(link, n.MTU); err != nil {
		return fmt.Errorf("set MTU: %w", err)
	}
	if err := netlink.LinkSetUp(link); err != nil {
		return fmt.Errorf("set eth0 up: %w", err)
	}
	for _, addr := range n.Addrs {
		if err := netlink.AddrAdd(link, &netlink.Addr{IPNet: addr}); err != nil {
			return fmt.Errorf("add address %s: %w", addr, err)
		}
	}
	index := link.Attrs().Index
	for addr, mac := range n.Neighbors {
		if err := netlink.NeighSet(&netlink.Neigh{LinkIndex: index, State: netlink.NUD_PERMANENT, IP: addr.AsSlice(), HardwareAddr: mac}); err != nil {
			return fmt.Errorf("add neighbor %s: %w", addr, err)
		}
	}
	for _, r := range n.Routes {
		if err := netlink.RouteAdd(&netlink.Route{LinkIndex: index, Dst: r.Dst, Gw: r.Gateway, Src: r.Src, Flags: int(netlink.FLAG_ONLINK)}); err != nil {
			return fmt.Errorf("add route to %s: %w", r.Dst, err)
		}
	}
	err = netlink.RouteAdd(&netlink.Route{
		LinkIndex: index, Dst: netlink.NewIPNet(net.ParseIP(holdfast.DockerResolver).To4()), Gw: net.ParseIP(holdfast.HostGateway),
		Table: syscall.RT_TABLE_LOCAL, Flags: int(netlink.FLAG_ONLINK),
	})
	if err != nil {
		return fmt.Errorf("add route to %s: %w", holdfast.DockerResolver, err)
	}
	if err := os.WriteFile("/proc/sys/net/ipv4/conf/eth0/route_localnet", []byte("1"), 0); err != nil {
		return err
	}
	return os.WriteFile("/proc/sys/net/ipv4/ip_unprivileged_port_start", []byte("0"), 0) // as in a container
}
