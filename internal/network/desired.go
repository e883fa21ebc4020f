package network

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/network/ipam"
)

// contents holds the elements of all sets: set name → key → value, in the kernel's encoding. The
// value is "" in a plain set, the chain name in a verdict map, and the end of the range in an
// interval set.
type contents map[string]map[string]string

func (c contents) put(set, key, value string) {
	if c[set] == nil {
		c[set] = map[string]string{}
	}
	c[set][key] = value
}

// desired returns the set contents for t, which must be sanitized.
func desired(t Table) contents {
	c := contents{}
	for _, n := range t.Networks {
		first, last := bounds(n.Subnet)
		c.put(setSubnets, first, next(last))
		if !n.Internal {
			c.put(setOpen, first, next(last))
		}
		c.put(setPeers, first+first, last+last)
	}
	c.nodes(t)
	for _, p := range t.Endpoints {
		if !p.Local {
			continue // its own node handles hairpin traffic
		}
		for _, a := range p.Addrs {
			c.put(setSelf, bytesOf(a)+bytesOf(a), "")
		}
	}
	backends := backendsOf(t)
	for vip, to := range backends {
		c.balance(vips, bytesOf(vip), values(to))
	}
	for _, s := range t.Services {
		for _, on := range s.Networks {
			if s.Awaited && on.VIP.IsValid() && len(backends[on.VIP]) == 0 {
				c.put(setAwaited, bytesOf(on.VIP), "")
			}
		}
	}
	for _, h := range t.HostPorts {
		c.publish(h)
	}
	return c
}

// nodes admits traffic from other nodes, either from their MAC address or through the tunnel from
// their host address. WireGuard authenticates senders itself.
func (c contents) nodes(t Table) {
	if len(t.Others) == 0 {
		return
	}
	first, last := bounds(ipam.Nodes)
	c.put(setSubnets, first, next(last))
	macs := map[string]string{} // by node
	for _, o := range t.Others {
		c.put(setNodes, bytesOf(o.Link.Addr), "")
		switch PathBetween(t.This.Link, o.Link) {
		case Routes:
			mac, _ := net.ParseMAC(o.Link.MAC)
			macs[o.ID] = string(mac)
		case VXLAN:
			macs[o.ID] = string(nodeMAC(o.ID))
			c.put(setTunnels, protocol("udp")+port(VXLANPort), "")
			c.put(setHosts, bytesOf(o.Address), "")
		}
		c.origin(macs[o.ID], o.Link.Addr)
	}
	for _, p := range t.Endpoints {
		for _, a := range p.Addrs {
			c.origin(macs[p.Node], a)
		}
	}
}

// origin admits packets with source a from mac, if mac is valid.
func (c contents) origin(mac string, a netip.Addr) {
	if len(mac) == 6 {
		c.put(setOrigins, mac+"\x00\x00"+bytesOf(a), "")
	}
}

// balance distributes the flows of one key over targets. It does nothing if there are none.
func (c contents) balance(b balancer, key string, targets []string) {
	if len(targets) == 0 {
		return
	}
	c.put(b.name, key, chainFor(b, len(targets)))
	for i, target := range targets {
		c.put(b.targets(), key+number(uint32(i)), target)
	}
}

func chainFor(b balancer, targets int) string { return fmt.Sprintf("%s_%d", b.name, targets) }

func (c contents) publish(h HostPort) {
	targets := make([]string, len(h.To))
	for i, to := range h.To {
		targets[i] = bytesOf(to.Addr()) + port(to.Port())
	}
	key := protocol(h.Protocol) + port(h.Port)
	if !h.HostIP.IsValid() {
		c.balance(anyPorts, key, targets)
		return
	}
	c.balance(addrPorts, bytesOf(h.HostIP)+key, targets)
}

