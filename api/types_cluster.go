package api

import (
	"time"

	"github.com/holdfast/holdfast"
)

// Build is the program that a node runs.
type Build struct {
	Version string    `json:"version"`
	Sum     string    `json:"sum" doc:"SHA-256 of the program, in hexadecimal digits"`
	Whole   bool      `json:"whole" doc:"Whether the agent has taken over all containers, and the node's other processes are of this version too"`
	Started time.Time `json:"started" doc:"When its agent began"`

	Failed *FailedBuild `json:"failed,omitempty" doc:"The last program that was to take its place and did not work there: the node went back"`
}

// FailedBuild is a program that did not work on a node.
type FailedBuild struct {
	Sum string `json:"sum" doc:"SHA-256 of the program, in hexadecimal digits"`
	Why string `json:"why"`
}

// ClusterInfo is what a node knows of its cluster beside the state.
type ClusterInfo struct {
	ID          string `json:"id"`
	Fingerprint string `json:"fingerprint" doc:"SHA-256 of its authority's certificate"`
	Address     string `json:"address" doc:"Where this node listens for others"`
	Member      bool   `json:"member" doc:"Whether this node holds the state"`
	Voters      int    `json:"voters,omitempty" doc:"How many nodes decide together, as far as this one knows"`
	// Etcd is the external one.
	Etcd []string `json:"etcd,omitempty" doc:"URLs of the external etcd that has the state; none: members hold it"`
}

// ClusterView is the cluster with its nodes.
type ClusterView struct {
	ClusterInfo
	Leader  string     `json:"leader,omitempty" doc:"ID of the node that decides"`
	Nodes   []NodeView `json:"nodes"`
	Warning string     `json:"warning,omitempty" doc:"What this number of nodes does not survive"`
	Stale   *Stale     `json:"stale,omitempty" doc:"Set while the node that answers has no quorum"`
}

// NodeView is a node with what the cluster holds of it.
type NodeView struct {
	holdfast.Node
	Standing  holdfast.Standing `json:"standing"`
	Replicas  int               `json:"replicas" doc:"How many are assigned to it and have not ended"`
	Immovable []string          `json:"immovable,omitempty" doc:"IDs of the replicas that a drain does not move, because their data is on this node"`
}

// TokenRequest asks for a token.
type TokenRequest struct {
	Role holdfast.Role `json:"role,omitempty" enum:"member,agent" doc:"member: holds the state; agent: never does; left out: the cluster chooses"`
	TTL  int           `json:"ttl,omitempty" minimum:"1" maximum:"604800" doc:"Seconds that it is good for; 3600 when left out"`
}

// TokenView is a new token. Its secret is told this once.
type TokenView struct {
	Token   string    `json:"token"`
	Address string    `json:"address" doc:"Where to join"`
	Expires time.Time `json:"expires"`
	Warning string    `json:"warning,omitempty"`
}

// RotationView is the progress of a CA rotation.
type RotationView struct {
	Phase   holdfast.RotationPhase `json:"phase,omitempty" doc:"trust, switch or retire; left out: no rotation is in progress"`
	Waiting []string               `json:"waiting,omitempty" doc:"Names of the nodes that it waits for"`
}

// KillDelay is how long after its answer a node dies that is killed.
const KillDelay = time.Second

// RecoveryReport is the result of a restore, a recovery or a change of addresses.
type RecoveryReport struct {
	Notes []string `json:"notes" doc:"What changes and what may be lost, one fact per line"`
}

// StaleHeader is on every response of a node without quorum. Its value is Stale.AgeSeconds.
const StaleHeader = "Holdfast-Stale"

// Stale says that a node has no quorum, so that what it reports may be out of date.
type Stale struct {
	AgeSeconds int64 `json:"ageSeconds" doc:"Since a quorum last confirmed the node's state; -1: it has no copy of the state"`
}
