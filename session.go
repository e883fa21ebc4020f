package holdfast

import "time"

// SessionMode says how a service's sessions are kept.
type SessionMode string

// Ways to keep sessions.
const (
	// SharedSessions are kept in the session store, by the service itself: any replica may answer any request.
	SharedSessions SessionMode = "shared"
	// OwnedSessions have one replica each that answers all requests of it, and keeps what it knows in the session store.
	OwnedSessions SessionMode = "owned"
	// StickySessions go to one replica as long as it is there. What it knows is lost with it.
	StickySessions SessionMode = "sticky"
	// SealedSessions travel with the client, in a cookie that gateways encrypt for the service.
	SealedSessions SessionMode = "sealed"
)

// Sessions says how a service's sessions are kept.
type Sessions struct {
	Mode SessionMode `json:"mode"`
	// Env are the names of the variables that tell the service's processes the store's URL, redis://…; SharedSessions have one at
	// least.
	Env []string `json:"env,omitempty"`
	// Store is the URL of a Redis or Valkey of the user's, in place of the session store; "" is the session store.
	Store    string `json:"store,omitempty"`
	MaxBytes int64  `json:"maxBytes,omitempty"` // of all keys and values, and what they cost; 0: no limit
	MaxKeys  int64  `json:"maxKeys,omitempty"`
	MaxKey   int64  `json:"maxKey,omitempty"`   // bytes of a key; 0: 65,535
	MaxValue int64  `json:"maxValue,omitempty"` // bytes of a string; 0: 64 MiB
	// InMemory acknowledges a write when most of the nodes that keep it have it in memory; false: on disk.
	InMemory bool `json:"inMemory,omitempty"`
	StaleOK  bool `json:"staleOK,omitempty"` // reads need not see what other nodes have acknowledged just now

	// By is where a request names its session; OwnedSessions and StickySessions. SealedSessions travel in its Cookie.
	By SessionName `json:"by,omitzero"`
	// TTL is for how long a session is kept that nobody uses; OwnedSessions and SealedSessions.
	TTL Duration `json:"ttl,omitempty"`
	// HandOver is for how long an owner that is to end may take to save its sessions and release them, before another
	// replica takes them over; 0: it saves before it answers. OwnedSessions.
	HandOver Duration `json:"handOver,omitempty"`
	// Resume keeps clients' WebSockets open while their session changes its owner. OwnedSessions.
	Resume bool `json:"resume,omitempty"`
}

// InStore reports whether the session store of Holdfast's own keeps something for the service.
func (s *Sessions) InStore() bool {
	return s != nil && s.Store == "" && (s.Mode == SharedSessions || s.Mode == OwnedSessions)
}

// NeedSecret reports whether the service, or gateways for it, need a secret of its own: that of its SessionSpace.
func (s *Sessions) NeedSecret() bool {
	return s.InStore() || s != nil && (s.Mode == OwnedSessions || s.Mode == SealedSessions)
}

// SessionName is where a request, or a datagram, names its session. One field is set, two with MadeHere.
type SessionName struct {
	Cookie   string `json:"cookie,omitempty"`
	MadeHere bool   `json:"madeHere,omitempty"` // who has no Cookie gets one, with a random name
	Header   string `json:"header,omitempty"`
	Query    string `json:"query,omitempty"`   // parameter
	Segment  int    `json:"segment,omitempty"` // of the path, from 1
	Claim    string `json:"claim,omitempty"`   // of the token that the route has checked
	Client   bool   `json:"client,omitempty"`  // its address

	// Of datagrams, to published ports of UDP.
	Flow  bool          `json:"flow,omitempty"` // their sender's address and port
	Token DatagramToken `json:"token,omitzero"` // some of their bytes
}

// DatagramToken is where a datagram has the bytes that name its session. A shorter one names none.
type DatagramToken struct {
	At    int `json:"at,omitempty"` // before them
	Bytes int `json:"bytes"`        // 0: there is no such place
}

// OfDatagrams reports whether datagrams have sessions, and requests none.
func (n *SessionName) OfDatagrams() bool { return n.Flow || n.Token.Bytes > 0 }

