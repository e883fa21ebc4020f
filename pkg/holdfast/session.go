package holdfast

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"time"
)

// SessionMode selects how a service's sessions are stored and routed.
type SessionMode string

// Session modes.
const (
	// SharedSessions are stored by the service in the session store. Any replica can serve any
	// request.
	SharedSessions SessionMode = "shared"
	// OwnedSessions each have one owner replica, which serves all of the session's requests and
	// saves its state in the session store.
	OwnedSessions SessionMode = "owned"
	// StickySessions are routed to the same replica for as long as it exists. Their state is lost
	// with it.
	StickySessions SessionMode = "sticky"
	// SealedSessions are stored on the client, in a cookie that gateways encrypt for the service.
	SealedSessions SessionMode = "sealed"
)

// Sessions configures a service's sessions.
type Sessions struct {
	Mode SessionMode `json:"mode"`
	// Env names the environment variables that receive the store's redis:// URL. SharedSessions
	// have at least one.
	Env []string `json:"env,omitempty"`
	// Keyspace names another service of the app, whose keyspace this service uses as a guest. It
	// applies to SharedSessions, and excludes all settings but Env.
	Keyspace string `json:"keyspace,omitempty"`
	// Store is the URL of an external Redis or Valkey. If it is "", the built-in session store is
	// used.
	Store    string `json:"store,omitempty"`
	MaxBytes int64  `json:"maxBytes,omitempty"` // for all keys and values, including overhead; 0: no limit
	MaxKeys  int64  `json:"maxKeys,omitempty"`
	MaxKey   int64  `json:"maxKey,omitempty"`   // bytes of a key; 0: 65,535
	MaxValue int64  `json:"maxValue,omitempty"` // bytes of a string; 0: 64 MiB
	// InMemory acknowledges a write once a majority of the keyspace's replicas have it in memory,
	// instead of on disk.
	InMemory bool `json:"inMemory,omitempty"`
	StaleOK  bool `json:"staleOK,omitempty"` // reads may miss writes just acknowledged by other nodes

	// By locates the session ID in a request, for OwnedSessions and StickySessions. SealedSessions
	// use its Cookie.
	By SessionName `json:"by,omitzero"`
	// TTL is the idle timeout of OwnedSessions and SealedSessions.
	TTL Duration `json:"ttl,omitempty"`
	// HandOver is how long a stopping owner has to save and release its sessions before another
	// replica takes them over. Zero means that the owner saves before each response. It applies to
	// OwnedSessions.
	HandOver Duration `json:"handOver,omitempty"`
	// Resume keeps clients' WebSockets open when their session changes owner. It applies to
	// OwnedSessions.
	Resume bool `json:"resume,omitempty"`
}

// InStore reports whether the service uses the built-in session store.
func (s *Sessions) InStore() bool {
	return s != nil && s.Store == "" && (s.Mode == SharedSessions || s.Mode == OwnedSessions)
}

// GuestOf returns the service whose keyspace this one uses instead of its own, or "".
func (s *Sessions) GuestOf() string {
	if s == nil {
		return ""
	}
	return s.Keyspace
}

// NeedSecret reports whether the service, or gateways acting for it, need the password of its
// Keyspace.
func (s *Sessions) NeedSecret() bool {
	return s.InStore() || s != nil && (s.Mode == OwnedSessions || s.Mode == SealedSessions)
}

// SessionName locates the session ID in a request or datagram. Exactly one field is set, except
// that Generate accompanies Cookie.
type SessionName struct {
	Cookie   string `json:"cookie,omitempty"`
	Generate bool   `json:"generate,omitempty"` // the gateway gives clients without Cookie a random session ID
	Header   string `json:"header,omitempty"`
	Query    string `json:"query,omitempty"`   // query parameter
	Segment  int    `json:"segment,omitempty"` // path segment, from 1
	Claim    string `json:"claim,omitempty"`   // claim of the token that the route verified
	Client   bool   `json:"client,omitempty"`  // client address

	// For datagrams to published UDP ports.
	Flow  bool          `json:"flow,omitempty"` // source address and port
	Token DatagramToken `json:"token,omitzero"` // a byte range of the payload
}

// DatagramToken is the byte range of a datagram that holds its session ID. A datagram that is too
// short has no session.
type DatagramToken struct {
	At    int `json:"at,omitempty"` // offset
	Bytes int `json:"bytes"`        // length; 0 means no token
}

// OfDatagrams reports whether sessions apply to datagrams instead of requests.
func (n *SessionName) OfDatagrams() bool { return n.Flow || n.Token.Bytes > 0 }

// In returns the token in datagram, or nil if it has none.
func (t *DatagramToken) In(datagram []byte) []byte {
	if t.Bytes == 0 || len(datagram) < t.At+t.Bytes {
		return nil
	}
	return datagram[t.At:][:t.Bytes]
}

