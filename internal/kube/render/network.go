package render

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// port is a container's port.
type port struct {
	number   int32
	protocol corev1.Protocol
}

func newPort(number uint16, protocol string) port {
	return port{int32(number), corev1.Protocol(strings.ToUpper(cmp.Or(protocol, "tcp")))}
}

// parsePorts parses texts of the form FIRST[-LAST][/PROTOCOL].
func parsePorts(texts []string) (ports []port) {
	for _, text := range texts {
		numbers, protocol, _ := strings.Cut(text, "/")
		from, to, _ := strings.Cut(numbers, "-")
		first, _ := strconv.ParseUint(from, 10, 16) // an image's EXPOSE may be anything
		last, _ := strconv.ParseUint(cmp.Or(to, from), 10, 16)
		for n := first; first > 0 && n <= last; n++ {
			ports = append(ports, newPort(uint16(n), protocol))
		}
	}
	return ports
}

func distinct(lists ...[]port) []port {
	all := slices.Concat(lists...)
	slices.SortFunc(all, func(a, b port) int {
		return cmp.Or(cmp.Compare(a.number, b.number), cmp.Compare(a.protocol, b.protocol))
	})
	return slices.Compact(all)
}

// onlyTCPPort returns the one TCP port among ports, or 0 if there are none or several.
func onlyTCPPort(ports []port) uint16 {
	if ports = slices.DeleteFunc(ports, func(p port) bool { return p.protocol != corev1.ProtocolTCP }); len(ports) == 1 {
		return uint16(ports[0].number)
	}
	return 0
}

// routedPorts returns the ports that routes send requests to, including mirrored ones.
func (s *service) routedPorts() (ports []port) {
	for _, other := range s.ordered {
		for _, r := range other.Routes {
			if other == s && r.Port != 0 {
				ports = append(ports, newPort(r.Port, "tcp"))
			}
			if r.Mirror != nil && r.Mirror.Service == s.Name {
				ports = append(ports, newPort(r.Mirror.Port, "tcp"))
			}
		}
	}
	return distinct(ports)
}

// declaredPorts returns the ports that the Compose file names.
func (s *service) declaredPorts() []port {
	ports := parsePorts(s.Expose)
	for _, p := range s.Ports {
		ports = append(ports, newPort(p.Target, p.Protocol))
	}
	return distinct(ports, s.routedPorts())
}

// knownPorts returns the declared ports, and those that the image exposes.
func (s *service) knownPorts() []port {
	return distinct(s.declaredPorts(), parsePorts(slices.Collect(maps.Keys(s.image.Config.ExposedPorts))))
}

// takesClients reports whether the service is reached from outside the app.
func (s *service) takesClients() bool { return len(s.Ports)+len(s.routedPorts()) > 0 }

// public returns the ports that are open to everyone.
func public(ports []holdfast.Port) []holdfast.Port {
	return slices.DeleteFunc(slices.Clone(ports), func(p holdfast.Port) bool {
		address, err := netip.ParseAddr(p.HostIP)
		return err == nil && !address.IsUnspecified()
	})
}

func (s *service) containerPorts() (ports []corev1.ContainerPort) {
	for _, p := range public(s.Ports) {
		if p.Mode == "host" {
			ports = append(ports, corev1.ContainerPort{ContainerPort: int32(p.Target), HostPort: int32(publishedNumber(p)), Protocol: newPort(0, p.Protocol).protocol})
		}
	}
	for _, p := range s.declaredPorts() {
		if !slices.ContainsFunc(ports, func(c corev1.ContainerPort) bool { return p == port{c.ContainerPort, c.Protocol} }) {
			ports = append(ports, corev1.ContainerPort{ContainerPort: p.number, Protocol: p.protocol})
		}
	}
	return ports
}

func publishedNumber(p holdfast.Port) uint16 { return cmp.Or(p.Published, p.First, p.Target) }

func servicePort(p port, target int32) corev1.ServicePort {
	return corev1.ServicePort{Name: fmt.Sprint(strings.ToLower(string(p.protocol)), "-", p.number), Protocol: p.protocol, Port: p.number, TargetPort: intstr.FromInt32(target)}
}

