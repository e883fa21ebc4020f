package network

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"syscall"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/network/ipam"
)

// routeProtocol marks the routes that applyRoutes owns.
const routeProtocol = 104

// unreachableMetric is the metric of the unreachable routes, which apply only if no other route
// does.
const unreachableMetric = 1000

// route is a comparable form of one of our routes.
type route struct {
	to   netip.Prefix
	link int        // 0: unreachable
	via  netip.Addr // invalid: directly connected
	src  netip.Addr
	mtu  int
}

// slot is equal for routes that replace each other in the kernel. Unreachable routes have their own metric.
func (r route) slot() route { return route{to: r.to, link: min(r.link, 1)} }

// applyRoutes adds routes to other nodes and their replicas. It makes unassigned addresses in our
// networks unreachable, so that traffic to a removed replica fails immediately instead of taking
// the default route. New routes are added before old ones are removed.
func (n *Network) applyRoutes(t Table) error {
	want, err := n.wantedRoutes(t)
	if err != nil {
		return err
	}
	there, err := dump(func() ([]netlink.Route, error) {
		return n.nl.RouteListFiltered(netlink.FAMILY_V4, &netlink.Route{Protocol: routeProtocol}, netlink.RT_FILTER_PROTOCOL)
	})
	if err != nil {
		return fmt.Errorf("list routes: %w", err)
	}
	have := map[route]bool{}
	taken := map[route]bool{} // slots whose route is replaced, not removed
	for _, r := range there {
		have[routeOf(r)] = true
	}
	for r := range want {
		taken[r.slot()] = true
		if have[r] {
			continue
		}
		if err := n.nl.RouteReplace(r.kernel()); err != nil {
			return fmt.Errorf("add route to %s: %w", r.to, err)
		}
	}
	for r := range have {
		if want[r] || taken[r.slot()] {
			continue
		}
		if err := n.nl.RouteDel(r.kernel()); err != nil && !errors.Is(err, syscall.ESRCH) {
			return fmt.Errorf("remove route to %s: %w", r.to, err)
		}
	}
	return nil
}

func (n *Network) wantedRoutes(t Table) (map[route]bool, error) {
	want := map[route]bool{}
	for _, x := range t.Networks {
		want[route{to: x.Subnet}] = true
	}
	if len(t.Others) == 0 {
		return want, nil
	}
	want[route{to: ipam.Nodes}] = true
	local := map[netip.Addr]bool{}
	remote := map[string][]netip.Addr{} // by node
	for _, p := range t.Endpoints {
		for _, a := range p.Addrs {
			if p.Local {
				local[a] = true
			} else {
				remote[p.Node] = append(remote[p.Node], a)
			}
		}
	}
	for _, o := range t.Others {
		r, err := n.routeTo(t.This, o)
		if err != nil {
			return nil, fmt.Errorf("find route to node %s: %w", o.ID, err)
		}
		for _, a := range append(remote[o.ID], o.Link.Addr) {
			if !local[a] {
				r.to = netip.PrefixFrom(a, a.BitLen())
				want[r] = true
			}
		}
	}
	return want, nil
}

// routeTo returns the template for all routes to node o. A node that cannot be reached now gets
// unreachable routes.
func (n *Network) routeTo(this, o Node) (route, error) {
	path := PathBetween(this.Link, o.Link)
	r := route{src: this.Link.Addr, mtu: pathMTU(this.Link, o.Link, path)}
	switch path {
	case VXLAN:
		r.link, r.via = n.tunnels.vxlan, o.Link.Addr
	case WireGuard:
		if o.Link.Key == "" { // it has not published its key yet
			return route{}, nil
		}
		r.link = n.tunnels.wireguard
	default:
		found, err := n.nl.RouteGet(o.Address.AsSlice())
		if errors.Is(err, syscall.ENETUNREACH) || errors.Is(err, syscall.EHOSTUNREACH) || err == nil && len(found) == 0 {
			return route{}, nil
		}
		if err != nil {
			return route{}, err
		}
		r.link, r.via = found[0].LinkIndex, o.Address
	}
	return r, nil
}

