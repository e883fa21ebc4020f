package holdfast

import "time"

// Event is a user-visible change. It is written in the same transaction as the change.
type Event struct {
	ID      string    `json:"id"` // sorts by time
	Time    time.Time `json:"time"`
	Type    EventType `json:"type"`
	App     string    `json:"app,omitempty"`
	Service string    `json:"service,omitempty"`
	Release int       `json:"release,omitempty"`
	Replica string    `json:"replica,omitempty"`
	Node    string    `json:"node,omitempty"`
	Message string    `json:"message"` // one line, reason included
}

// EventType is "<noun>.<past participle>".
type EventType string

// Event types.
const (
	AppDeployed       EventType = "app.deployed"
	AppRemoved        EventType = "app.removed"
	ReleaseCreated    EventType = "release.created"
	RolloutStarted    EventType = "rollout.started"
	RolloutDone       EventType = "rollout.done"
	RolloutPaused     EventType = "rollout.paused"
	RolloutResumed    EventType = "rollout.resumed"
	RolloutPromoted   EventType = "rollout.promoted"
	RolloutFailed     EventType = "rollout.failed"
	RolloutRolledBack EventType = "rollout.rolled-back"
	ServiceScaled     EventType = "service.scaled"
	ServiceShort      EventType = "service.short"      // no capacity for the replicas that the autoscaler wants
	ServiceUnmeasured EventType = "service.unmeasured" // an autoscaling metric is unavailable
	ServiceRemoved    EventType = "service.removed"
	ServiceBackedOff  EventType = "service.backed-off"
	ReplicaCreated    EventType = "replica.created"
	ReplicaReady      EventType = "replica.ready"
	ReplicaUnready    EventType = "replica.unready"
	ReplicaStopping   EventType = "replica.stopping"
	ReplicaStopped    EventType = "replica.stopped"
	ReplicaFailed     EventType = "replica.failed"
	ReplicaExposed    EventType = "replica.exposed" // root in the container is root on the node, though the spec did not ask for that
	NodeJoined        EventType = "node.joined"
	NodeSuspected     EventType = "node.suspected"
	NodeLost          EventType = "node.lost"
	NodeReturned      EventType = "node.returned"
	NodeChanged       EventType = "node.changed"
	NodeRoleChanged   EventType = "node.role-changed"
	ImagesRemoved     EventType = "images.removed" // by garbage collection
	IdentityAdmitted  EventType = "identity.admitted"
	IdentityChanged   EventType = "identity.changed"
	CARotation        EventType = "ca.rotation"
	IdentityRemoved   EventType = "identity.removed"
	TokenMade         EventType = "token.made"
	JobFired          EventType = "job.fired"
	SessionsLost      EventType = "sessions.lost"      // a keyspace permanently lost quorum and restarted from one replica, or empty
	SessionsSetAside  EventType = "sessions.set-aside" // a node retains an old replica that may have the only copy of some sessions
	SnapshotFailed    EventType = "snapshot.failed"    // taking or copying a snapshot failed
	VolumeRecovered   EventType = "volume.recovered"
	VolumeSetAside    EventType = "volume.set-aside"
)
