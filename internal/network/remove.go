package network

import (
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"syscall"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"

	"github.com/holdfast/holdfast/internal/network/ipam"
)

// Remove deletes everything that n created on this node: the nftables table, links, routes,
// addresses and iptables rules. It leaves ip_forward on, and ignores what is already gone. Only
// Close may be called afterwards.
func (n *Network) Remove() error {
	n.applyMu.Lock()
	defer n.applyMu.Unlock()
	n.table = nil // or resync would restore it
	err := errors.Join(removeTable(n.cfg.Table), removeLinks(n.cfg), removeRoutes(), removeAddresses())
	if err != nil {
		return fmt.Errorf("remove network: %w", err)
	}
	removeIptablesRules(n.cfg.Prefix)
	return nil
}

func removeTable(name string) error {
	conn, err := (&ruleset{}).dial()
	if err != nil {
		return err
	}
	tables, err := conn.ListTablesOfFamily(nftables.TableFamilyIPv4)
	if err != nil {
		return fmt.Errorf("list nft tables: %w", err)
	}
	for _, t := range tables {
		if t.Name == name {
			conn.DelTable(t)
		}
	}
	return conn.Flush()
}

func removeLinks(cfg Config) error {
	links, err := netlink.LinkList()
	if err != nil {
		return fmt.Errorf("list links: %w", err)
	}
	var errs []error
	for _, l := range links {
		if name := l.Attrs().Name; !strings.HasPrefix(name, cfg.Prefix) && name != vxlanLink && name != cfg.Tunnel {
			continue
		}
		if err := netlink.LinkDel(l); err != nil && !errors.Is(err, syscall.ENODEV) {
			errs = append(errs, fmt.Errorf("delete %s: %w", l.Attrs().Name, err))
		}
	}
	return errors.Join(errs...)
}

func removeRoutes() error {
	routes, err := netlink.RouteListFiltered(netlink.FAMILY_V4, &netlink.Route{Protocol: routeProtocol}, netlink.RT_FILTER_PROTOCOL)
	if err != nil {
		return fmt.Errorf("list routes: %w", err)
	}
	var errs []error
	for _, r := range routes {
		if err := netlink.RouteDel(&r); err != nil && !errors.Is(err, syscall.ESRCH) {
			errs = append(errs, fmt.Errorf("delete route %s: %w", r.Dst, err))
		}
	}
	return errors.Join(errs...)
}

func removeAddresses() error {
	lo, err := netlink.LinkByName("lo")
	if err != nil {
		return fmt.Errorf("find lo: %w", err)
	}
	there, err := netlink.AddrList(lo, netlink.FAMILY_V4)
	if err != nil {
		return fmt.Errorf("list addresses of lo: %w", err)
	}
	for _, a := range there {
		if addr := addrOf(a.IP); addr != Gateway && !ipam.Nodes.Contains(addr) {
			continue
		}
		if err := netlink.AddrDel(lo, &a); err != nil && !errors.Is(err, syscall.EADDRNOTAVAIL) {
			return fmt.Errorf("remove %s from lo: %w", a.IP, err)
		}
	}
	return nil
}

// removeIptablesRules undoes allowInIptables.
func removeIptablesRules(prefix string) {
	iptables, err := exec.LookPath("iptables")
	if err != nil {
		return
	}
	for _, rule := range iptablesRules(prefix) {
		_ = exec.Command(iptables, append([]string{"-w", "5", "-D"}, rule...)...).Run() // fails when it is not there
	}
}
