package compose

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (e *entry) network() {
	c := &e.c
	e.networkMode()
	if e.spec.NetworkMode == "" {
		for _, key := range sortedKeys(c.Networks) {
			e.attach(key, c.Networks[key])
		}
		e.containerName()
	}
	e.extraHosts()
	e.dns()
	if c.Deploy != nil {
		e.spec.EndpointMode = c.Deploy.EndpointMode
	}
	fill(e, "endpointMode", &e.spec.EndpointMode, "vip", e.spec.EndpointMode != "")
	e.spec.Expose = c.Expose
}

func (e *entry) networkMode() {
	mode := ownMode(e.project, e.c.NetworkMode)
	service, isService := strings.CutPrefix(mode, "service:")
	switch {
	case mode == "":
		return
	case mode == "bridge" || mode == "default":
		e.remark(at("network_mode"), "%q is treated as the app's default network", mode)
		e.c.Networks = map[string]*types.ServiceNetworkConfig{defaultNetwork: nil}
		if _, ok := e.project.Networks[defaultNetwork]; !ok {
			e.project.Networks = cloneWith(e.project.Networks, defaultNetwork, types.NetworkConfig{Name: e.project.Name + "_" + defaultNetwork})
		}
		return
	case mode == "host" || mode == "none":
	case isService:
		e.checkNetworkOf(service)
	case strings.HasPrefix(mode, "container:"):
		e.cannot(at("network_mode"), "no service has this container_name, and containers outside the app cannot be joined: use service:<name>")
	}
	if e.sets("networks") {
		e.bad(at("networks"), "cannot be used together with network_mode: use only one")
	}
	e.spec.NetworkMode = mode
}

// ownMode rewrites a network mode container:NAME to service:NAME if the container belongs to the
// project.
func ownMode(project *types.Project, mode string) string {
	if container, ok := strings.CutPrefix(mode, "container:"); ok {
		for name, service := range project.Services {
			if container == service.ContainerName || container == project.Name+"-"+name+"-1" { // Docker Compose's container name
				return "service:" + name
			}
		}
	}
	return mode
}

func (e *entry) checkNetworkOf(service string) {
	_, ok := e.project.Services[service]
	switch {
	case !ok:
		e.bad(at("network_mode"), "no service %q%s", service, didYouMean(service, sortedKeys(e.project.Services)))
	case service == e.name:
		e.bad(at("network_mode"), "refers to the service itself")
	}
}

// attach puts the entry on a network.
func (e *entry) attach(key string, c *types.ServiceNetworkConfig) {
	a := holdfast.Attachment{Network: key}
	n, declared := e.project.Networks[key]
	if !declared {
		e.bad(at("networks", key), "network %q is not declared: add it under the top-level networks%s", key,
			didYouMean(key, sortedKeys(e.project.Networks)))
		return
	}
	if c != nil {
		a.Aliases, a.Priority = slices.Sorted(slices.Values(c.Aliases)), c.Priority
		a.Aliases = slices.Compact(a.Aliases)
		a.IPv4 = e.fixedAddress(key, c.Ipv4Address, n)
	}
	e.spec.Networks = append(e.spec.Networks, a)
}

// fixedAddress checks ipv4_address against the network's subnet.
func (e *entry) fixedAddress(key, text string, n types.NetworkConfig) netip.Addr {
	if text == "" {
		return netip.Addr{}
	}
	where := at("networks", key, "ipv4_address")
	a := addr(text)
	subnet, err := netip.ParsePrefix(firstSubnet(n))
	switch {
	case !a.Is4():
		e.bad(where, "%q is not an IPv4 address", text)
	case bool(n.External):
		// the subnet is in the other app, and is checked at deploy
	case firstSubnet(n) == "":
		e.bad(where, "network %s has no subnet: give it one under ipam.config", key)
	case err == nil && !subnet.Contains(a):
		e.bad(where, "%s is not in the network's subnet %s", text, subnet)
	}
	return a
}

// firstSubnet is the network's IPv4 subnet, or "".
func firstSubnet(n types.NetworkConfig) string {
	for _, pool := range n.Ipam.Config {
		if pool != nil && pool.Subnet != "" && !isIPv6(pool.Subnet) {
			return pool.Subnet
		}
	}
	return ""
}

func isIPv6(subnet string) bool {
	prefix, err := netip.ParsePrefix(subnet)
	return err == nil && prefix.Addr().Is6()
}

// containerName makes container_name a DNS name of the one replica.
func (e *entry) containerName() {
	name := e.c.ContainerName
	if name == "" {
		return
	}
	e.spec.ContainerName = name
	if validate.Hostname(name) { // otherwise package validate reports it
		e.addAlias(name)
	}
}

// addAlias adds a DNS name on all of the entry's networks.
func (e *entry) addAlias(name string) {
	for i := range e.spec.Networks {
		a := &e.spec.Networks[i]
		if name != e.name && !slices.Contains(a.Aliases, name) {
			a.Aliases = slices.Sorted(slices.Values(append(a.Aliases, name)))
		}
	}
}