// addService adds a Service for the pods; a headless one if there are no ports.
func (s *service) addService(name string, ports []port) {
	spec := corev1.ServiceSpec{Selector: s.labels()}
	if s.replicatesDatabase() {
		spec.Selector[roleSelector(name == s.name+holdfast.ReadOnlySuffix)] = "true"
	}
	for _, p := range ports {
		entry := servicePort(p, p.number)
		if slices.ContainsFunc(s.Ports, func(own holdfast.Port) bool {
			return newPort(own.Target, own.Protocol) == p && slices.Contains([]string{"h2c", "grpc"}, own.AppProtocol)
		}) {
			entry.AppProtocol = new("kubernetes.io/h2c")
		}
		spec.Ports = append(spec.Ports, entry)
	}
	if len(ports) == 0 {
		spec.ClusterIP = corev1.ClusterIPNone
	}
	s.add(&corev1.Service{TypeMeta: kind("v1", "Service"), ObjectMeta: s.meta(name), Spec: spec})
}

// hostNames returns the names under which other services reach this one.
func (s *service) hostNames() []string {
	names := []string{strings.ToLower(s.Name)}
	for _, n := range s.Networks {
		for _, alias := range n.Aliases {
			names = append(names, strings.ToLower(alias))
		}
	}
	if s.Database != nil {
		names = append(names, names[0]+holdfast.ReadOnlySuffix)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// hostsEntries returns those of hostNames that no Service can have. They are in the /etc/hosts of other pods.
func (s *service) hostsEntries() []string { return slices.DeleteFunc(s.hostNames(), isServiceName) }

// clusterIPName is the name of the Service that always has a cluster IP, for routes and hosts entries.
func (s *service) clusterIPName() string { return s.name + "-ip" }

func (s *service) addServices() {
	if s.completes {
		return
	}
	// A cluster IP forwards only the ports that it lists, and only expose says that those are all.
	var ports []port
	if len(s.Expose) > 0 && s.EndpointMode != "dnsrr" {
		ports = s.knownPorts()
	} else if s.EndpointMode != "dnsrr" && s.isMentioned() {
		s.note("", "its name resolves to its pods, whose addresses change; if a client caches addresses, as nginx does, list the ports in expose")
	}
	for _, name := range []string{s.App.Name + "_" + s.Name, "tasks." + s.Name, "tasks." + s.App.Name + "_" + s.Name} {
		if !slices.Contains(s.hostNames(), name) && slices.ContainsFunc(s.ordered, func(o *service) bool { return strings.Contains(o.configuration(), name) }) {
			s.note("", "Kubernetes does not resolve the Swarm name %s: use %s", name, s.Name)
		}
	}
	for _, name := range s.hostNames() {
		if isServiceName(name) {
			s.addService(name, ports)
		} else if len(s.knownPorts()) == 0 && s.mentioned(name, nil) {
			s.unsupported("", "Kubernetes cannot resolve the name %s unless the ports are known: list them in expose", name)
		}
	}
	if len(s.routedPorts()) > 0 && s.Engine == nil || len(s.hostsEntries()) > 0 && len(s.knownPorts()) > 0 {
		s.addService(s.clusterIPName(), s.knownPorts())
	}
	if s.Engine == nil {
		s.addLoadBalancer()
	}
}

func (s *service) addLoadBalancer() {
	// The local policy keeps clients' addresses.
	spec := corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, ExternalTrafficPolicy: corev1.ServiceExternalTrafficPolicyLocal, Selector: s.labels()}
	published := public(s.Ports)
	for _, p := range s.Ports {
		entry := servicePort(newPort(publishedNumber(p), p.Protocol), int32(p.Target))
		if !slices.Contains(published, p) {
			s.report(Note, "ports", p.HostIP, "a port on one address is not published: use kubectl port-forward")
		} else if p.Mode != "host" && !slices.ContainsFunc(spec.Ports, func(other corev1.ServicePort) bool { return other.Name == entry.Name }) {
			spec.Ports = append(spec.Ports, entry)
		}
	}
	if spec.Ports != nil {
		s.add(&corev1.Service{TypeMeta: kind("v1", "Service"), ObjectMeta: s.meta(s.name + "-public"), Spec: spec})
	}
}

// configuration returns the text in which the service may name hosts. What is in its image is unknown.
func (s *service) configuration() string {
	texts := slices.Concat(s.Process.Env, s.Process.Entrypoint, s.Process.Command)
	if readiness, _ := s.health(); readiness != nil {
		texts = append(texts, readiness.Exec...)
	}
	return strings.Join(append(texts, s.fileTexts()...), " ")
}

// fileTexts returns the content of the project files, configs and secrets that the service mounts.
func (s *service) fileTexts() (texts []string) {
	for _, m := range s.Mounts {
		for _, f := range s.Project[m.Source].Files {
			texts = append(texts, string(f.Data))
		}
	}
	for _, f := range s.App.Files {
		if slices.ContainsFunc(s.Files, func(m holdfast.FileMount) bool { return m.Digest == f.Digest }) {
			texts = append(texts, string(f.Data))
		}
	}
	return texts
}

// usesHost reports whether text uses name as a host: in a URL, with a port, or as the value of a host option or variable.
func usesHost(text, name string) bool {
	const before, after = `(//|@|-h ?|host\w*[=: ]+|server\w*[=: ]+)`, `([^\w.-]|$)`
	name = regexp.QuoteMeta(name)
	return regexp.MustCompile(`(?i)` + before + name + after + `|(^|[^\w.-])` + name + `:\d`).MatchString(text)
}

// mentioned reports whether a service other than except depends on this one, or uses name as a host.
func (s *service) mentioned(name string, except *service) bool {
	return slices.ContainsFunc(s.ordered, func(other *service) bool {
		return other != except && (usesHost(other.configuration(), name) ||
			slices.ContainsFunc(other.DependsOn, func(d holdfast.Dependency) bool { return strings.EqualFold(d.Service, name) }))
	})
}

func (s *service) isMentioned() bool {
	return slices.ContainsFunc(s.hostNames(), func(name string) bool { return s.mentioned(name, s) })
}

func (s *service) setNameResolution() {
	for _, entry := range s.ExtraHosts {
		name, address, _ := strings.Cut(entry, "=")
		if address == holdfast.HostGateway || len(validation.IsDNS1123Subdomain(strings.ToLower(name))) > 0 {
			s.report(Unsupported, "extra_hosts", name, "a pod's host entries need a valid DNS name and a fixed address, which host-gateway is not")
			continue
		}
		s.pod.HostAliases = append(s.pod.HostAliases, corev1.HostAlias{IP: address, Hostnames: []string{strings.ToLower(name)}})
	}
	if len(s.DNS.Servers) > 0 {
		s.unsupported("dns", "a pod uses the cluster's DNS server, which resolves the services' names: configure forwarding there")
	}
	s.pod.DNSConfig = &corev1.PodDNSConfig{Searches: s.DNS.Search}
	for _, text := range s.DNS.Options {
		option := corev1.PodDNSConfigOption{Name: text}
		if name, value, ok := strings.Cut(text, ":"); ok {
			option = corev1.PodDNSConfigOption{Name: name, Value: &value}
		}
		s.pod.DNSConfig.Options = append(s.pod.DNSConfig.Options, option)
	}
	s.writeHosts()
}

// writeHosts gives the pod an /etc/hosts with names whose addresses are only known when it starts. Its own name must resolve to
// itself before it is ready, for servers that bind to it and health checks that connect to it.
func (s *service) writeHosts() {
	var lines []string
	own := slices.DeleteFunc(s.hostNames(), func(name string) bool { return s.completes || !usesHost(s.configuration(), name) })
	if len(own) > 0 {
		lines = append(lines, `echo "${POD_IP}" `+shellWords(own...))
	}
	for _, other := range s.ordered {
		reachable := slices.ContainsFunc(other.networks(), func(n string) bool { return slices.Contains(s.networks(), n) })
		names := slices.DeleteFunc(other.hostsEntries(), func(name string) bool { return slices.Contains(own, name) })
		if reachable && len(names) > 0 && len(other.knownPorts()) > 0 && !other.completes {
			lines = append(lines, shellWords(append([]string{"entry", other.clusterIPName()}, names...)...))
		}
	}
	if lines == nil {
		return
	}
	script := `entry() {
  name=$1.$(awk '/^search/ {print $2}' /etc/resolv.conf); shift
  until address=$(nslookup "$name" | sed -n 's/^Address: //p' | grep -m1 .); do sleep 1; done
  echo "$address" "$@"
}
exec >/out/hosts
cat /etc/hosts
` + strings.Join(lines, "\n") + "\n"
	s.addVolume("hosts", corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{}})
	s.addInit(corev1.Container{
		Name: "write-hosts", Image: s.BusyBoxImage, Command: escapeAll([]string{"sh", "-ec", script}), SecurityContext: unprivileged(),
		Env:          []corev1.EnvVar{fieldVariable("POD_IP", "status.podIP")},
		VolumeMounts: []corev1.VolumeMount{{Name: "hosts", MountPath: "/out"}},
	})
	s.mount("hosts", holdfast.Mount{Target: "/etc/hosts"}, "hosts")
}

