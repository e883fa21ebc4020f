package plan

import (
	"net/netip"
	"path"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	maxFloatingIPs    = 16
	maxTrustedProxies = 512
	maxDrainDelay     = 2 * time.Minute
)

var errIngressOnKubernetes = holdfast.Errorf(holdfast.ErrUnsupported,
	"on Kubernetes, a Service of type LoadBalancer provides the address and checks the gateways")

// PutFloatingIP returns the ingress settings with ip added, or with its settings replaced.
func PutFloatingIP(snap *store.Snapshot, ip holdfast.FloatingIP) (*holdfast.Ingress, error) {
	if err := checkFloatingIP(snap, ip); err != nil {
		return nil, err
	}
	in := *snap.Ingress()
	in.FloatingIPs = slices.DeleteFunc(slices.Clone(in.FloatingIPs), func(old holdfast.FloatingIP) bool {
		if old.Address == ip.Address && ip.RouterID == 0 {
			ip.RouterID = old.RouterID
		}
		return old.Address == ip.Address
	})
	taken := func(id uint8) bool {
		return slices.ContainsFunc(in.FloatingIPs, func(other holdfast.FloatingIP) bool { return other.RouterID == id })
	}
	switch {
	case len(in.FloatingIPs) >= maxFloatingIPs:
		return nil, holdfast.Errorf(holdfast.ErrConflict, "a cluster can have at most %d floating IPs", maxFloatingIPs)
	case taken(ip.RouterID):
		return nil, holdfast.Errorf(holdfast.ErrConflict, "--router-id %d: another floating IP has it", ip.RouterID)
	case ip.RouterID == 0:
		for ip.RouterID = 255; taken(ip.RouterID); {
			ip.RouterID--
		}
	}
	in.FloatingIPs = append(in.FloatingIPs, ip)
	slices.SortFunc(in.FloatingIPs, func(a, b holdfast.FloatingIP) int { return a.Address.Compare(b.Address) })
	return &in, nil
}

func checkFloatingIP(snap *store.Snapshot, ip holdfast.FloatingIP) error {
	switch a := ip.Address; {
	case snap.OnKubernetes():
		return errIngressOnKubernetes
	case !a.IsGlobalUnicast() || a.Zone() != "" || a.Is4In6():
		return holdfast.Errorf(holdfast.ErrInvalid, "floating IP %q: want a unicast address that clients can reach", a)
	case ip.Hook != "" && (!path.IsAbs(ip.Hook) || path.Clean(ip.Hook) != ip.Hook):
		return holdfast.Errorf(holdfast.ErrInvalid, "--hook %q: want the absolute path of a program on the nodes", ip.Hook)
	}
	unknown := slices.Clone(ip.Nodes)
	for id, n := range snap.Nodes.All("") {
		switch subnet := n.Link.Segment; {
		case snap.Removed(id):
			continue
		case ip.Address == n.Address:
			return holdfast.Errorf(holdfast.ErrConflict, "%s is the address of node %s: choose an unused one", ip.Address, n.Name)
		case subnet.Contains(ip.Address) && (ip.Address == subnet.Addr() || !subnet.Contains(ip.Address.Next())):
			return holdfast.Errorf(holdfast.ErrInvalid, "%s is the network or broadcast address of %s", ip.Address, subnet)
		}
		unknown = slices.DeleteFunc(unknown, func(name string) bool { return name == n.Name })
	}
	if len(unknown) > 0 {
		return holdfast.Errorf(holdfast.ErrNotFound, "--nodes: no node is named %q; `holdfast node ls` lists them", unknown[0])
	}
	return nil
}

// RemoveFloatingIP returns the ingress settings without addr.
func RemoveFloatingIP(snap *store.Snapshot, addr netip.Addr) (*holdfast.Ingress, error) {
	in := *snap.Ingress()
	i := slices.IndexFunc(in.FloatingIPs, func(ip holdfast.FloatingIP) bool { return ip.Address == addr })
	if i < 0 {
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "%s is not a floating IP; `holdfast cluster ingress` lists them", addr)
	}
	in.FloatingIPs = slices.Delete(slices.Clone(in.FloatingIPs), i, i+1)
	return &in, nil
}

// CheckIngress validates the settings of in, other than its floating IPs.
func CheckIngress(snap *store.Snapshot, in *holdfast.Ingress) error {
	switch d := in.DrainDelay.Std(); {
	case in.HealthPort != 0 && snap.OnKubernetes():
		return errIngressOnKubernetes
	case d != 0 && (d < time.Second || d > maxDrainDelay):
		return holdfast.Errorf(holdfast.ErrInvalid, "--drain-delay %v: want 1s to %v", d, maxDrainDelay)
	case d != 0 && in.HealthPort == 0:
		return holdfast.Errorf(holdfast.ErrInvalid, "--drain-delay has no effect without --health-port")
	case len(in.TrustedProxies) > maxTrustedProxies:
		return holdfast.Errorf(holdfast.ErrInvalid, "--trusted-proxies: want at most %d prefixes", maxTrustedProxies)
	}
	for _, p := range in.TrustedProxies {
		switch {
		case !p.IsValid() || p.Addr().Is4In6():
			return holdfast.Errorf(holdfast.ErrInvalid, "--trusted-proxies %s: want a prefix such as 192.0.2.0/24", p)
		case p.Bits() == 0:
			return holdfast.Errorf(holdfast.ErrInvalid, "--trusted-proxies %s would let any client forge its address: list the proxies' own", p)
		}
	}
	for key, svc := range snap.Services.All("") {
		if rel, ok := snap.ReleaseOf(svc); ok && publishesTCP(&rel.Spec, in.HealthPort) {
			return holdfast.Errorf(holdfast.ErrConflict, "--health-port %d: service %s publishes that port", in.HealthPort, key)
		}
	}
	return nil
}

func publishesTCP(spec *holdfast.Spec, port uint16) bool {
	return slices.ContainsFunc(spec.Ports, func(p holdfast.Port) bool {
		first, last := p.Span()
		return p.Protocol != "udp" && p.Published != 0 && first <= port && port <= last
	})
}
