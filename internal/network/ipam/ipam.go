// Package ipam allocates subnets and addresses. It is pure: the caller tracks which are in use. It
// imports only the standard library.
package ipam

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"net/netip"
	"slices"
)

// Pool is the default range for subnets. It holds 252 networks of 4094 addresses.
var Pool = netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 208, 0, 0}), 12)

// spare is the fallback range for hosts whose own networks cover all of Pool.
var spare = netip.PrefixFrom(netip.AddrFrom4([4]byte{172, 16, 0, 0}), 12)

// Nodes is the range for node addresses. It is the end of Pool, and no subnet is allocated from it.
var Nodes = netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 223, 192, 0}), 18)

// SubnetBits is the prefix length of an allocated subnet.
const SubnetBits = 20

// ErrFull means that the range is exhausted.
var ErrFull = errors.New("address space is exhausted")

// AllocateSubnet returns the lowest /SubnetBits in pool that overlaps neither Nodes nor used. It
// returns ErrFull if there is none, and another error if pool is not an IPv4 prefix large enough
// for a subnet.
func AllocateSubnet(pool netip.Prefix, used []netip.Prefix) (netip.Prefix, error) {
	if !pool.IsValid() || !pool.Addr().Is4() || pool.Bits() > SubnetBits {
		return netip.Prefix{}, fmt.Errorf("allocate subnet: %s is not an IPv4 prefix of at most /%d", pool, SubnetBits)
	}
	first, last := bounds(pool.Masked())
	const size = 1 << (32 - SubnetBits)
	for at := uint64(first); at <= uint64(last); at += size {
		candidate := netip.PrefixFrom(addr(uint32(at)), SubnetBits)
		taken, free := overlapping(candidate, append(used[:len(used):len(used)], Nodes))
		if free {
			return candidate, nil
		}
		if _, end := bounds(taken.Masked()); uint64(end) > at+size {
			at = uint64(end) + 1 - size // skip to the end of a large used prefix; both are aligned
		}
	}
	return netip.Prefix{}, fmt.Errorf("allocate subnet of %s: %w", pool, ErrFull)
}

// AllocateAvoiding allocates a subnet that also avoids foreign, from Pool or else from another
// private range. If foreign covers both, as a VPN route to all private addresses does, it avoids
// only the prefixes smaller than Pool.
func AllocateAvoiding(used, foreign []netip.Prefix) (netip.Prefix, error) {
	all := slices.Concat(used, foreign)
	for _, pool := range []netip.Prefix{Pool, spare} {
		if subnet, err := AllocateSubnet(pool, all); err == nil {
			return subnet, nil
		}
	}
	small := slices.DeleteFunc(slices.Clone(foreign), func(p netip.Prefix) bool { return p.Bits() <= Pool.Bits() })
	return AllocateSubnet(Pool, slices.Concat(used, small))
}

func overlapping(candidate netip.Prefix, used []netip.Prefix) (taken netip.Prefix, free bool) {
	for _, u := range used {
		if u.IsValid() && u.Overlaps(candidate) {
			return u, false
		}
	}
	return netip.Prefix{}, true
}

// AllocateAddr returns a free address in subnet for a replica. It searches upwards from hint and
// wraps around, so passing the latest allocation as hint delays reuse. If hint is invalid or
// outside subnet, it starts at the low end. It never returns the first or last address of subnet.
// It returns ErrFull if all are used.
func AllocateAddr(subnet netip.Prefix, used func(netip.Addr) bool, hint netip.Addr) (netip.Addr, error) {
	first, last, err := usable(subnet)
	if err != nil {
		return netip.Addr{}, err
	}
	start := first
	if hint.Is4() {
		if h := number(hint); h >= first && h <= last {
			start = h
		}
	}
	for i, n := uint32(0), last-first+1; i < n; i++ {
		if a := addr(first + (start-first+i)%n); !used(a) {
			return a, nil
		}
	}
	return netip.Addr{}, fmt.Errorf("allocate address of %s: %w", subnet, ErrFull)
}

// AllocateVIP returns the highest free address in subnet, so that VIPs grow downwards towards the
// replicas. It returns ErrFull if all are used.
func AllocateVIP(subnet netip.Prefix, used func(netip.Addr) bool) (netip.Addr, error) {
	first, last, err := usable(subnet)
	if err != nil {
		return netip.Addr{}, err
	}
	for at := last; at >= first; at-- {
		if a := addr(at); !used(a) {
			return a, nil
		}
	}
	return netip.Addr{}, fmt.Errorf("allocate service address of %s: %w", subnet, ErrFull)
}

// AllocateNode returns an address in Nodes for the node id. The result is stable unless another
// node has that address. It returns ErrFull if all are used.
func AllocateNode(id string, used func(netip.Addr) bool) (netip.Addr, error) {
	h := fnv.New32a()
	_, _ = h.Write([]byte(id))
	first, last, err := usable(Nodes)
	if err != nil {
		return netip.Addr{}, err
	}
	return AllocateAddr(Nodes, used, addr(first+h.Sum32()%(last-first+1)))
}

// usable returns the lowest and highest allocatable address of subnet.
func usable(subnet netip.Prefix) (first, last uint32, err error) {
	if !subnet.IsValid() || !subnet.Addr().Is4() || subnet.Bits() > 30 {
		return 0, 0, fmt.Errorf("allocate address: %s is not an IPv4 subnet of at least 4 addresses", subnet)
	}
	first, last = bounds(subnet.Masked())
	return first + 1, last - 1, nil
}

func bounds(p netip.Prefix) (first, last uint32) {
	first = number(p.Addr())
	return first, first | uint32(1<<(32-p.Bits())-1)
}

func number(a netip.Addr) uint32 {
	b := a.As4()
	return binary.BigEndian.Uint32(b[:])
}

func addr(n uint32) netip.Addr {
	var b [4]byte
	binary.BigEndian.PutUint32(b[:], n)
	return netip.AddrFrom4(b)
}
