package network

import (
	"net/netip"
	"slices"

	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// This file has the building blocks of rules. A key with several fields is loaded into consecutive
// 32-bit registers. firstReg is the name for the first one that all instructions accept.
const firstReg = unix.NFT_REG_1

// reg returns the register of field i of a key of 4-byte fields.
func reg(i int) uint32 {
	if i == 0 {
		return firstReg
	}
	return unix.NFT_REG32_00 + uint32(i)
}

// load is one field of a key: it puts its value into register r.
type load func(r uint32) expr.Any

// ipHeader loads size bytes of the IP header.
func ipHeader(offset, size uint32) load {
	return func(r uint32) expr.Any {
		return &expr.Payload{DestRegister: r, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: size}
	}
}

// transportField loads two bytes of the transport header.
func transportField(offset uint32) load {
	return func(r uint32) expr.Any {
		return &expr.Payload{DestRegister: r, Base: expr.PayloadBaseTransportHeader, Offset: offset, Len: 2}
	}
}

var (
	saddr, daddr = ipHeader(12, 4), ipHeader(16, 4)
	sport, dport = transportField(0), transportField(2)
)

func l4proto(r uint32) expr.Any { return &expr.Meta{Key: expr.MetaKeyL4PROTO, Register: r} }

// oneOf loads a random number below n, in host byte order.
func oneOf(n int) load {
	return func(r uint32) expr.Any {
		return &expr.Numgen{Register: r, Modulus: uint32(n), Type: unix.NFT_NG_RANDOM}
	}
}

func key(fields ...load) []expr.Any {
	out := make([]expr.Any, len(fields))
	for i, f := range fields {
		out[i] = f(reg(i))
	}
	return out
}

// in matches when the key is in the set.
func in(set string, fields ...load) []expr.Any {
	return append(key(fields...), &expr.Lookup{SourceRegister: firstReg, SetName: set})
}

// notIn matches when the key is not in the set.
func notIn(set string, fields ...load) []expr.Any {
	return append(key(fields...), &expr.Lookup{SourceRegister: firstReg, SetName: set, Invert: true})
}

// verdictOf applies the map's verdict for the key, if it has one.
func verdictOf(set string, fields ...load) []expr.Any {
	return append(key(fields...), &expr.Lookup{SourceRegister: firstReg, SetName: set, DestRegister: unix.NFT_REG_VERDICT, IsDestRegSet: true})
}

// notFrom matches when the pair of source MAC and source address is not in the set. A MAC takes two
// registers. Packets from links without MAC addresses do not match.
func notFrom(set string) []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: firstReg, Base: expr.PayloadBaseLLHeader, Offset: 6, Len: 6},
		saddr(reg(2)),
		&expr.Lookup{SourceRegister: firstReg, SetName: set, Invert: true},
	}
}

func eq(l load, data []byte) []expr.Any {
	return []expr.Any{l(firstReg), &expr.Cmp{Op: expr.CmpOpEq, Register: firstReg, Data: data}}
}

func neq(l load, data []byte) []expr.Any {
	return []expr.Any{l(firstReg), &expr.Cmp{Op: expr.CmpOpNeq, Register: firstReg, Data: data}}
}

func iifname(r uint32) expr.Any { return &expr.Meta{Key: expr.MetaKeyIIFNAME, Register: r} }
func oifname(r uint32) expr.Any { return &expr.Meta{Key: expr.MetaKeyOIFNAME, Register: r} }

func isAddr(l load, a netip.Addr) []expr.Any { return eq(l, a.AsSlice()) }

// isLoopback matches 127.0.0.0/8.
func isLoopback(l load) []expr.Any {
	return []expr.Any{
		l(firstReg),
		&expr.Bitwise{SourceRegister: firstReg, DestRegister: firstReg, Len: 4, Mask: []byte{0xff, 0, 0, 0}, Xor: make([]byte, 4)},
		&expr.Cmp{Op: expr.CmpOpEq, Register: firstReg, Data: []byte{127, 0, 0, 0}},
	}
}

// isLocal matches what is sent to an address of the node.
func isLocal() []expr.Any {
	return eq(func(r uint32) expr.Any { return &expr.Fib{Register: r, ResultADDRTYPE: true, FlagDADDR: true} },
		binaryutil.NativeEndian.PutUint32(unix.RTN_LOCAL))
}

// isSpoofed matches packets that fail the reverse path check.
func isSpoofed() []expr.Any {
	return eq(func(r uint32) expr.Any {
		return &expr.Fib{Register: r, ResultOIF: true, FlagSADDR: true, FlagIIF: true}
	},
		make([]byte, 4))
}

func isProto(proto byte) []expr.Any { return eq(l4proto, []byte{proto}) }

