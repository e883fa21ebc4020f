package holdfast

import (
	"net/netip"
	"slices"
	"time"
)

// Node is a machine that runs an agent. It writes this record, except for a worker's fixed settings. NodeStatus is the
// cluster's view of it.
type Node struct {
	ID             string            `json:"id"`
	Name           string            `json:"name"`
	Address        netip.Addr        `json:"address,omitzero"` // where other nodes reach it
	Port           uint16            `json:"port,omitempty"`   // of its cluster listener
	Labels         map[string]string `json:"labels,omitempty"` // from the agent's configuration
	CPUs           float64           `json:"cpus"`
	MemBytes       int64             `json:"memBytes"`
	MemoryPressure bool              `json:"memoryPressure,omitempty"` // under memory pressure: the last choice for new replicas
	Arch           string            `json:"arch,omitempty"`           // as GOARCH
	Version        string            `json:"version"`
	SessionLevel   int               `json:"sessionLevel,omitempty"` // of that version
	Gateway        bool              `json:"gateway"`                // runs a gateway, which must confirm drains
	Started        time.Time         `json:"started"`                // when its agent started
	Seen           time.Time         `json:"seen"`                   // last heartbeat, by the node's own clock
	Link           Link              `json:"link"`
	// HTTP and HTTPS are where its gateway serves routes, and Registry is where its image registry listens: HOST:PORT, :PORT or "off".
	HTTP     string `json:"http,omitempty"`
	HTTPS    string `json:"https,omitempty"`
	Registry string `json:"registry,omitempty"`
	// Ranges are the destinations of the host's own routes, such as a LAN, a VPN or other
	// containers. App networks avoid them.
	Ranges []netip.Prefix `json:"ranges,omitempty"`
	Epoch  uint64         `json:"epoch,omitempty"` // the NodeStatus epoch in which it renews its lease
	Lease  Duration       `json:"lease,omitempty"` // lease duration
	// Members is the number of etcd members that the node's agent is configured to want.
	Members int `json:"members,omitempty"`
	// Leaving is set while the machine shuts down. The node gets no replicas until its agent starts
	// again.
	Leaving bool `json:"leaving,omitempty"`
	// VM is how the node runs services with IsolationVM. It is empty if the node cannot run them.
	VM Accelerator `json:"vm,omitempty"`
	// Pod marks a node that is a pod of Holdfast on Kubernetes. It runs no replicas; see VirtualNodes.
	Pod bool `json:"pod,omitempty"`
}

// Link is a node's configuration in the cluster network, as reported by the node.
type Link struct {
	// Addr is the node's address in the cluster network. It is the source address of its traffic to
	// replicas on other nodes.
	Addr netip.Addr `json:"addr,omitzero"`
	// Segment is the underlay subnet of Node.Address. Nodes on the same segment need no tunnel.
	Segment netip.Prefix `json:"segment,omitzero"`
	MAC     string       `json:"mac,omitempty"`  // of the underlay interface
	Mode    string       `json:"mode,omitempty"` // auto (""), routes, vxlan, wireguard
	MTU     int          `json:"mtu,omitempty"`  // of the underlay network
	Key     string       `json:"key,omitempty"`  // WireGuard's public key
}

// Liveness is a node's health, as judged by a majority of the members from its heartbeats.
type Liveness string

// Liveness values. The empty value means Alive.
const (
	Alive   Liveness = "alive"
	Suspect Liveness = "suspect" // missing heartbeats: gets no new replicas, and gateways prefer other nodes
	Dead    Liveness = "dead"    // its lease has expired, so its replicas may be rescheduled
)

// Role is the role of a node or a user in the cluster.
type Role string

// Node roles. The node of a single-node cluster is implicitly a member.
const (
	RoleMember Role = "member" // runs etcd and stores a copy of the cluster state
	RoleWorker Role = "worker" // reads and writes the state through a member
)

// Degradation is a fault that a running node has found in itself. The zero value means none.
type Degradation struct {
	Reason string `json:"reason,omitempty"` // one line, such as "the disk of /var/lib/holdfast does not respond"
	// Severe means that the node's running replicas are affected too, not only new ones.
	Severe bool `json:"severe,omitempty"`
}

