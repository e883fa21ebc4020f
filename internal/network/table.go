package network

import (
	"net/netip"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Table is the complete desired state of the cluster network, from one node's point of view.
// Networks are identified by their cluster-wide name (holdfast.Network.Name), never by an app's
// key.
type Table struct {
	Networks  []Net
	Endpoints []Peer
	Services  []Service
	HostPorts []HostPort
	// Hosts are names that every replica resolves, in addition to host.docker.internal, which is
	// Gateway.
	Hosts map[string]netip.Addr
	// This is the local node and Others are the rest. Replicas on unlisted nodes are unreachable.
	// Both are empty without a cluster.
	This   Node
	Others []Node
	// Dead lists the IDs of the nodes in Others that were declared dead.
	Dead []string
}

// Node is a machine of the cluster.
type Node struct {
	ID      string
	Address netip.Addr // on the underlay network
	Link    holdfast.Link
}

// Net is a network of the cluster.
type Net struct {
	Name     string
	Subnet   netip.Prefix // must not overlap another network in the table
	Internal bool         // no egress, and no access to the node except DNS
}

// Peer is a replica with addresses, on any node. It must be in the table from before it starts
// until its processes have exited, because removing it breaks its connections.
type Peer struct {
	Replica  string // ID
	App      string
	Service  string
	Slot     int
	Hostname string                // defaults to the ID
	Addrs    map[string]netip.Addr // by network name
	Local    bool                  // on this node
	Node     string                // ID of its node, unless Local
	Distance Distance              // from this node
	// Ready peers receive their service's traffic, by VIP and by name.
	Ready bool
	// Standby peers receive the traffic of a Service with StandbysOf instead.
	Standby bool
	// Leaving peers are draining or stopping. They are removed from DNS and get no new flows
	// through the VIP, but their TCP connections continue.
	Leaving bool
	// Resolvers replace the node's own for names outside the cluster.
	Resolvers []netip.AddrPort
}

// Distance ranks peers. DNS responses list the nearest first, and include suspect ones only if
// there are no others.
type Distance int

// Distances.
const (
	SameNode Distance = iota
	SameZone
	Elsewhere
	Suspect // on a node that is missing heartbeats
)

// Service is a set of replicas that share a name.
type Service struct {
	App      string
	Name     string
	Networks []ServiceNet
	// StandbysOf names a service of the app whose Standby peers receive this service's traffic, or its ready ones if there are none.
	StandbysOf string
	// Awaited means that a replica is on its way. While none is ready, new flows to the service's
	// VIPs wait instead of being refused.
	Awaited bool
}

// ServiceNet is a service on one network.
type ServiceNet struct {
	Network string
	VIP     netip.Addr // virtual address; invalid for endpoint mode dnsrr
	Aliases []string
}

// HostPort publishes a port on the node by DNAT, to external clients, the node itself and replicas.
type HostPort struct {
	HostIP   netip.Addr // invalid or unspecified: every IPv4 address of the node, including 127.0.0.1
	Port     uint16
	Protocol string           // tcp, udp
	To       []netip.AddrPort // balanced evenly; if empty, connections are refused
}

// Endpoint describes the sandbox to connect for a replica.
type Endpoint struct {
	Sandbox     string // ID, as given to Prepare
	NetNS       string // path of its network namespace
	Replica     string // ID, for error messages
	Attachments []Attachment
}

// Attachment is one address of an Endpoint. The first is the source of egress traffic, so the
// caller should put a non-internal network first.
type Attachment struct {
	Network string // name in the cluster
	Subnet  netip.Prefix
	Addr    netip.Addr
}