func isPort(port uint16) []expr.Any { return eq(dport, binaryutil.BigEndian.PutUint16(port)) }

// isPortUnreachable matches an ICMP port unreachable message about a UDP packet to port. The UDP
// header follows the ICMP header and the original IP header.
func isPortUnreachable(port uint16) []expr.Any {
	typeAndCode, portIn := []byte{3, 3}, binaryutil.BigEndian.PutUint16(port)
	return slices.Concat(isProto(unix.IPPROTO_ICMP), eq(transportField(0), typeAndCode), eq(transportField(8+20+2), portIn))
}

// ctHas matches when conntrack field k has any of bits set.
func ctHas(k expr.CtKey, bits uint32) []expr.Any {
	return []expr.Any{
		&expr.Ct{Register: firstReg, Key: k},
		&expr.Bitwise{SourceRegister: firstReg, DestRegister: firstReg, Len: 4, Mask: binaryutil.NativeEndian.PutUint32(bits), Xor: make([]byte, 4)},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: firstReg, Data: make([]byte, 4)},
	}
}

const ipsDstNAT = 1 << 5 // IPS_DST_NAT of the kernel

func isKnown() []expr.Any {
	return ctHas(expr.CtKeySTATE, expr.CtStateBitESTABLISHED|expr.CtStateBitRELATED)
}
func isInvalid() []expr.Any    { return ctHas(expr.CtKeySTATE, expr.CtStateBitINVALID) }
func isRedirected() []expr.Any { return ctHas(expr.CtKeySTATUS, ipsDstNAT) }

func accept() []expr.Any { return []expr.Any{&expr.Verdict{Kind: expr.VerdictAccept}} }
func drop() []expr.Any   { return []expr.Any{&expr.Verdict{Kind: expr.VerdictDrop}} }

func jump(chain string) []expr.Any {
	return []expr.Any{&expr.Verdict{Kind: expr.VerdictJump, Chain: chain}}
}

// refuse rejects with ICMP "administratively prohibited", so that clients fail immediately.
func refuse() []expr.Any {
	return []expr.Any{&expr.Reject{Type: unix.NFT_REJECT_ICMP_UNREACH, Code: 13}}
}

func masquerade() []expr.Any { return []expr.Any{&expr.Masq{}} }

// priority loads the packet's priority, in which the gateway passes the client's IPv4 address.
func priority(r uint32) expr.Any { return &expr.Meta{Key: expr.MetaKeyPRIORITY, Register: r} }

// isForClient matches packets that the gateway sends on behalf of a client. Ordinary priorities are
// below 8, so on little-endian machines only their first byte is non-zero.
func isForClient() []expr.Any {
	return append(isAddr(saddr, Gateway),
		priority(firstReg),
		&expr.Bitwise{SourceRegister: firstReg, DestRegister: firstReg, Len: 4, Mask: []byte{0, 0xff, 0xff, 0xff}, Xor: make([]byte, 4)},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: firstReg, Data: make([]byte, 4)},
	)
}

// clientOption loads the client's address from the IP option in which another node's gateway passes it. See epoll.Origin.
var clientOption = ipHeader(24, 4)

// hasClientOption matches packets whose header has 28 bytes and that option.
func hasClientOption() []expr.Any {
	return append(eq(ipHeader(0, 1), []byte{0x47}), eq(ipHeader(20, 4), []byte{1, 1, 30, 6})...)
}

func snatToClient(client load) []expr.Any {
	return []expr.Any{client(firstReg), &expr.NAT{Type: expr.NATTypeSourceNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: firstReg}}
}

func snatTo(a netip.Addr) []expr.Any {
	return []expr.Any{
		&expr.Immediate{Register: firstReg, Data: a.AsSlice()},
		&expr.NAT{Type: expr.NATTypeSourceNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: firstReg},
	}
}

// dnatToAddr redirects the flow to one address and port.
func dnatToAddr(to netip.AddrPort) []expr.Any {
	return []expr.Any{
		&expr.Immediate{Register: reg(0), Data: to.Addr().AsSlice()},
		&expr.Immediate{Register: reg(1), Data: binaryutil.BigEndian.PutUint16(to.Port())},
		&expr.NAT{Type: expr.NATTypeDestNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: reg(0), RegProtoMin: reg(1), Specified: true},
	}
}

// dnatTo redirects the flow to the map's value for the key: an address, or an address and a port.
func dnatTo(set string, withPort bool, fields ...load) []expr.Any {
	nat := &expr.NAT{Type: expr.NATTypeDestNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: reg(0)}
	if withPort {
		nat.RegProtoMin, nat.Specified = reg(1), true
	}
	lookup := &expr.Lookup{SourceRegister: firstReg, SetName: set, DestRegister: firstReg, IsDestRegSet: true}
	return append(key(fields...), lookup, nat)
}