// backendsOf returns, for each VIP, the sorted addresses of its ready replicas on that network.
// Distance is ignored, because a flow stays with its first backend.
func backendsOf(t Table) map[netip.Addr][]netip.Addr {
	ready := readyPeers(t)
	out := map[netip.Addr][]netip.Addr{}
	for _, s := range t.Services {
		for _, on := range s.Networks {
			if !on.VIP.IsValid() {
				continue
			}
			backends := []netip.Addr{}
			for _, p := range ready[serviceKey{s.App, s.Name}] {
				if addr, ok := p.Addrs[on.Network]; ok {
					backends = append(backends, addr)
				}
			}
			slices.SortFunc(backends, netip.Addr.Compare)
			out[on.VIP] = backends
		}
	}
	return out
}

// readyPeers returns each service's ready replicas, nearest first. It includes those on suspect
// nodes only if there are no others.
func readyPeers(t Table) map[serviceKey][]Peer {
	ready, standbys := map[serviceKey][]Peer{}, map[serviceKey][]Peer{}
	for _, p := range t.Endpoints {
		switch k := (serviceKey{p.App, p.Service}); {
		case p.Leaving:
		case p.Ready:
			ready[k] = append(ready[k], p)
		case p.Standby:
			standbys[k] = append(standbys[k], p)
		}
	}
	for _, s := range t.Services {
		switch k, of := (serviceKey{s.App, s.Name}), (serviceKey{s.App, s.StandbysOf}); {
		case s.StandbysOf == "":
		case len(standbys[of]) > 0:
			ready[k] = standbys[of]
		default:
			ready[k] = slices.Clone(ready[of])
		}
	}
	for k, peers := range ready {
		slices.SortStableFunc(peers, func(a, b Peer) int { return cmp.Compare(a.Distance, b.Distance) })
		if i := slices.IndexFunc(peers, func(p Peer) bool { return p.Distance == Suspect }); i > 0 {
			ready[k] = peers[:i]
		}
	}
	return ready
}

func values(addrs []netip.Addr) []string {
	out := make([]string, len(addrs))
	for i, a := range addrs {
		out[i] = bytesOf(a)
	}
	return out
}

func bytesOf(a netip.Addr) string {
	b := a.As4()
	return string(b[:])
}

// number encodes n in host byte order, as numgen does.
func number(n uint32) string { return string(binary.NativeEndian.AppendUint32(nil, n)) }

// port encodes p padded to 4 bytes, like every field of a key.
func port(p uint16) string { return string(binary.BigEndian.AppendUint16(nil, p)) + "\x00\x00" }

func protocol(name string) string {
	if name == "udp" {
		return string([]byte{unix.IPPROTO_UDP, 0, 0, 0})
	}
	return string([]byte{unix.IPPROTO_TCP, 0, 0, 0})
}

// bounds returns the first and the last address of p.
func bounds(p netip.Prefix) (first, last string) {
	p = p.Masked()
	b := p.Addr().As4()
	end := binary.BigEndian.Uint32(b[:]) | uint32(1<<(32-p.Bits())-1)
	return string(b[:]), string(binary.BigEndian.AppendUint32(nil, end))
}

// next returns the address after a, wrapping around to all zeroes.
func next(a string) string {
	return string(binary.BigEndian.AppendUint32(nil, binary.BigEndian.Uint32([]byte(a))+1))
}

// change is one element to add or delete.
type change struct {
	set      string
	key, val string
}

// diff returns the elements to delete from have and to add to it so that it becomes want, sorted. An element whose
// value changes is in both.
func diff(have, want contents) (del, add []change) {
	for _, set := range allSets() {
		for k, v := range have[set.Name] {
			if w, ok := want[set.Name][k]; !ok || w != v {
				del = append(del, change{set.Name, k, v})
			}
		}
		for k, v := range want[set.Name] {
			if h, ok := have[set.Name][k]; !ok || h != v {
				add = append(add, change{set.Name, k, v})
			}
		}
	}
	slices.SortFunc(del, compareChange)
	slices.SortFunc(add, compareChange)
	return del, add
}

func compareChange(a, b change) int {
	return cmp.Or(cmp.Compare(a.set, b.set), cmp.Compare(a.key, b.key))
}