// NodeStatus is the cluster's view of a node. The control loop writes its liveness and the API
// writes the rest; the node never writes it. A node without a NodeStatus is alive and schedulable.
type NodeStatus struct {
	Node          string            `json:"node"`
	Liveness      Liveness          `json:"liveness,omitempty"`
	Since         time.Time         `json:"since,omitzero"`   // when Liveness last changed, by the leader's clock
	Reason        string            `json:"reason,omitempty"` // one line explaining Liveness
	Flaps         int               `json:"flaps,omitempty"`
	CooldownUntil time.Time         `json:"cooldownUntil,omitzero"` // a node that flapped gets no new replicas until then
	Drained       bool              `json:"drained,omitempty"`      // gets no new replicas, and its replicas move to other nodes
	DrainAt       time.Time         `json:"drainAt,omitzero"`       // when Drained will be set; until then the node only turns new clients away
	Labels        map[string]string `json:"labels,omitempty"`       // set by operators; they override the node's own labels
	Role          Role              `json:"role,omitempty"`
	Pinned        bool              `json:"pinned,omitempty"` // an operator chose Role, so the cluster does not change it

	// Degraded is the node's last report on itself, as recorded by a member. A degraded node gets no new replicas.
	Degraded Degradation `json:"degraded,omitzero"`
	// Unreachable lists the IDs of the live nodes whose containers the node cannot reach, from the same report. See CannotReach.
	Unreachable []string `json:"unreachable,omitempty"`
	// Evicted makes the members ignore the heartbeats of a severely degraded node. It loses its lease and is declared dead, so its
	// work fails over as after a power cut.
	Evicted bool      `json:"evicted,omitempty"`
	EvictAt time.Time `json:"evictAt,omitzero"` // when Evicted will be set, by the leader's clock

	// Epoch increases each time the node's lease restarts. Witnesses are the members that grant the
	// lease. Former holds the witnesses of earlier epochs that the node may still be in, until its
	// Node record shows Epoch. See internal/plan/liveness.
	Epoch           uint64     `json:"epoch,omitempty"`
	Witnesses       []string   `json:"witnesses,omitempty"`
	FormerWitnesses [][]string `json:"formerWitnesses,omitempty"`
}

// LivenessReport lists the nodes whose heartbeats a member is missing. Only that member writes it.
type LivenessReport struct {
	Node       string               `json:"node"` // the member
	Suspicions map[string]Suspicion `json:"suspicions,omitempty"`
}

// Suspicion is one member's verdict on a node whose heartbeats it is missing.
type Suspicion struct {
	Liveness Liveness `json:"liveness"` // Suspect or Dead; Dead is a vote, after which the member grants no lease in Epoch
	Epoch    uint64   `json:"epoch,omitempty"`
	Resumed  bool     `json:"resumed,omitempty"` // heartbeats have resumed since the vote
}

// Dead reports whether the node has been declared dead.
func (s *NodeStatus) Dead() bool { return s.Liveness == Dead }

// CannotReach reports whether the node has found the path to other broken, and neither node has a fault that explains it.
func (s *NodeStatus) CannotReach(other *NodeStatus) bool {
	return slices.Contains(s.Unreachable, other.Node) && s.Node != other.Node && !s.Dead() && !other.Dead() && !s.Degraded.Severe && !other.Degraded.Severe
}

// IsDegraded reports whether the node has found a fault in itself.
func (s *NodeStatus) IsDegraded() bool { return s.Degraded.Reason != "" }

// Withdrawn reports whether the node is drained or about to be, so that clients should use other gateways.
func (s *NodeStatus) Withdrawn() bool { return s.Drained || !s.DrainAt.IsZero() }

// Label returns the value of n's label key. A label set by an operator overrides the node's own.
func (s *NodeStatus) Label(n *Node, key string) string {
	if v, set := s.Labels[key]; set {
		return v
	}
	return n.Labels[key]
}
