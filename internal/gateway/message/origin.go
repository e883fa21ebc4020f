package message

import (
	"net/netip"
	"strings"
)

// Origin is who sent a request, and how.
type Origin struct {
	Client  netip.AddrPort // the port is 0 if a proxy did not report it
	Secure  bool           // the client uses HTTPS
	Proxied bool           // a trusted proxy reported the scheme
}

// Scheme returns the URL scheme that the client uses.
func (o Origin) Scheme() string {
	if o.Secure {
		return "https"
	}
	return "http"
}

// Forwarded returns the origin that a trusted proxy at o.Client reports. forwardedFor and forwardedProto are the lines of
// X-Forwarded-For and X-Forwarded-Proto. The result does not refer to them.
//
// Each proxy appends its peer to X-Forwarded-For, so the client is the last address that is not trusted. Anything before it may be
// forged. If that entry is not an address, the client is 0.0.0.0, so that it does not inherit the proxy's access.
func (o Origin) Forwarded(trusted func(netip.Addr) bool, forwardedFor, forwardedProto []string) Origin {
	_, proto := cutLast(strings.Join(forwardedProto, ","))
	switch strings.ToLower(proto) {
	case "https", "wss":
		o.Secure, o.Proxied = true, true
	case "http", "ws":
		o.Secure, o.Proxied = false, true
	}
	for hops := strings.Join(forwardedFor, ","); hops != "" && trusted(o.Client.Addr()); {
		var hop string
		hops, hop = cutLast(hops)
		client, ok := parseHop(hop)
		if !ok {
			o.Client = netip.AddrPortFrom(netip.IPv4Unspecified(), 0)
			break
		}
		o.Client = client
	}
	return o
}

// cutLast splits the last element off a comma-separated list.
func cutLast(list string) (rest, last string) {
	i := strings.LastIndexByte(list, ',')
	return list[:max(i, 0)], strings.Trim(list[i+1:], " \t")
}

// parseHop parses an address with or without a port.
func parseHop(text string) (_ netip.AddrPort, ok bool) {
	if strings.Contains(text, "%") { // a zone is arbitrary text
		return netip.AddrPort{}, false
	}
	if addr, err := netip.ParseAddr(text); err == nil {
		return netip.AddrPortFrom(addr.Unmap(), 0), true
	}
	at, err := netip.ParseAddrPort(text)
	return netip.AddrPortFrom(at.Addr().Unmap(), at.Port()), err == nil
}