// In returns the token of a datagram; nil when it has none.
func (t *DatagramToken) In(datagram []byte) []byte {
	if t.Bytes == 0 || len(datagram) < t.At+t.Bytes {
		return nil
	}
	return datagram[t.At:][:t.Bytes]
}

// SessionSpace is where the session store keeps what one service stores: a key space of its own with a password of its
// own, which is also what its sessions are sealed with and its replicas known by. It is there from the first deployment of the service with sessions until the service is removed.
type SessionSpace struct {
	App      string    `json:"app"`
	Service  string    `json:"service"`
	ID       string    `json:"id"` // of this key space and no later one of the service; names its files
	Password string    `json:"password"`
	InMemory bool      `json:"inMemory,omitempty"` // as Sessions had it when it was made
	Created  time.Time `json:"created"`
}

// SessionSeats says which replicas keep a SessionSpace. A node whose replica has lost its log, in memory or on disk, takes a new
// seat. The session stores write it.
type SessionSeats struct {
	App     string            `json:"app"`
	Service string            `json:"service"`
	Space   string            `json:"space"`            // its ID
	Begun   int               `json:"begun,omitempty"`  // how often it was begun: each time but the first because what was kept was lost
	Seats   map[string]uint64 `json:"seats,omitempty"`  // by node, the Raft ID of its replica
	Voters  []uint64          `json:"voters,omitempty"` // the replicas that may have a vote

	// Founder is the replica that began this generation. It tells apart generations that have the same Begun after a restore.
	Founder uint64 `json:"founder,omitempty"`
	// Sealed says that this generation has lost its quorum for good: its replicas stop, and record in Logs where their logs end.
	Sealed bool `json:"sealed,omitempty"`
	// Logs is by replica. The most advanced one founds the next generation, in which Logs lists the replicas that it supersedes.
	Logs map[uint64]LogPosition `json:"logs,omitempty"`
}

// LogPosition is the last entry of a Raft log; zero for a replica that has no data.
type LogPosition struct {
	Term  uint64 `json:"term"`
	Index uint64 `json:"index"`
}

// URL returns where the service keeps its sessions, for a session store that answers at addr, HOST:PORT.
func (s *SessionSpace) URL(addr string) string {
	return "redis://default:" + s.Password + "@" + addr + "/0"
}

// SessionPort is where the session store answers on each node, at the address that replicas have for their node, and
// OwnedPort is where a node's gateway answers replicas about the sessions they own.
const (
	SessionPort = 7379
	OwnedPort   = 7380
)

// SessionStatus is a key space as one of the nodes that keep it knows it.
type SessionStatus struct {
	App     string   `json:"app"`
	Service string   `json:"service"`
	Keys    int64    `json:"keys"`
	Bytes   int64    `json:"bytes" doc:"Of keys and values"`
	Held    int64    `json:"held" doc:"Bytes of memory reserved for them"`
	Reads   int64    `json:"reads" doc:"Commands that this node has answered since its session store began"`
	Writes  int64    `json:"writes" doc:"Commands that may have changed something, which all nodes that keep it execute"`
	Leader  string   `json:"leader,omitempty" doc:"ID of the node that decides the order of writes"`
	Voters  []string `json:"voters" doc:"IDs of the nodes of which a majority has each write before it is acknowledged"`
	Behind  []string `json:"behind,omitempty" doc:"IDs of the nodes that do not have everything yet"`
}

// ReportedKind returns the kind that users are shown, and the reason for it. A service with owned or sticky sessions is stateful
// for its clients, because only one replica can serve each of them. Spec.Kind still decides how its replicas are replaced.
func (s *Spec) ReportedKind() (Kind, string) {
	if s.Kind != Stateful && s.Sessions != nil && (s.Sessions.Mode == OwnedSessions || s.Sessions.Mode == StickySessions) {
		return Stateful, "has " + string(s.Sessions.Mode) + " sessions"
	}
	return s.Kind, s.KindReason
}
