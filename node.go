package holdfast

import (
	"net/netip"
	"time"
)

// Node is a machine that runs an agent, as it describes itself. It alone writes this record; what the cluster holds of
// it is its Standing.
type Node struct {
	ID       string            `json:"id"`
	Name     string            `json:"name"`
	Address  netip.Addr        `json:"address,omitzero"` // where other nodes reach it
	Port     uint16            `json:"port,omitempty"`   // of its cluster listener there
	Labels   map[string]string `json:"labels,omitempty"` // given to its agent
	CPUs     float64           `json:"cpus"`
	MemBytes int64             `json:"memBytes"`
	MemShort bool              `json:"memShort,omitempty"` // little memory is left: it gets replicas last
	Arch     string            `json:"arch,omitempty"`     // of its processor, as Go calls it
	Version  string            `json:"version"`
	Gateway  bool              `json:"gateway"` // runs a gateway, whose drain confirmations are waited for
	Started  time.Time         `json:"started"` // of its agent
	Seen     time.Time         `json:"seen"`    // last heartbeat, by the node's own clock
	Link     Link              `json:"link"`
	// HTTP and HTTPS are where its gateway serves routes, and Registry is where its image registry listens: HOST:PORT, :PORT or "off".
	HTTP     string `json:"http,omitempty"`
	HTTPS    string `json:"https,omitempty"`
	Registry string `json:"registry,omitempty"`
	// Ranges are where its own routes lead: a LAN, a VPN, another program's containers. No network of an app takes them.
	Ranges []netip.Prefix `json:"ranges,omitempty"`
	Epoch  uint64         `json:"epoch,omitempty"` // of its Standing: the one by which it renews its lease
	Lease  Duration       `json:"lease,omitempty"` // length of its lease
	// Members is how many nodes are to hold the state, as its agent was told.
	Members int `json:"members,omitempty"`
	// Leaving is whether its machine goes down: it gets no replicas until its agent has started again.
	Leaving bool `json:"leaving,omitempty"`
}

// Link is a node's part in the cluster's network, as the node itself says.
type Link struct {
	// Addr is the node's own address in the network: the source of what it sends to replicas of other nodes.
	Addr netip.Addr `json:"addr,omitzero"`
	// Segment is the machines' network that Node.Address is on. Nodes on the same one need no tunnel.
	Segment netip.Prefix `json:"segment,omitzero"`
	MAC     string       `json:"mac,omitempty"`  // of the interface there
	Mode    string       `json:"mode,omitempty"` // auto (""), routes, vxlan, wireguard
	MTU     int          `json:"mtu,omitempty"`  // of the machines' network
	Key     string       `json:"key,omitempty"`  // WireGuard's public key
}

// Liveness is what the cluster takes a node for, by what a majority of its members heard of it.
type Liveness string

// Alive, or no liveness at all, is a node whose heartbeats come.
const (
	Alive   Liveness = "alive"
	Suspect Liveness = "suspect" // silent: gets no new replicas, gateways prefer others
	Dead    Liveness = "dead"    // silent for so long that its lease has run out: all its replicas may be placed anew
)

// Role is what a node does for the cluster's state.
type Role string

// Roles. The only node of a cluster is a member without being told.
const (
	RoleMember Role = "member" // holds a copy of the state
	RoleAgent  Role = "agent"  // follows a member
)

// Standing is what the cluster holds of a node. Control writes its liveness, the API the rest; the node never does. A
// node without one is alive and open.
type Standing struct {
	Node     string            `json:"node"`
	Liveness Liveness          `json:"liveness,omitempty"`
	Since    time.Time         `json:"since,omitzero"` // of Liveness, by the leader's clock
	Why      string            `json:"why,omitempty"`  // one line: why it is where it is
	Falls    int               `json:"falls,omitempty"`
	Calm     time.Time         `json:"calm,omitzero"`     // until then a node that fell lately gets no new replicas
	Drained  bool              `json:"drained,omitempty"` // gets no replicas, and those it has move away
	Labels   map[string]string `json:"labels,omitempty"`  // set by people; they go before the node's own
	Role     Role              `json:"role,omitempty"`
	Pinned   bool              `json:"pinned,omitempty"` // people chose Role; the cluster does not change it

	// Epoch rises whenever the node's lease begins anew. Witnesses are the members who grant it; Former are those of the
	// epochs that the node may still be in, until its record shows Epoch. See package plan/live.
	Epoch     uint64     `json:"epoch,omitempty"`
	Witnesses []string   `json:"witnesses,omitempty"`
	Former    [][]string `json:"former,omitempty"`
}

// Witness is what one member has to say of nodes that it does not hear. It alone writes it.
type Witness struct {
	Node   string             `json:"node"` // the member
	Silent map[string]Silence `json:"silent,omitempty"`
}

// Silence is a node's silence as one member hears it.
type Silence struct {
	Liveness Liveness `json:"liveness"` // Suspect, or Dead: a vote, after which the member grants no lease of Epoch
	Epoch    uint64   `json:"epoch,omitempty"`
	Back     bool     `json:"back,omitempty"` // heard again since the vote
}

// Dead reports whether the node's replicas run no more.
func (s *Standing) Dead() bool { return s.Liveness == Dead }

// Label returns the value of n's label: the one that people set, or else the node's own.
func (s *Standing) Label(n *Node, key string) string {
	if v, set := s.Labels[key]; set {
		return v
	}
	return n.Labels[key]
}
