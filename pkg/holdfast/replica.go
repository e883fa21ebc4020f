package holdfast

import (
	"net/netip"
	"time"
)

// Desired is a replica's desired state. It only changes from Run to Stop.
type Desired string

// Desired states.
const (
	Run  Desired = "run"
	Stop Desired = "stop"
)

// Replica is the desired state of one instance of a release. A replica is replaced, never
// restarted.
type Replica struct {
	ID         string                `json:"id"` // never reused: "<app>-<service>-<slot>-<random>"
	App        string                `json:"app"`
	Service    string                `json:"service"`
	Release    int                   `json:"release"`
	Slot       int                   `json:"slot"` // stable identity within the service, from 1
	Node       string                `json:"node"` // node ID
	Desired    Desired               `json:"desired"`
	Addresses  map[string]netip.Addr `json:"addresses,omitempty"` // by network key
	Reason     string                `json:"reason"`              // why it was created
	Placed     string                `json:"placed,omitempty"`    // why it was placed on Node
	Created    time.Time             `json:"created"`
	Replaces   string                `json:"replaces,omitempty"`   // the replica in the same slot that this one replaces once it is ready
	Restarts   int                   `json:"restarts,omitempty"`   // times a replica of this release in this slot was replaced after exiting or failing
	Stops      int                   `json:"stops,omitempty"`      // Service.Stops at the time it was created
	StopReason string                `json:"stopReason,omitempty"` // why Desired is Stop
	StopSince  time.Time             `json:"stopSince,omitzero"`
	Kill       bool                  `json:"kill,omitempty"`      // stop immediately, without drain or grace period
	Grace      *Duration             `json:"grace,omitempty"`     // from stop signal to SIGKILL; nil uses the release's
	Closed     bool                  `json:"closed,omitempty"`    // its owned sessions were drained, and it gets no new ones
	Successor  int                   `json:"successor,omitempty"` // release that takes the slot once it has stopped; 0 if not stopped for an update
	// DrainUntil is when the replica's clients are disconnected, by the leader's clock like StopSince. It is zero unless the replica
	// must leave and its service waits for clients. While Desired is Run, the replica also accepts new ones.
	DrainUntil time.Time `json:"drainUntil,omitzero"`
	// Lineage identifies the anonymous volumes that the replica inherits and passes on. It is the
	// ID of the first replica that had them. If it is "", the volumes are removed with the replica.
	Lineage string `json:"lineage,omitempty"`
	// Pinned marks a stateful replica that no other node can take over. It is not fenced, and it keeps its slot while its node is
	// dead, until the node is removed from the cluster.
	Pinned bool `json:"pinned,omitempty"`
	// Resumes is the ServerID of the lost game server whose match the replica continues.
	Resumes string `json:"resumes,omitempty"`
}

// State is a replica's observed state. States only move forward, in the order of the constants.
type State string

// States of a replica.
const (
	Assigned  State = "assigned"  // the node has seen the assignment
	Preparing State = "preparing" // image, volumes, network
	Starting  State = "starting"  // the container is starting, or is not ready yet
	Running   State = "running"   // has become ready; Status.Ready has the current readiness
	Draining  State = "draining"  // removed from routing; in-flight requests are finishing
	Stopping  State = "stopping"  // stop signal sent
	Stopped   State = "stopped"   // stopped on request, or exited with code 0
	Failed    State = "failed"    // any other termination; see Status.Reason
)

// Unknown is the state that the API shows for a pinned replica while its node is dead. It is never stored.
const Unknown State = "unknown"

var stateOrder = map[State]int{
	"": 0, Assigned: 1, Preparing: 2, Starting: 3, Running: 4, Draining: 5, Stopping: 6, Stopped: 7, Failed: 7,
}

// Before reports whether s precedes next, so that the transition is allowed.
func (s State) Before(next State) bool { return stateOrder[s] < stateOrder[next] }

// Ended reports whether s is a terminal state.
func (s State) Ended() bool { return s == Stopped || s == Failed }

// Fault classifies the cause of a failure.
type Fault string

// PlatformFault is an infrastructure failure before or during the program's start. It does not
// count against the release.
const PlatformFault Fault = "platform"

// Status is a replica's observed state, as reported by its node's agent.
type Status struct {
	ID       string    `json:"id"` // replica
	Node     string    `json:"node"`
	State    State     `json:"state"`
	Ready    bool      `json:"ready"`            // should receive traffic
	Reason   string    `json:"reason,omitempty"` // one line
	Since    time.Time `json:"since"`            // when State was entered; while preparing, when the last pre_start hook finished
	Started  time.Time `json:"started,omitzero"` // when the process started
	ReadyAt  time.Time `json:"readyAt,omitzero"` // when it first became ready
	Finished time.Time `json:"finished,omitzero"`
	ExitCode int       `json:"exitCode,omitempty"` // 128+signal if killed by a signal
	OOM      bool      `json:"oom,omitempty"`
	PID      int       `json:"pid,omitempty"`   // on its node
	Fault    Fault     `json:"fault,omitempty"` // set on failure; "" blames the program or its configuration
	// Unhealthy means that the health check is failing. The replica may still be starting. It may
	// also receive traffic anyway, if the check has never passed or the service is stateful.
	Unhealthy bool `json:"unhealthy,omitempty"`
	Hook      bool `json:"hook,omitempty"` // a pre_start hook is running, with no time limit
	// Database is set for a member of a replicated database.
	Database *MemberStatus `json:"database,omitempty"`
	Game     *GameStatus   `json:"game,omitempty"` // set for a game server that uses an SDK
	Pod      PodStatus     `json:"pod,omitzero"`
}

// Drain is a gateway's confirmation that it no longer routes to a replica, with the number of
// requests still in flight.
type Drain struct {
	Replica  string    `json:"replica"`
	Node     string    `json:"node"` // the gateway's node
	InFlight int       `json:"inFlight"`
	Changed  time.Time `json:"changed"`
}

// Occupancy is a gateway's count of the TCP and UDP clients of replicas that keep theirs: see Spec.KeepsClients. It lags by up to
// two seconds. A gateway without such clients has no record.
type Occupancy struct {
	Node    string         `json:"node"`    // the gateway's node
	Clients map[string]int `json:"clients"` // by replica ID; never 0
}