// Keyspace is one service's namespace in the session store. Its password is also used to encrypt
// sealed sessions and to authenticate the service's replicas. It exists from the service's first
// deployment with sessions until the service is removed.
type Keyspace struct {
	App      string    `json:"app"`
	Service  string    `json:"service"`
	ID       string    `json:"id"` // differs from any later keyspace of the service; names its files
	Password string    `json:"password"`
	InMemory bool      `json:"inMemory,omitempty"` // Sessions.InMemory at creation
	Created  time.Time `json:"created"`
}

// Incarnations records the Raft replicas of a Keyspace. An incarnation is a replica's Raft ID. A
// node whose replica has lost its log, in memory or on disk, takes a new one. The session stores
// write this record.
type Incarnations struct {
	App        string            `json:"app"`
	Service    string            `json:"service"`
	Space      string            `json:"space"`                // keyspace ID
	Generation int               `json:"generation,omitempty"` // times the group was bootstrapped; each after the first follows a loss of data
	ByNode     map[string]uint64 `json:"byNode,omitempty"`     // Raft ID of each node's replica
	Voters     []uint64          `json:"voters,omitempty"`     // replicas that may be voters

	// Bootstrapper is the replica that bootstrapped this generation. It distinguishes generations that
	// have the same number after a restore.
	Bootstrapper uint64 `json:"bootstrapper,omitempty"`
	// Sealed means that this generation has permanently lost quorum. Its replicas stop and record
	// their last log positions in Logs.
	Sealed bool `json:"sealed,omitempty"`
	// Logs is keyed by replica. The most advanced replica bootstraps the next generation, in which
	// Logs lists the superseded replicas.
	Logs map[uint64]LogPosition `json:"logs,omitempty"`
}

// LogPosition is the last entry of a Raft log; zero for a replica that has no data.
type LogPosition struct {
	Term  uint64 `json:"term"`
	Index uint64 `json:"index"`
}

// URL returns the keyspace's Redis URL for a session store listening on addr (HOST:PORT).
func (s *Keyspace) URL(addr string) string {
	return "redis://default:" + s.Password + "@" + addr + "/0"
}

// ForGuest returns a copy of s with the password of a guest service. That password identifies the
// guest, and does not reveal the keyspace's own.
func (s *Keyspace) ForGuest(service string) *Keyspace {
	mac := hmac.New(sha256.New, []byte(s.Password))
	mac.Write([]byte("guest " + service))
	guest := *s
	guest.Password = hex.EncodeToString(mac.Sum(nil)[:16])
	return &guest
}

// SessionLevel numbers the session store's command set. Level 1 added what job queues need, and
// level 2 the command that records a clock jump. A keyspace uses the commands of a level once all
// nodes that replicate it have that level.
const SessionLevel = 2

// SessionPort is the session store's port on each node, at the address where replicas reach their
// node. OwnedPort is the port of the gateway's session ownership API for replicas.
const (
	SessionPort = 7379
	OwnedPort   = 7380
)

// SessionStatus is the status of a keyspace, as seen by one of the nodes that replicate it.
type SessionStatus struct {
	App      string   `json:"app"`
	Service  string   `json:"service"`
	Guests   []string `json:"guests,omitempty" doc:"Other services of the app that use the keyspace"`
	Keys     int64    `json:"keys"`
	Bytes    int64    `json:"bytes" doc:"Size of the keys and values"`
	Reserved int64    `json:"reserved" doc:"Bytes of memory reserved for them"`
	Reads    int64    `json:"reads" doc:"Read commands that this node has served since its session store started"`
	Writes   int64    `json:"writes" doc:"Write commands; every node that replicates the keyspace executes them"`
	Leader   string   `json:"leader,omitempty" doc:"Node ID of the keyspace's Raft leader"`
	Voters   []string `json:"voters" doc:"Node IDs of the voters; a write is acknowledged once a majority has it"`
	Lagging  []string `json:"lagging,omitempty" doc:"IDs of the nodes that are still catching up"`
}

// ReportedKind returns the kind that users are shown, and the reason for it. A service with owned or sticky sessions is stateful
// for its clients, because only one replica can serve each of them. Spec.Kind still decides how its replicas are replaced.
func (s *Spec) ReportedKind() (Kind, string) {
	if s.Kind != Stateful && s.Fleet != nil {
		return Stateful, "is a fleet of game servers"
	}
	if s.Kind != Stateful && s.Sessions != nil && (s.Sessions.Mode == OwnedSessions || s.Sessions.Mode == StickySessions) {
		return Stateful, "has " + string(s.Sessions.Mode) + " sessions"
	}
	return s.Kind, s.KindReason
}