func (s *service) networks() (keys []string) {
	for _, n := range s.Networks {
		keys = append(keys, n.Network)
	}
	return keys
}

func networkLabel(key string) string { return "network." + uniqueLabel(key) }

func (a *app) onNetwork(key string) *metav1.LabelSelector {
	labels := a.labels()
	labels[networkLabel(key)] = "true"
	return &metav1.LabelSelector{MatchLabels: labels}
}

func policyPorts(ports ...port) (list []networkingv1.NetworkPolicyPort) {
	for _, p := range ports {
		list = append(list, networkingv1.NetworkPolicyPort{Protocol: &p.protocol, Port: new(intstr.FromInt32(p.number))})
	}
	return list
}

// networkPolicies admit to each pod its peers on its networks, and everyone on its published and routed ports.
func (a *app) networkPolicies() {
	for _, s := range a.ordered {
		if s.NetworkMode == "host" {
			s.note("network_mode", "network policies do not apply to it, and those of other services may not admit it")
			continue
		}
		spec := networkingv1.NetworkPolicySpec{PodSelector: *s.selector(), PolicyTypes: []networkingv1.PolicyType{networkingv1.PolicyTypeIngress}}
		var peers []networkingv1.NetworkPolicyPeer
		for _, key := range s.networks() {
			peers = append(peers, networkingv1.NetworkPolicyPeer{PodSelector: a.onNetwork(key)})
		}
		if peers != nil && a.Engine != nil {
			peers = append(peers, a.Engine.peer())
		}
		if peers != nil {
			spec.Ingress = append(spec.Ingress, networkingv1.NetworkPolicyIngressRule{From: peers})
		}
		if open := s.openPorts(); len(open) > 0 {
			spec.Ingress = append(spec.Ingress, networkingv1.NetworkPolicyIngressRule{Ports: policyPorts(open...)})
		}
		if !slices.ContainsFunc(s.networks(), func(key string) bool { return !a.App.Networks[key].Internal }) {
			spec.PolicyTypes, spec.Egress = append(spec.PolicyTypes, networkingv1.PolicyTypeEgress), s.internalEgress(peers)
		}
		s.add(&networkingv1.NetworkPolicy{TypeMeta: kind("networking.k8s.io/v1", "NetworkPolicy"), ObjectMeta: s.meta(s.name), Spec: spec})
	}
}

