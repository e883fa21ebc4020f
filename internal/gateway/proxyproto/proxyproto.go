// Package proxyproto reads and writes the headers of HAProxy's PROXY protocol, versions 1 and 2
// (https://www.haproxy.org/download/2.9/doc/proxy-protocol.txt). A proxy sends the header at the
// start of a connection to pass on the client's address.
//
// May import only the standard library.
package proxyproto

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"strconv"
)

// Version is a protocol version, as written in a Compose file.
type Version string

// Versions. None sends no header.
const (
	None Version = ""
	V1   Version = "v1" // a line of text
	V2   Version = "v2" // binary
)

// Header holds a connection's original source and destination. From is invalid for a proxy's own
// connection or a non-TCP one; the socket's addresses apply then.
type Header struct{ From, To netip.AddrPort }

// MaxSize is the length of the longest header that Parse takes.
const MaxSize = 4 << 10

// Errors of Parse.
var (
	ErrNone      = errors.New("the connection does not begin with a PROXY protocol header")
	ErrMalformed = errors.New("malformed PROXY protocol header")
)

const (
	textStart = "PROXY "
	signature = "\r\n\r\n\x00\r\nQUIT\n"
	maxLine   = 107
	fixed     = len(signature) + 4

	commandLocal = 0x20 // version 2 and command
	commandProxy = 0x21
	overTCP4     = 0x11 // family and transport
	overTCP6     = 0x21
	overUDP      = 1 // added to the TCP values
	sizeTCP4     = 12
	sizeTCP6     = 36
)

// Append appends the header for a connection with the given addresses. Mixed address families are
// written as IPv6. An invalid from marks the connection as the proxy's own.
func Append(dst []byte, v Version, from, to netip.AddrPort) []byte {
	from, to = unmap(from), unmap(to)
	switch v {
	case V1:
		return appendText(dst, from, to)
	case V2:
		return appendBinary(dst, from, to, 0)
	}
	return dst
}

// AppendDatagram appends the version 2 header for a datagram with the given addresses.
func AppendDatagram(dst []byte, from, to netip.AddrPort) []byte {
	return appendBinary(dst, unmap(from), unmap(to), overUDP)
}

func unmap(a netip.AddrPort) netip.AddrPort { return netip.AddrPortFrom(a.Addr().Unmap(), a.Port()) }

func appendText(dst []byte, from, to netip.AddrPort) []byte {
	if !from.IsValid() || !to.IsValid() {
		return append(dst, "PROXY UNKNOWN\r\n"...)
	}
	family, source, target := "PROXY TCP4 ", from.Addr(), to.Addr()
	if !source.Is4() || !target.Is4() {
		family, source, target = "PROXY TCP6 ", netip.AddrFrom16(source.As16()), netip.AddrFrom16(target.As16())
	}
	dst = append(dst, family...)
	dst = append(source.AppendTo(dst), ' ')
	dst = append(target.AppendTo(dst), ' ')
	dst = append(strconv.AppendUint(dst, uint64(from.Port()), 10), ' ')
	return append(strconv.AppendUint(dst, uint64(to.Port()), 10), "\r\n"...)
}

func appendBinary(dst []byte, from, to netip.AddrPort, transport byte) []byte {
	dst = append(dst, signature...)
	switch {
	case !from.IsValid() || !to.IsValid():
		return append(dst, commandLocal, 0, 0, 0)
	case from.Addr().Is4() && to.Addr().Is4():
		dst = append(dst, commandProxy, overTCP4+transport, 0, sizeTCP4)
		source, target := from.Addr().As4(), to.Addr().As4()
		dst = append(append(dst, source[:]...), target[:]...)
	default:
		dst = append(dst, commandProxy, overTCP6+transport, 0, sizeTCP6)
		source, target := from.Addr().As16(), to.Addr().As16()
		dst = append(append(dst, source[:]...), target[:]...)
	}
	dst = binary.BigEndian.AppendUint16(dst, from.Port())
	return binary.BigEndian.AppendUint16(dst, to.Port())
}