func (r route) kernel() *netlink.Route {
	k := &netlink.Route{Dst: ipNet(r.to), Protocol: routeProtocol, LinkIndex: r.link, MTU: r.mtu}
	if r.link == 0 {
		k.Type, k.Priority = unix.RTN_UNREACHABLE, unreachableMetric
		return k
	}
	k.Scope = netlink.SCOPE_LINK
	if r.via.IsValid() {
		k.Scope, k.Gw, k.Flags = netlink.SCOPE_UNIVERSE, r.via.AsSlice(), int(netlink.FLAG_ONLINK)
	}
	if r.src.IsValid() {
		k.Src = r.src.AsSlice()
	}
	return k
}

func routeOf(k netlink.Route) route {
	r := route{link: k.LinkIndex, mtu: k.MTU, via: addrOf(k.Gw), src: addrOf(k.Src)}
	if k.Dst != nil {
		ones, _ := k.Dst.Mask.Size()
		r.to = netip.PrefixFrom(addrOf(k.Dst.IP), ones)
	}
	if k.Type == unix.RTN_UNREACHABLE {
		return route{to: r.to}
	}
	return r
}

// dump calls list, and retries while a concurrent change interrupts the netlink dump.
func dump[T any](list func() ([]T, error)) (all []T, err error) {
	for range 100 {
		if all, err = list(); !errors.Is(err, netlink.ErrDumpInterrupted) {
			break
		}
	}
	return all, err
}

// applyAddress assigns the node's cluster address to lo and removes any previous one.
func (n *Network) applyAddress(own netip.Addr) error {
	lo := &netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo", Index: n.lo}}
	there, err := dump(func() ([]netlink.Addr, error) { return n.nl.AddrList(lo, netlink.FAMILY_V4) })
	if err != nil {
		return fmt.Errorf("list addresses of lo: %w", err)
	}
	has := slices.ContainsFunc(there, func(a netlink.Addr) bool { return addrOf(a.IP) == own })
	if own.IsValid() && !has {
		if err := n.nl.AddrAdd(lo, &netlink.Addr{IPNet: hostNet(own)}); err != nil {
			return fmt.Errorf("add %s to lo: %w", own, err)
		}
	}
	for _, a := range there {
		if addr := addrOf(a.IP); addr != own && ipam.Nodes.Contains(addr) {
			if err := n.nl.AddrDel(lo, &a); err != nil {
				return fmt.Errorf("remove %s from lo: %w", addr, err)
			}
		}
	}
	return nil
}

// Ranges returns the destinations of the host's routes in all tables, except default routes and
// Holdfast's own. An app network that overlapped one would make it unreachable from the node.
func (n *Network) Ranges() ([]netip.Prefix, error) {
	routes, err := dump(func() ([]netlink.Route, error) { // of all tables
		return n.nl.RouteListFiltered(netlink.FAMILY_V4, &netlink.Route{Table: unix.RT_TABLE_UNSPEC}, netlink.RT_FILTER_TABLE)
	})
	if err != nil {
		return nil, fmt.Errorf("list routes: %w", err)
	}
	ours := map[int]bool{}
	n.mu.Lock()
	for _, s := range n.sandboxes {
		ours[s.host] = true
	}
	n.mu.Unlock()
	var ranges []netip.Prefix
	for _, r := range routes {
		to := routeOf(r).to
		if r.Table == unix.RT_TABLE_LOCAL || r.Protocol == routeProtocol || ours[r.LinkIndex] || !to.IsValid() || to.Bits() == 0 || to.Addr() == Gateway {
			continue
		}
		ranges = append(ranges, to)
	}
	slices.SortFunc(ranges, netip.Prefix.Compare)
	return slices.Compact(ranges), nil
}
