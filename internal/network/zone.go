package network

import (
	"maps"
	"net/netip"
	"strconv"
	"strings"

	"github.com/holdfast/holdfast/internal/network/dns"
)

// Zone returns the DNS zone for t, without the entries that Apply rejects:
//
//	<service>          the VIP on the client's networks, or with dnsrr the ready replicas
//	<alias>            the same for all services with the alias
//	tasks.<service>    the ready replicas
//	<slot>.<service>   the replica in the slot, even if unready, since peers may need it to start
//	<replica>          one replica, by ID, host name or Compose name (<app>-<service>-<slot>)
//
// The first four and the Compose name also resolve with ".<app>" or ".<network>" appended. As in Swarm, <app>_<service> stands for
// <service>, and <app>_<service>.<slot>.<task ID> for a replica. A replica also gets its unready peers where others get the ready ones.
func Zone(t Table) dns.Zone {
	t, _ = sanitize(t)
	b := zoneBuilder{ready: readyPeers(t), unready: map[serviceKey][]Peer{}, named: map[serviceKey]bool{}}
	for _, s := range t.Services {
		b.named[serviceKey{s.App, s.Name}] = true
		for _, on := range s.Networks {
			for _, alias := range on.Aliases {
				b.named[serviceKey{s.App, alias}] = true
			}
		}
	}
	b.zone.Hosts = map[string]netip.Addr{"host.docker.internal": Gateway}
	maps.Copy(b.zone.Hosts, t.Hosts)
	for _, n := range t.Networks {
		b.zone.Networks = append(b.zone.Networks, dns.Network{Name: n.Name, Subnet: n.Subnet, Internal: n.Internal})
	}
	for _, p := range t.Endpoints {
		b.addClient(p)
		if !p.Leaving {
			b.addPeer(p)
		}
	}
	for _, s := range t.Services {
		for _, on := range s.Networks {
			b.addService(s, on)
		}
	}
	return b.zone
}

type serviceKey struct{ app, service string }

type zoneBuilder struct {
	zone           dns.Zone
	ready, unready map[serviceKey][]Peer
	named          map[serviceKey]bool // services and aliases
}

func (b *zoneBuilder) addClient(p Peer) {
	asker := dns.Client{App: p.App, Service: p.Service, Resolvers: p.Resolvers}
	for network, addr := range p.Addrs {
		asker.Networks = append(asker.Networks, network)
		asker.Addrs = append(asker.Addrs, addr)
	}
	b.zone.Clients = append(b.zone.Clients, asker)
}

func (b *zoneBuilder) addPeer(p Peer) {
	if k := (serviceKey{p.App, p.Service}); !p.Ready {
		b.unready[k] = append(b.unready[k], p)
	}
	slot := strconv.Itoa(p.Slot) + "." + p.Service
	for network, addr := range p.Addrs {
		r := dns.Record{Network: network, App: p.App, Addrs: []netip.Addr{addr}}
		b.add(r, p.Replica)
		b.add(r, p.App+"_"+p.Service+"."+strconv.Itoa(p.Slot)+"."+p.Replica[strings.LastIndex(p.Replica, "-")+1:])
		if p.Hostname != "" && p.Hostname != p.Replica {
			b.add(r, p.Hostname)
		}
		b.addQualified(r, p.App+"-"+p.Service+"-"+strconv.Itoa(p.Slot))
		b.addQualified(r, slot)
		b.zone.Pointers = append(b.zone.Pointers, dns.Pointer{Network: network, Addr: addr, Name: p.Replica})
	}
}

func (b *zoneBuilder) addService(s Service, on ServiceNet) {
	var ready []netip.Addr
	near := 0
	peers := b.ready[serviceKey{s.App, s.Name}]
	for _, p := range peers {
		if addr, ok := p.Addrs[on.Network]; ok {
			ready = append(ready, addr)
			if p.Distance == peers[0].Distance {
				near = len(ready)
			}
		}
	}
	tasks := dns.Record{Network: on.Network, App: s.App, Service: s.Name, Addrs: ready, Near: near}
	for _, p := range b.unready[serviceKey{s.App, s.Name}] {
		if addr, ok := p.Addrs[on.Network]; ok {
			tasks.Unready = append(tasks.Unready, addr)
		}
	}
	service := tasks
	if on.VIP.IsValid() {
		service.Addrs, service.Unready = []netip.Addr{on.VIP}, nil
		b.zone.Pointers = append(b.zone.Pointers, dns.Pointer{Network: on.Network, Addr: on.VIP, Name: s.Name + "." + s.App})
	}
	names := append([]string{s.Name}, on.Aliases...)
	if swarm := s.App + "_" + s.Name; !b.named[serviceKey{s.App, swarm}] {
		names = append(names, swarm)
	}
	for _, name := range names {
		b.addQualified(service, name)
		b.addQualified(tasks, "tasks."+name)
	}
}

func (b *zoneBuilder) add(r dns.Record, name string) {
	r.Name = name
	b.zone.Records = append(b.zone.Records, r)
}

// addQualified adds r under name, for other apps on the network under name.app, and as Docker does under name.network.
func (b *zoneBuilder) addQualified(r dns.Record, name string) {
	b.add(r, name)
	b.add(r, name+"."+r.App)
	if r.Network != r.App {
		b.add(r, name+"."+r.Network)
	}
}
