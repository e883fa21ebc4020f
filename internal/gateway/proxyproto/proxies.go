package proxyproto

import "net/netip"

// Proxies are the address prefixes of trusted proxies, whose connections start with a header.
type Proxies []netip.Prefix

// Has reports whether addr is one of the proxies.
func (p Proxies) Has(addr netip.Addr) bool {
	if len(p) == 0 {
		return false
	}
	addr = addr.Unmap().WithZone("")
	for _, prefix := range p {
		if prefix.Contains(addr) {
			return true
		}
	}
	return false
}
