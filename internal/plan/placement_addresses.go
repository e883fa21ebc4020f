package plan

import (
	"encoding/binary"
	"net/netip"
	"time"

	"github.com/holdfast/holdfast/internal/network/ipam"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// addresses holds reference counts of addresses and the latest allocation in each subnet.
type addresses struct{ blocks map[netip.Prefix]*block }

// block holds the addresses of one fixed-size prefix. See blockOf.
type block struct {
	used   [1 << (32 - ipam.SubnetBits)]int16
	last   netip.Addr
	newest time.Time // when last was allocated
}

func newAddresses() *addresses { return &addresses{blocks: make(map[netip.Prefix]*block)} }

// at returns the block of an IPv4 address and its index there. Other addresses are never in use.
func (a *addresses) at(addr netip.Addr) (b *block, i int) {
	if !addr.Is4() {
		return new(block), 0
	}
	prefix := blockOf(addr)
	if b = a.blocks[prefix]; b == nil {
		b = new(block)
		a.blocks[prefix] = b
	}
	bytes := addr.As4()
	return b, int(binary.BigEndian.Uint32(bytes[:])) & (len(b.used) - 1)
}

func (a *addresses) taken(addr netip.Addr) bool {
	b, i := a.at(addr)
	return b.used[i] > 0
}

// take adds by to the reference count of addr.
func (a *addresses) take(addr netip.Addr, by int) {
	b, i := a.at(addr)
	b.used[i] += int16(by)
}

// usedAddresses returns the addresses of services and live replicas, and static addresses in specs.
func usedAddresses(snap *store.Snapshot) *addresses {
	a := reservedAddresses(snap)
	for id, r := range snap.Replicas.All("") {
		st, reported := snap.Statuses.Get(id)
		a.countReplica(r, reported && st.State.Ended(), 1)
	}
	return a
}

// reservedAddresses returns the addresses that are in use regardless of replicas.
func reservedAddresses(snap *store.Snapshot) *addresses {
	a := newAddresses()
	for _, s := range snap.Services.All("") {
		a.reserve(snap, s, 1)
	}
	return a
}

// reserve counts a service's VIPs and static addresses.
func (a *addresses) reserve(snap *store.Snapshot, s *holdfast.Service, by int) {
	for _, vip := range s.VIPs {
		a.take(vip, by)
	}
	for _, vip := range s.ReadOnlyVIPs {
		a.take(vip, by)
	}
	r, ok := snap.ReleaseOf(s)
	if !ok {
		return
	}
	for _, at := range r.Spec.Networks {
		if at.IPv4.IsValid() {
			a.take(at.IPv4, by)
		}
	}
}

// countReplica counts a replica's addresses, unless its node reported that it has ended.
func (a *addresses) countReplica(r *holdfast.Replica, ended bool, by int) {
	for _, addr := range r.Addresses {
		b, i := a.at(addr)
		if !ended {
			b.used[i] += int16(by)
		}
		if !r.Created.Before(b.newest) {
			b.newest, b.last = r.Created, addr
		}
	}
}

// blockOf approximates the subnet of addr. Subnets have this size unless the user chose another.
func blockOf(addr netip.Addr) netip.Prefix {
	p, err := addr.Prefix(ipam.SubnetBits)
	if err != nil {
		return netip.Prefix{}
	}
	return p
}

// allocate chooses an address on each network for a replica of spec. The addresses are not reserved
// until countReplica is called.
func (a *addresses) allocate(app *holdfast.App, spec *holdfast.Spec) (map[string]netip.Addr, error) {
	if spec.NetworkMode != "" || len(spec.Networks) == 0 {
		return nil, nil
	}
	out := make(map[string]netip.Addr, len(spec.Networks))
	for _, at := range spec.Networks {
		if at.IPv4.IsValid() {
			out[at.Network] = at.IPv4
			continue
		}
		subnet := app.Networks[at.Network].Subnet
		b, _ := a.at(subnet.Addr())
		hint := b.last
		if hint.IsValid() {
			hint = hint.Next()
		}
		addr, err := ipam.AllocateAddr(subnet, a.taken, hint)
		if err != nil {
			return nil, holdfast.Errorf(holdfast.ErrUnavailable, "network %s: %w", at.Network, err)
		}
		out[at.Network] = addr
	}
	return out, nil
}
