package validate

import (
	"slices"
	"strings"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Network checks a network.
func Network(at At, n holdfast.Network) {
	if !slices.Contains([]string{"", "bridge", "overlay", "default"}, n.Driver) {
		at.Key("driver").cannot("driver %q is not supported: only bridge and overlay are. "+
			"Remove it, or use network_mode: host to give a service the node's addresses", n.Driver)
	}
	if n.Name == "" {
		at.Key("name").bad("is empty")
	}
	switch in := at.Key("ipam", "config", 0, "subnet"); {
	case !n.Subnet.IsValid():
	case !n.Subnet.Addr().Is4() || n.Subnet != n.Subnet.Masked():
		in.bad("%q is not a subnet such as 10.5.0.0/24", n.Subnet)
	case n.Subnet.Bits() > 29:
		in.bad("%s is too small: use at least a /29", n.Subnet)
	}
}

// Port checks a published port.
func Port(at At, p holdfast.Port) {
	if p.Target == 0 {
		at.bad("target 0 is not a port: 1 to 65535")
	}
	if p.Protocol == "sctp" {
		at.cannot("protocol sctp is not supported: use tcp or udp")
	} else if p.Protocol != "tcp" && p.Protocol != "udp" {
		at.bad("unknown protocol %q: use tcp or udp", p.Protocol)
	}
	if p.Mode != "ingress" && p.Mode != "host" {
		at.bad("unknown mode %q: use ingress or host", p.Mode)
	}
	if p.HostIP != "" && !isIP(p.HostIP) {
		at.bad("host address %q is not an IP address", p.HostIP)
	}
	if p.Last < p.First || p.First == 0 && p.Last != 0 {
		at.bad("published %d-%d is not a range of ports", p.First, p.Last)
	}
	if p.PerReplica && (p.First == 0 || p.Published != 0 && p.Published != p.First) {
		at.bad("a port for each replica needs a range that starts with the published port")
	}
}

// portRanges checks that each replica can have a port of its own.
func portRanges(at At, s *holdfast.Spec) {
	ports, most := s.PortSlots(), s.Replicas
	if s.Scale != nil {
		most = max(most, s.Scale.Max)
	}
	if s.Fleet != nil {
		most = s.Fleet.Size.Max
	}
	switch {
	case ports == 0:
	case s.Mode != holdfast.Replicated || s.Database != nil:
		at.Key("ports").bad("only the replicas of a replicated service that is not a database can each have a port")
	case most > ports:
		advice := "publish one port for all"
		if s.Fleet != nil {
			advice = "lower the fleet's max"
		}
		at.Key("ports").bad("each replica gets its own port of a range, but there are %d ports for up to %d replicas: widen the range, or %s", ports, most, advice)
	}
}

func drain(at At, s *holdfast.Spec) {
	if s.Drain == nil || s.OneOff != nil {
		return
	}
	at.Duration(*s.Drain)
	if !s.KeepsClients() {
		at.bad("requires a published TCP or UDP port in mode ingress that is not HTTP, and does not apply to jobs, replicated databases and owned sessions: use stop_grace_period")
	}
}

func networking(at At, s *holdfast.Spec) {
	if mode := s.NetworkMode; mode != "" {
		if mode != "host" && mode != "none" && !strings.HasPrefix(mode, "service:") {
			at.Key("network_mode").bad("unknown mode %q: use host, none or service:<name>, or networks", mode)
		}
		if len(s.Networks)+len(s.Ports) > 0 {
			at.Key("network_mode").bad("cannot be used together with networks or ports")
		}
		if len(s.Routes) > 0 {
			at.Key("x-holdfast", "route").bad("requires the service to have its own network: cannot be used with network_mode %s", mode)
		}
	}
	at.Key("deploy", "endpoint_mode").oneOf("mode", s.EndpointMode, "vip", "dnsrr")
	if s.Hostname != "" && !Hostname(holdfast.ExamplePlaceholders.Expand(s.Hostname)) {
		at.Key("hostname").bad("%q is not a host name: use letters, digits, - and dots, at most 63 characters per label", s.Hostname)
	}
	if name := s.ContainerName; name != "" && !Hostname(name) {
		at.Key("container_name").bad("%q is not a valid DNS name", name)
	} else if name != "" && MultiReplica(s) {
		at.Key("container_name").bad("names a single container, but the service can have several replicas: remove it, or use networks.*.aliases")
	}
	for i, p := range s.Expose {
		if why := exposeProblem(p); why != "" {
			at.Key("expose", i).Item(p).bad("%s", why)
		}
	}
	for _, a := range s.Networks {
		for i, alias := range a.Aliases {
			at.Key("networks", a.Network, "aliases", i).Item(alias).hostname(alias)
		}
		if in := at.Key("networks", a.Network, "ipv4_address"); a.IPv4.Is6() {
			in.bad("%q is not an IPv4 address", a.IPv4)
		} else if a.IPv4.IsValid() && MultiReplica(s) {
			in.bad("is the address of a single replica, but the service can have several")
		}
	}
	for _, entry := range s.ExtraHosts {
		host, ip, _ := strings.Cut(entry, "=")
		if !isIP(ip) {
			at.Key("extra_hosts", host).bad("%q is not an IP address, nor host-gateway", ip)
		}
		if !Hostname(host) {
			at.Key("extra_hosts", host).bad("%q is not a host name", host)
		}
	}
	for i, server := range s.DNS.Servers {
		if !isIP(server) {
			at.Key("dns", i).Item(server).bad("%q is not an IP address", server)
		}
	}
}

// subnets rejects a static address on a network whose subnet is allocated automatically.
func subnets(at At, s *holdfast.Spec, networks map[string]holdfast.Network) {
	for _, a := range s.Networks {
		if n, ok := networks[a.Network]; ok && a.IPv4.IsValid() && !n.External && !n.Subnet.IsValid() {
			at.Key("networks", a.Network, "ipv4_address").bad("network %s has no subnet: give it one under ipam.config", a.Network)
		}
	}
}

// MultiReplica reports whether more than one replica of s may run.
func MultiReplica(s *holdfast.Spec) bool {
	return s.Mode == holdfast.Global || s.Replicas > 1 || s.Scale != nil && s.Scale.Max > 1 || s.Fleet != nil && s.Fleet.Size.Max > 1
}

// proxyProtocol rejects proxy_protocol if no published port could use it.
func proxyProtocol(at At, s *holdfast.Spec) {
	at.Key("x-holdfast", "proxy_protocol").oneOf("version", s.ProxyProtocol, "v1", "v2")
	if s.ProxyProtocol != "v1" && s.ProxyProtocol != "v2" || s.OneOff != nil {
		return
	}
	at = at.Key("x-holdfast", "proxy_protocol")
	if slices.ContainsFunc(s.Ports, func(p holdfast.Port) bool { return p.Protocol == "tcp" && p.Mode == "host" }) {
		at.cannot("does not apply to ports in mode host, which already preserve the client address: publish them in mode ingress")
	}
	if s.Sessions != nil && s.Sessions.By.Flow {
		if s.ProxyProtocol == "v1" {
			at.bad("v1 supports only TCP: use v2 for UDP sessions by flow")
		}
		return
	}
	if !slices.ContainsFunc(s.Ports, func(p holdfast.Port) bool { return isRelayed(s, p) }) {
		at.bad("requires a published TCP port that is not HTTP: HTTP requests carry X-Forwarded-For")
	}
}

// clientConnections rejects client_connections if no published port could use it.
func clientConnections(at At, s *holdfast.Spec) {
	between(at.Key("x-holdfast", "client_connections"), s.ClientConnections, 0, MaxCount)
	if s.ClientConnections == 0 || s.OneOff != nil {
		return
	}
	if !slices.ContainsFunc(s.Ports, func(p holdfast.Port) bool {
		return p.Mode == "ingress" && (p.Protocol == "udp" || isRelayed(s, p))
	}) {
		at.Key("x-holdfast", "client_connections").bad("requires a published port in mode ingress that is not HTTP: " +
			"for routes, use rate_limit")
	}
}

// isRelayed reports whether the gateway relays p as a byte stream instead of HTTP.
func isRelayed(s *holdfast.Spec, p holdfast.Port) bool {
	if p.Protocol != "tcp" || p.Mode == "host" {
		return p.Protocol == "tcp" // callers check the mode separately
	}
	return !s.SpeaksHTTP(p)
}
