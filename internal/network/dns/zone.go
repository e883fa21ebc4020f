// Package dns is the DNS server for a node's replicas. Responses depend on the client: a replica
// resolves the names on its own networks, and external names are forwarded to upstream resolvers.
// It imports only the standard library and miekg/dns.
package dns

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
)

// Zone is the server's authoritative data. Networks are identified by their cluster-wide name.
type Zone struct {
	Networks []Network
	Clients  []Client
	Records  []Record
	Pointers []Pointer
	Hosts    map[string]netip.Addr // resolved for everyone
}

// Network is a cluster network. A client that is only on internal networks cannot resolve external
// names, since forwarding would be a form of egress.
type Network struct {
	Name     string
	Subnet   netip.Prefix
	Internal bool
}

// Client is a replica that sends queries.
type Client struct {
	App       string
	Service   string
	Addrs     []netip.Addr
	Networks  []string
	Resolvers []netip.AddrPort // used instead of the server's default
}

// Record maps Name to addresses on Network. Records with the same name are merged, except that
// those of the client's own app hide those of other apps. A record without Addrs only makes the
// name exist.
type Record struct {
	Network string
	App     string
	Name    string // without a trailing dot; case-insensitive
	Addrs   []netip.Addr
	Near    int // number of leading Addrs to list first in responses; 0 means all
	// Unready are further addresses, which only the replicas of Service in App get.
	Unready []netip.Addr
	Service string
}

// Pointer is a PTR record, visible to clients on its network.
type Pointer struct {
	Network string
	Addr    netip.Addr
	Name    string
}

// index is an immutable form of a Zone for fast lookups.
type index struct {
	networks []Network
	clients  map[netip.Addr]*clientInfo
	names    map[string][]Record // lower case; in the zone's order
	pointers map[netip.Addr]Pointer
	hosts    map[string]netip.Addr
}

type clientInfo struct {
	app       string
	service   string
	networks  []string
	resolvers []netip.AddrPort
	isolated  bool // on internal networks only
}

func newIndex(z Zone) *index {
	x := &index{
		networks: z.Networks,
		clients:  make(map[netip.Addr]*clientInfo, len(z.Clients)),
		names:    make(map[string][]Record, len(z.Records)),
		pointers: make(map[netip.Addr]Pointer, len(z.Pointers)),
		hosts:    make(map[string]netip.Addr, len(z.Hosts)),
	}
	internal := map[string]bool{}
	for _, n := range z.Networks {
		internal[n.Name] = n.Internal
	}
	for _, a := range z.Clients {
		open := slices.ContainsFunc(a.Networks, func(n string) bool { return !internal[n] })
		entry := &clientInfo{app: a.App, service: a.Service, networks: a.Networks, resolvers: a.Resolvers, isolated: !open}
		for _, addr := range a.Addrs {
			x.clients[addr] = entry
		}
	}
	for _, r := range z.Records {
		name := strings.ToLower(r.Name)
		x.names[name] = append(x.names[name], r)
	}
	for _, p := range z.Pointers {
		x.pointers[p.Addr] = p
	}
	for name, addr := range z.Hosts {
		x.hosts[strings.ToLower(name)] = addr
	}
	return x
}

// client returns the client at addr. A replica that is not in the zone yet is treated as an
// anonymous client on the network of its address. It returns nil for addresses outside all
// networks.
func (x *index) client(addr netip.Addr) *clientInfo {
	if a := x.clients[addr]; a != nil {
		return a
	}
	for _, n := range x.networks {
		if n.Subnet.Contains(addr) {
			return &clientInfo{networks: []string{n.Name}, isolated: n.Internal}
		}
	}
	return nil
}

// lookup returns the addresses of name for client a, near ones first and otherwise shuffled. name
// must be in lower case, without a trailing dot. known means that the name exists in the cluster,
// even if it is not visible to a. Such names are never forwarded.
func (x *index) lookup(a *clientInfo, name string) (addrs []netip.Addr, visible, known bool) {
	if addr, ok := x.hosts[name]; ok {
		return []netip.Addr{addr}, true, true
	}
	records := x.names[name]
	var near, far, unready []netip.Addr
	ownApp := false
	for _, r := range records {
		if !slices.Contains(a.networks, r.Network) {
			continue
		}
		visible = true
		own := a.app != "" && r.App == a.app
		if own && !ownApp {
			ownApp, near, far = true, nil, nil
		}
		if own == ownApp {
			n := r.near()
			near, far = appendNew(near, r.Addrs[:n]), appendNew(far, r.Addrs[n:])
		}
		if own && r.Service == a.service {
			unready = appendNew(unready, r.Unready)
		}
	}
	shuffle(near)
	shuffle(far)
	return appendNew(appendNew(near, far), unready), visible, len(records) > 0
}

func (r Record) near() int {
	if r.Near == 0 {
		return len(r.Addrs)
	}
	return min(r.Near, len(r.Addrs))
}

func shuffle(addrs []netip.Addr) {
	rand.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
}

func appendNew(addrs, more []netip.Addr) []netip.Addr {
	for _, a := range more {
		if !slices.Contains(addrs, a) {
			addrs = append(addrs, a)
		}
	}
	return addrs
}

// pointer returns the name of addr for client a. ours means that addr is in one of our networks,
// regardless of the client.
func (x *index) pointer(a *clientInfo, addr netip.Addr) (name string, ours bool) {
	if p, ok := x.pointers[addr]; ok && slices.Contains(a.networks, p.Network) {
		return p.Name, true
	}
	for host, at := range x.hosts {
		if at == addr && (name == "" || host < name) {
			name = host
		}
	}
	if name != "" {
		return name, true
	}
	return "", slices.ContainsFunc(x.networks, func(n Network) bool { return n.Subnet.Contains(addr) })
}
