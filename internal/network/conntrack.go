package network

import (
	"encoding/binary"
	"errors"
	"net/netip"

	"github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// flow is an entry of the kernel's conntrack table.
type flow struct {
	protocol byte
	client   netip.AddrPort
	origDst  netip.AddrPort // original destination
	server   netip.AddrPort // destination after NAT
	closed   bool           // closed by both ends
}

const conntrack = unix.NFNL_SUBSYS_CTNETLINK << 8

// eachFlow yields each flow with its netlink message. It parses in place, because a busy node has
// about 100,000 flows and the next table waits for the scan. The library's decoder takes a second
// for half as many.
func eachFlow(yield func(f flow, entry []byte) bool) error {
	list := nl.NewNetlinkRequest(conntrack|nl.IPCTNL_MSG_CT_GET, unix.NLM_F_DUMP)
	list.AddData(&nl.Nfgenmsg{NfgenFamily: unix.AF_INET})
	return list.ExecuteIter(unix.NETLINK_NETFILTER, 0, func(entry []byte) bool {
		return yield(parseFlow(entry[nl.SizeofNfgenmsg:]), entry)
	})
}

// deleteFlows deletes the conntrack entries for which stale returns true.
func deleteFlows(stale func(flow) bool) error {
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	var failed error
	err = eachFlow(func(f flow, entry []byte) bool {
		if !stale(f) {
			return true
		}
		header := netlink.Header{Type: conntrack | nl.IPCTNL_MSG_CT_DELETE, Flags: netlink.Request | netlink.Acknowledge}
		if _, err := conn.Execute(netlink.Message{Header: header, Data: entry}); !errors.Is(err, unix.ENOENT) {
			failed = err
		}
		return failed == nil
	})
	return errors.Join(err, failed)
}

// parseFlow reads the attributes of include/uapi/linux/netfilter/nfnetlink_conntrack.h.
func parseFlow(attrs []byte) flow {
	there, back := attribute(attrs, nl.CTA_TUPLE_ORIG), attribute(attrs, nl.CTA_TUPLE_REPLY)
	f := flow{
		client:  endOf(there, nl.CTA_IP_V4_SRC, nl.CTA_PROTO_SRC_PORT),
		origDst: endOf(there, nl.CTA_IP_V4_DST, nl.CTA_PROTO_DST_PORT),
		server:  endOf(back, nl.CTA_IP_V4_SRC, nl.CTA_PROTO_SRC_PORT),
	}
	if protocol := attribute(there, nl.CTA_TUPLE_PROTO, nl.CTA_PROTO_NUM); len(protocol) == 1 {
		f.protocol = protocol[0]
	}
	state := attribute(attrs, nl.CTA_PROTOINFO, nl.CTA_PROTOINFO_TCP, nl.CTA_PROTOINFO_TCP_STATE)
	f.closed = len(state) == 1 && state[0] == nl.TCP_CONNTRACK_TIME_WAIT
	return f
}

// endOf returns one end of a tuple; its port is 0 where the protocol has none.
func endOf(tuple []byte, addrType, portType uint16) netip.AddrPort {
	addr, _ := netip.AddrFromSlice(attribute(tuple, nl.CTA_TUPLE_IP, addrType))
	var port [2]byte
	copy(port[:], attribute(tuple, nl.CTA_TUPLE_PROTO, portType))
	return netip.AddrPortFrom(addr, binary.BigEndian.Uint16(port[:]))
}

// attribute returns the value at a path of types in nested netlink attributes, or nil.
func attribute(attrs []byte, path ...uint16) []byte {
	for len(path) > 0 {
		if len(attrs) < unix.NLA_HDRLEN {
			return nil
		}
		size, kind := int(binary.NativeEndian.Uint16(attrs)), binary.NativeEndian.Uint16(attrs[2:])&nl.NLA_TYPE_MASK
		switch {
		case size < unix.NLA_HDRLEN || size > len(attrs):
			return nil
		case kind == path[0]:
			attrs, path = attrs[unix.NLA_HDRLEN:size], path[1:]
		default:
			attrs = attrs[min(len(attrs), (size+unix.NLA_ALIGNTO-1)&^(unix.NLA_ALIGNTO-1)):]
		}
	}
	return attrs
}