// openPorts returns the ports that accept connections from outside the app. A Gateway's proxies can be anywhere.
func (s *service) openPorts() []port {
	var open []port
	for _, p := range public(s.Ports) {
		if s.Engine == nil || p.Mode == "host" {
			open = append(open, newPort(p.Target, p.Protocol))
		}
	}
	if s.Engine == nil && !s.guarded() {
		open = append(open, s.routedPorts()...)
	}
	return distinct(open)
}

// internalEgress returns the rules for a service without a network that leads outside.
func (s *service) internalEgress(peers []networkingv1.NetworkPolicyPeer) (rules []networkingv1.NetworkPolicyEgressRule) {
	if peers != nil {
		rules = append(rules, networkingv1.NetworkPolicyEgressRule{To: peers}, networkingv1.NetworkPolicyEgressRule{Ports: policyPorts(newPort(53, "udp"), newPort(53, "tcp"))})
	}
	if s.Engine == nil && len(s.waitsFor()) > 0 {
		s.note("depends_on", "waiting needs the API server, so this otherwise internal service can connect to the ports 443 and 6443 anywhere")
		rules = append(rules, networkingv1.NetworkPolicyEgressRule{Ports: policyPorts(newPort(443, "tcp"), newPort(6443, "tcp"))})
	}
	return rules
}