func (e *entry) extraHosts() {
	for _, host := range sortedKeys(e.c.ExtraHosts) {
		for _, ip := range e.c.ExtraHosts[host] {
			ip = strings.Trim(ip, "[]")
			if ip == "host-gateway" {
				ip = holdfast.HostGateway
			}
			e.spec.ExtraHosts = append(e.spec.ExtraHosts, host+"="+ip)
		}
	}
}

func (e *entry) dns() {
	c := &e.c
	servers := slices.DeleteFunc(slices.Clone(c.DNS), func(s string) bool { return s == holdfast.DockerResolver }) // it is always asked first
	e.spec.DNS = holdfast.DNS{Servers: servers, Search: c.DNSSearch, Options: c.DNSOpts}
}

// networks returns the networks that entries are attached to.
func (l *loading) networks(all []*entry) map[string]holdfast.Network {
	used := map[string]bool{}
	for _, e := range all {
		for _, a := range e.spec.Networks {
			used[a.Network] = true
		}
	}
	out := map[string]holdfast.Network{}
	for _, key := range sortedKeys(l.project.Networks) {
		if !used[key] {
			uses := func(s types.ServiceConfig) bool { _, ok := s.Networks[key]; return ok }
			if key != defaultNetwork && !l.anyDisabled(uses) {
				l.note(keyPath{"networks", key}, "", "no service uses it, so it is not created")
			}
			continue
		}
		out[key] = l.networkOf(key, l.project.Networks[key])
		validate.Network(l.rulesAt(keyPath{"networks", key}), out[key])
	}
	l.checkSubnets(out)
	return out
}

// closingOptions maps the Docker bridge options that can restrict traffic to their unrestricted
// value.
var closingOptions = map[string]string{
	"com.docker.network.bridge.enable_icc":           "true",
	"com.docker.network.bridge.enable_ip_masquerade": "true",
	"com.docker.network.bridge.host_binding_ipv4":    "0.0.0.0",
	"com.docker.network.bridge.gateway_mode_ipv4":    "nat",
}

// harmlessOptions are driver options that are safe to ignore.
var harmlessOptions = []string{
	"com.docker.network.bridge.name", "com.docker.network.bridge.default_bridge", "com.docker.network.bridge.gateway_mode_ipv6",
	"com.docker.network.bridge.trusted_host_interfaces", "com.docker.network.container_iface_prefix", "com.docker.network.driver.mtu",
	"com.docker.network.driver.overlay.vxlanid_list", "com.docker.network.enable_ipv6",
}

// driverOptions reports whether a network's options ask for encryption. It refuses every other option that is not known to be harmless.
func (l *loading) driverOptions(where keyPath, options map[string]string) (encrypted bool) {
	for _, name := range sortedKeys(options) {
		open, closing := closingOptions[name]
		switch {
		case name == "encrypted": // Docker encrypts if the option is there, also without a value
			on, err := strconv.ParseBool(options[name])
			encrypted = on || err != nil
		case closing && options[name] != open:
			l.unsupported(where.at(name), "", "is not supported, and ignoring it would allow more traffic: use internal: true, "+
				"a separate network for the services that communicate, or an address in ports")
		case closing || slices.Contains(harmlessOptions, name):
			l.note(where.at(name), "", "has no effect: networks are routed, without a bridge, and take their MTU from the nodes")
		default:
			l.unsupported(where.at(name), "", "is not supported, so remove it%s", didYouMean(name, []string{"encrypted"}))
		}
	}
	return encrypted
}

func (l *loading) networkOf(key string, n types.NetworkConfig) holdfast.Network {
	where := keyPath{"networks", key}
	out := holdfast.Network{
		Name: n.Name, Driver: n.Driver, Internal: n.Internal, External: bool(n.External), Labels: nonEmpty(n.Labels),
	}
	if d := n.Ipam.Driver; d != "" && d != "default" {
		l.unsupported(where.at("ipam", "driver"), "", "driver %q is not supported: remove it", d)
	}
	out.Encrypted = l.driverOptions(where.at("driver_opts"), n.DriverOpts)
	subnets := 0
	for i, pool := range n.Ipam.Config {
		if pool == nil || pool.Subnet == "" {
			continue
		}
		in := where.at("ipam", "config", i, "subnet")
		if isIPv6(pool.Subnet) {
			l.note(in, "", "%s", noIPv6)
			continue
		}
		prefix, err := netip.ParsePrefix(pool.Subnet)
		switch {
		case err != nil:
			l.invalid(in, "", "%q is not a subnet such as 10.5.0.0/24", pool.Subnet)
		case subnets > 0:
			l.unsupported(in, "", "a network can have only one subnet")
		default:
			out.Subnet = prefix.Masked()
		}
		subnets++
	}
	return out
}

// checkSubnets refuses subnets that overlap.
func (l *loading) checkSubnets(all map[string]holdfast.Network) {
	keys := sortedKeys(all)
	for i, a := range keys {
		for _, b := range keys[:i] {
			if all[a].Subnet.IsValid() && all[b].Subnet.IsValid() && all[a].Subnet.Overlaps(all[b].Subnet) {
				l.invalid(keyPath{"networks", a, "ipam", "config", "0", "subnet"}, "", "%s overlaps with %s of network %s",
					all[a].Subnet, all[b].Subnet, b)
			}
		}
	}
}
