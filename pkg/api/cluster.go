package api

import (
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Build describes the holdfast binary that a node runs.
type Build struct {
	Version string    `json:"version"`
	Sum     string    `json:"sum" doc:"SHA-256 of the binary, in hex"`
	Ready   bool      `json:"ready" doc:"Whether the agent has adopted all containers and the node's other processes run this version too"`
	Started time.Time `json:"started" doc:"When the agent started"`

	Failed *FailedBuild `json:"failed,omitempty" doc:"The last upgrade that failed and was rolled back"`
}

// FailedBuild describes a failed upgrade.
type FailedBuild struct {
	Sum    string `json:"sum" doc:"SHA-256 of the binary, in hex"`
	Reason string `json:"reason"`
}

// ClusterInfo is a node's local information about its cluster.
type ClusterInfo struct {
	ID          string `json:"id"`
	Fingerprint string `json:"fingerprint" doc:"SHA-256 of the cluster's CA certificate"`
	Address     string `json:"address" doc:"Address on which this node listens for other nodes"`
	Member      bool   `json:"member" doc:"Whether this node is a member, which stores the cluster state"`
	Voters      int    `json:"voters,omitempty" doc:"Number of voting members, as known to this node"`
	// Etcd is set only if the cluster uses an external etcd.
	Etcd []string `json:"etcd,omitempty" doc:"URLs of the external etcd; empty if members store the state"`
}

// ClusterView is the cluster with its nodes.
type ClusterView struct {
	ClusterInfo
	Leader  string     `json:"leader,omitempty" doc:"Node ID of the leader"`
	Nodes   []NodeView `json:"nodes"`
	Warning string     `json:"warning,omitempty" doc:"Failures that a cluster of this size cannot tolerate"`
	Stale   *Stale     `json:"stale,omitempty" doc:"Set while the responding node has no quorum"`

	DisksFull bool `json:"disksFull,omitempty" doc:"The members' disks are too full to write the cluster state"`
}

// NodeView is a node with its status in the cluster.
type NodeView struct {
	holdfast.Node
	Status    holdfast.NodeStatus `json:"status"`
	Replicas  int                 `json:"replicas" doc:"Number of assigned replicas that have not exited"`
	Immovable []string            `json:"immovable,omitempty" doc:"IDs of the replicas that a drain does not move, because their data is on this node"`
}

// TokenRequest is a request for a join token.
type TokenRequest struct {
	Role holdfast.Role `json:"role,omitempty" enum:"member,worker" doc:"member stores the cluster state, worker never does; if omitted, the cluster chooses"`
	TTL  int           `json:"ttl,omitempty" minimum:"1" maximum:"604800" doc:"Lifetime in seconds; default 3600"`
	// Probe finds a blocked port before a machine joins.
	Probe string `json:"probe,omitempty" maxLength:"64" doc:"IP:PORT of the joining machine; no token is created unless this member can connect to it"`
}

// TokenView is a new join token. Its secret cannot be retrieved again.
type TokenView struct {
	Token   string    `json:"token"`
	Address string    `json:"address" doc:"Address to join"`
	Expires time.Time `json:"expires"`
	Warning string    `json:"warning,omitempty"`
}

// RotationView is the progress of a CA rotation.
type RotationView struct {
	Phase   holdfast.RotationPhase `json:"phase,omitempty" doc:"trust, switch or retire; omitted if no rotation is in progress"`
	Waiting []string               `json:"waiting,omitempty" doc:"Names of the nodes that it waits for"`
}

// KillDelay is the time between the response to Client.KillNode and the kill.
const KillDelay = time.Second

// RecoveryReport is the result of a restore, a recovery or a change of addresses.
type RecoveryReport struct {
	Notes []string `json:"notes" doc:"What changes and what may be lost, one fact per line"`
}

// DisksFullHeader is on every response while the members' disks are too full to write the cluster state. What the node
// reports may then be out of date.
const DisksFullHeader = "Holdfast-Disks-Full"

// The description of the condition that DisksFullHeader reports, and its remedy.
const (
	DisksFullText   = "the members' disks are full, so the cluster state cannot be written and nothing can fail over or restart"
	DisksFullAdvice = "free space on the disk of each member's data directory, or enlarge it"
)

// StaleHeader is on every response of a node without quorum. Its value is Stale.AgeSeconds.
const StaleHeader = "Holdfast-Stale"

// Stale says that a node has no quorum, so that what it reports may be out of date.
type Stale struct {
	AgeSeconds int64 `json:"ageSeconds" doc:"Seconds since a quorum last confirmed the node's state; -1 if it has no copy of the state"`
}
