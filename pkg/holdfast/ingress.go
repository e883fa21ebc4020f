package holdfast

import (
	"net/netip"
	"time"
)

// Ingress configures how clients reach the cluster's gateways. A cluster has at most one such record.
type Ingress struct {
	FloatingIPs []FloatingIP `json:"floatingIPs,omitempty"`
	// HealthPort is the TCP port on which every node serves health checks for load balancers, or 0 for none.
	HealthPort uint16 `json:"healthPort,omitempty"`
	// DrainDelay is how long a node fails those checks before it is drained or shut down. 0 means DefaultDrainDelay.
	DrainDelay Duration `json:"drainDelay,omitempty"`
	// TrustedProxies are the HTTP proxies whose X-Forwarded-For and X-Forwarded-Proto headers the gateways believe.
	TrustedProxies []netip.Prefix `json:"trustedProxies,omitempty"`
}

// DefaultDrainDelay suits a load balancer that removes a node after three failed checks, four seconds apart.
const DefaultDrainDelay = 15 * time.Second

// floatingIPDelay is enough for VRRP to move an address away from a node that has lowered its priority.
const floatingIPDelay = 3 * time.Second

// WithdrawalTime returns how long it takes until new clients avoid a node that is about to be drained.
func (in *Ingress) WithdrawalTime() (d time.Duration) {
	if in.HealthPort != 0 {
		if d = in.DrainDelay.Std(); d == 0 {
			d = DefaultDrainDelay
		}
	}
	if len(in.FloatingIPs) > 0 {
		d = max(d, floatingIPDelay)
	}
	return d
}

// FloatingIP is an address that one node with a working gateway holds at a time. The nodes elect the holder with VRRP.
type FloatingIP struct {
	Address   netip.Addr `json:"address"`
	Nodes     []string   `json:"nodes,omitempty"`     // names of the nodes that may hold it; default: all
	Interface string     `json:"interface,omitempty"` // default: the one on the address's subnet or, with a hook, that of the node's address
	Hook      string     `json:"hook,omitempty"`      // absolute path of a program that routes the address to the node that runs it
	RouterID  uint8      `json:"routerID,omitempty"`  // VRRP's virtual router ID; default: the highest unused one
}

// FloatingIPStatus is a node's report on a floating IP.
type FloatingIPStatus struct {
	Address netip.Addr `json:"address"`
	Holds   bool       `json:"holds,omitempty"`
	Error   string     `json:"error,omitempty"` // why the node cannot hold it
}

// IngressStatus is a node's report on its part of the Ingress.
type IngressStatus struct {
	FloatingIPs []FloatingIPStatus `json:"floatingIPs,omitempty"` // those that the node may hold
	HealthPort  uint16             `json:"healthPort,omitempty"`
	HealthError string             `json:"healthError,omitempty"` // why HealthPort is not open
}

// FloatingIP returns the report on addr, if there is one.
func (s IngressStatus) FloatingIP(addr netip.Addr) (FloatingIPStatus, bool) {
	for _, ip := range s.FloatingIPs {
		if ip.Address == addr {
			return ip, true
		}
	}
	return FloatingIPStatus{}, false
}
