package holdfast

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// Port publishes a container's port on nodes.
type Port struct {
	Name      string `json:"name,omitempty"`
	Target    uint16 `json:"target"`
	Published uint16 `json:"published"`       // 0: chosen at deploy
	First     uint16 `json:"first,omitempty"` // First to Last is the range to choose Published from; 0: the default range
	Last      uint16 `json:"last,omitempty"`
	// PerReplica reserves the whole range for the service. The replica in slot n has the nth port, and Published is the first.
	PerReplica bool   `json:"perReplica,omitempty"`
	HostIP     string `json:"hostIP,omitempty"`
	Protocol   string `json:"protocol"` // tcp, udp
	Mode       string `json:"mode"`     // ingress: through the gateway; host: kernel DNAT on the replica's node
	// AppProtocol is Compose's app_protocol. With "http", the gateway balances, queues and retries
	// individual requests on an ingress port. "" means the same if a Route points at Target.
	// Anything else is relayed as bytes.
	AppProtocol string `json:"appProtocol,omitempty"`
}

// Span returns the range of ports that p occupies, or may occupy if Published is not chosen yet. It is 0 to 0 for the default range.
func (p Port) Span() (first, last uint16) {
	if p.PerReplica {
		return p.First, p.Last
	}
	return cmp.Or(p.Published, p.First), cmp.Or(p.Published, p.Last)
}

// InSlot returns p as the replica in slot publishes it. It reports false if a range has no port for that slot.
func (p Port) InSlot(slot int) (Port, bool) {
	if !p.PerReplica {
		return p, true
	}
	n := int(p.First) + slot - 1
	p.Published, p.PerReplica = uint16(n), false
	return p, slot > 0 && n <= int(p.Last)
}

// PortsInSlot returns the ports that the replica in slot publishes.
func PortsInSlot(ports []Port, slot int) []Port {
	if !slices.ContainsFunc(ports, func(p Port) bool { return p.PerReplica }) {
		return ports
	}
	var own []Port
	for _, p := range ports {
		if p, ok := p.InSlot(slot); ok {
			own = append(own, p)
		}
	}
	return own
}

// Publishes reports whether the replica of s in slot has the published port and protocol of p as its own.
func (s *Spec) Publishes(slot int, p Port) bool {
	return slices.ContainsFunc(s.Ports, func(other Port) bool {
		own, ok := other.InSlot(slot)
		return ok && other.PerReplica && own.Published == p.Published && own.Protocol == p.Protocol
	})
}

// PortSlots returns for how many replicas the port ranges of s suffice, or 0 if its replicas share their ports.
func (s *Spec) PortSlots() (n int) {
	for _, p := range s.Ports {
		if size := int(p.Last) - int(p.First) + 1; p.PerReplica && (n == 0 || size < n) {
			n = size
		}
	}
	return n
}

// Routed reports whether gateways may send traffic to replicas of s.
func (s *Spec) Routed() bool {
	return len(s.Routes) > 0 || slices.ContainsFunc(s.Ports, func(p Port) bool { return p.Mode != "host" })
}

// SpeaksHTTP reports whether p, a port of s, carries HTTP: it declares so, or a route has the same target.
func (s *Spec) SpeaksHTTP(p Port) bool {
	switch {
	case p.Protocol == "udp":
		return false
	case s.Static != nil:
		return true
	case p.AppProtocol != "":
		return strings.EqualFold(p.AppProtocol, "http")
	}
	return slices.ContainsFunc(s.Routes, func(r Route) bool { return r.Port == p.Target })
}

// KeepsClients reports whether gateways relay TCP connections or UDP flows to s that no other replica can take over. Databases and
// owned sessions have their own handover, except in a fleet.
func (s *Spec) KeepsClients() bool {
	if s.Fleet != nil {
		return true
	}
	if s.Mode == Job || s.Database != nil || s.Sessions != nil && s.Sessions.Mode == OwnedSessions {
		return false
	}
	return slices.ContainsFunc(s.Ports, func(p Port) bool { return p.Mode != "host" && !s.SpeaksHTTP(p) })
}

// RelaysUDP reports whether gateways relay UDP flows to s.
func (s *Spec) RelaysUDP() bool {
	return slices.ContainsFunc(s.Ports, func(p Port) bool { return p.Mode != "host" && p.Protocol == "udp" })
}

// ClientDrain returns how long an update, a scale-in or a node drain waits for a replica's clients to leave, even if no other
// replica can serve new ones. It reports false if s does not wait then. That is the default for a shared TCP port, whose clients
// are more often connection pools that never leave.
func (s *Spec) ClientDrain() (Duration, bool) {
	switch {
	case !s.KeepsClients():
		return 0, false
	case s.Drain != nil:
		return *s.Drain, true
	case s.Fleet != nil: // for those who joined a server just before it was stopped as unused
		return Duration(time.Hour), true
	}
	return s.Process.StopGrace, s.RelaysUDP() || s.PortSlots() > 0
}
