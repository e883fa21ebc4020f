package network

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/network/ipam"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// sanitize returns a copy of t without its inconsistent entries, and an error that lists them. Of
// overlapping networks, it keeps the first by name. It drops addresses outside their network, and
// merges host ports with the same key.
func sanitize(t Table) (Table, error) {
	c := sanitizer{nets: map[string]Net{}}
	c.out.Hosts = maps.Clone(t.Hosts)
	c.out.Dead = slices.Clone(t.Dead)
	c.others(t)
	networks := slices.Clone(t.Networks)
	slices.SortFunc(networks, func(a, b Net) int { return strings.Compare(a.Name, b.Name) })
	for _, n := range networks {
		c.network(n)
	}
	for _, p := range t.Endpoints {
		c.peer(p)
	}
	for _, s := range t.Services {
		c.service(s)
	}
	for _, h := range t.HostPorts {
		c.hostPort(h)
	}
	return c.out, errors.Join(c.errs...)
}

type sanitizer struct {
	out  Table
	nets map[string]Net
	errs []error
}

func (c *sanitizer) reject(kind error, format string, args ...any) {
	c.errs = append(c.errs, holdfast.Errorf(kind, format, args...))
}

func (c *sanitizer) network(n Net) {
	if !n.Subnet.IsValid() || !n.Subnet.Addr().Is4() {
		c.reject(holdfast.ErrInvalid, "network %s: %s is not an IPv4 subnet", n.Name, n.Subnet)
		return
	}
	n.Subnet = n.Subnet.Masked()
	if n.Subnet.Overlaps(ipam.Nodes) {
		c.reject(holdfast.ErrInvalid, "network %s: %s overlaps %s, which is reserved for nodes", n.Name, n.Subnet, ipam.Nodes)
		return
	}
	for _, other := range c.out.Networks {
		if other.Name == n.Name || other.Subnet.Overlaps(n.Subnet) {
			c.reject(holdfast.ErrInvalid, "network %s of %s overlaps network %s of %s", n.Name, n.Subnet, other.Name, other.Subnet)
			return
		}
	}
	c.nets[n.Name] = n
	c.out.Networks = append(c.out.Networks, n)
}

// others keeps the nodes with valid, unique addresses. It keeps none if this node's address is
// invalid.
func (c *sanitizer) others(t Table) {
	if len(t.Others) == 0 || !c.node(t.This) {
		return
	}
	c.out.This = t.This
	seen := map[netip.Addr]bool{t.This.Link.Addr: true}
	for _, o := range t.Others {
		own := o.Link.Addr
		switch {
		case !c.node(o):
		case seen[own]:
			c.reject(holdfast.ErrInvalid, "node %s: another node already has address %s", o.ID, own)
		default:
			seen[own] = true
			c.out.Others = append(c.out.Others, o)
		}
	}
}

func (c *sanitizer) node(o Node) (ok bool) {
	if !o.Address.Is4() {
		c.reject(holdfast.ErrUnsupported, "node %s: address %s: nodes are joined over IPv4 only", o.ID, o.Address)
		return false
	}
	if !ipam.Nodes.Contains(o.Link.Addr) {
		c.reject(holdfast.ErrInvalid, "node %s: its address %s is outside %s", o.ID, o.Link.Addr, ipam.Nodes)
		return false
	}
	return true
}

func (c *sanitizer) peer(p Peer) {
	addrs := make(map[string]netip.Addr, len(p.Addrs))
	for _, network := range slices.Sorted(maps.Keys(p.Addrs)) {
		if err := c.checkAddr(network, p.Addrs[network]); err != nil {
			c.reject(holdfast.ErrInvalid, "replica %s: %w", p.Replica, err)
			continue
		}
		addrs[network] = p.Addrs[network]
	}
	p.Addrs = addrs
	c.out.Endpoints = append(c.out.Endpoints, p)
}

func (c *sanitizer) service(s Service) {
	var networks []ServiceNet
	for _, on := range s.Networks {
		var err error
		if on.VIP.IsValid() {
			err = c.checkAddr(on.Network, on.VIP)
		} else if _, ok := c.nets[on.Network]; !ok {
			err = fmt.Errorf("network %s is not in the table", on.Network)
		}
		if err != nil {
			c.reject(holdfast.ErrInvalid, "service %s/%s: %w", s.App, s.Name, err)
			continue
		}
		networks = append(networks, on)
	}
	s.Networks = networks
	c.out.Services = append(c.out.Services, s)
}

func (c *sanitizer) checkAddr(network string, addr netip.Addr) error {
	n, ok := c.nets[network]
	if !ok {
		return fmt.Errorf("network %s is not in the table", network)
	}
	if !n.Subnet.Contains(addr) {
		return fmt.Errorf("address %s is outside %s of network %s", addr, n.Subnet, network)
	}
	return nil
}

func (c *sanitizer) hostPort(h HostPort) {
	name := fmt.Sprintf("host port %d/%s", h.Port, h.Protocol)
	if h.HostIP.IsValid() && h.HostIP.IsUnspecified() {
		h.HostIP = netip.Addr{}
	}
	if h.Port == 0 || (h.Protocol != "tcp" && h.Protocol != "udp") {
		c.reject(holdfast.ErrInvalid, "%s: want a port and tcp or udp", name)
		return
	}
	if h.HostIP.IsValid() && !h.HostIP.Is4() {
		c.reject(holdfast.ErrUnsupported, "%s on %s: only IPv4 is published", name, h.HostIP)
		return
	}
	var to []netip.AddrPort
	for _, target := range h.To {
		if !target.Addr().Is4() || target.Port() == 0 {
			c.reject(holdfast.ErrInvalid, "%s: %s is not an IPv4 address and port", name, target)
			continue
		}
		to = append(to, target)
	}
	h.To = to
	for i, other := range c.out.HostPorts {
		if other.HostIP == h.HostIP && other.Port == h.Port && other.Protocol == h.Protocol {
			c.out.HostPorts[i].To = append(other.To, to...)
			return
		}
	}
	c.out.HostPorts = append(c.out.HostPorts, h)
}

// Validate returns an error that lists the entries Apply would skip, or nil.
func (t Table) Validate() error {
	_, err := sanitize(t)
	return err
}
