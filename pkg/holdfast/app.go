package holdfast

import (
	"net/netip"
	"slices"
	"time"
)

// App is a Compose project as last deployed. It holds the resources that its services share.
type App struct {
	Name     string             `json:"name"`
	Networks map[string]Network `json:"networks,omitempty"` // by key in the Compose file
	Volumes  map[string]Volume  `json:"volumes,omitempty"`  // by key in the Compose file
	Updated  time.Time          `json:"updated"`
	Removing bool               `json:"removing,omitempty"` // set by `down`; the app is deleted after its last replica
}

// Deployment is the request that `up` sends: the desired state of an app, including secrets. It is
// not stored in this form.
type Deployment struct {
	Name     string             `json:"name"`
	Services []Spec             `json:"services"` // sorted by name
	Networks map[string]Network `json:"networks,omitempty"`
	Volumes  map[string]Volume  `json:"volumes,omitempty"`
	Files    []File             `json:"files,omitempty"` // content of secrets and configs that the services mount
	// SessionKeys holds a random password for each service with sessions, used if its keyspace does
	// not exist yet.
	SessionKeys map[string]string `json:"-"`
	// Origin is the ID of the node that received the deployment. Paths is the state of the bind
	// mount sources on each node. The server fills in both.
	Origin string     `json:"-"`
	Paths  PathSurvey `json:"-"`
	// Others lists the services in the Compose file that this deployment leaves unchanged.
	Others []string `json:"others,omitempty"`
	// RemoveOrphans removes services of the app that the deployment no longer names.
	RemoveOrphans bool `json:"removeOrphans,omitempty"`
	// ForceRecreate makes a new release of each service even if its spec did not change.
	ForceRecreate bool `json:"forceRecreate,omitempty"`
	// RenewVolumes starts new releases with new anonymous volumes.
	RenewVolumes bool `json:"renewVolumes,omitempty"`
	// NoRecreate keeps existing services on their current release. Replica counts still change.
	NoRecreate bool `json:"noRecreate,omitempty"`
	// NoStart leaves services that get a new release, and stopped services, without replicas until
	// they are started.
	NoStart bool `json:"noStart,omitempty"`
	// Grace applies to the replicas that this deployment replaces or removes. See Replica.Grace.
	Grace *Duration `json:"grace,omitempty"`
}

// Orphan reports whether service is no longer in the app's Compose file.
func (d *Deployment) Orphan(service string) bool {
	return !slices.Contains(d.Others, service) && !slices.ContainsFunc(d.Services, func(s Spec) bool { return s.Name == service })
}

// Network is a network of an app. Replicas on different networks cannot reach each other.
type Network struct {
	Name     string            `json:"name"`               // unique in the cluster; defaults to "<app>_<key>"
	Driver   string            `json:"driver,omitempty"`   // "", "bridge" or "overlay", all routed; others are rejected on load
	Internal bool              `json:"internal,omitempty"` // no traffic leaves the cluster
	Subnet   netip.Prefix      `json:"subnet,omitzero"`    // from the Compose file, or allocated at deploy
	External bool              `json:"external,omitempty"` // not owned by this app, and never removed with it
	Labels   map[string]string `json:"labels,omitempty"`
	// Encrypted requires that traffic between nodes is encrypted. While such a network exists, all nodes use WireGuard.
	Encrypted bool `json:"encrypted,omitempty"`
}

// Volume is a named volume of an app.
type Volume struct {
	Name       string            `json:"name"` // unique in the cluster; defaults to "<app>_<key>"
	Driver     string            `json:"driver,omitempty"`
	DriverOpts map[string]string `json:"driverOpts,omitempty"` // type, o, device of the local driver
	External   bool              `json:"external,omitempty"`
	Labels     map[string]string `json:"labels,omitempty"`
	Snapshots  *SnapshotPolicy   `json:"snapshots,omitempty"` // nil: manual snapshots only

	Replication *Replication `json:"replication,omitempty"` // nil: the volume is on one node
}

// Remote reports whether the volume is on a file server (NFS or SMB) instead of a node's local
// disk.
func (v Volume) Remote() bool {
	switch v.DriverOpts["type"] {
	case "nfs", "nfs4", "cifs", "smb3":
		return true
	}
	return false
}

// VolumeOwner records which app a volume belongs to. Like the volume's data, it outlives the app.
type VolumeOwner struct {
	Volume string `json:"volume"` // a name, or "<app>_*" for all volumes that are named after App
	App    string `json:"app"`
}

// Labels on the volumes that an app creates, as in Docker Compose: the app's name and the volume's
// key in the Compose file.
const (
	AppLabel    = "com.docker.compose.project"
	VolumeLabel = "com.docker.compose.volume"
)

// File is the content of a secret or config. It is addressed by digest, so a release refers to
// exact content.
type File struct {
	App    string `json:"app"`
	Name   string `json:"name"`
	Secret bool   `json:"secret,omitempty"`
	Digest string `json:"digest"` // "sha256:<hex>" of Data
	Data   []byte `json:"data,omitempty"`
}

// Secret is an external secret or config: one that is managed apart from the apps that mount it. A deployment copies its
// content into a File of the app.
type Secret struct {
	Name   string `json:"name"`
	Config bool   `json:"config,omitempty"` // configs and secrets have separate names
	// Apps lists the apps that may mount it. If it is empty, any app may, when a user with access to all apps deploys it.
	Apps    []string  `json:"apps,omitempty"`
	Data    []byte    `json:"data"`
	Updated time.Time `json:"updated"`
}

// String returns "secret NAME" or "config NAME".
func (s Secret) String() string {
	if s.Config {
		return "config " + s.Name
	}
	return "secret " + s.Name
}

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
	ServerAllocated   EventType = "fleet.allocated"
	ServerReleased    EventType = "fleet.released"
	NodeJoined        EventType = "node.joined"
	NodeSuspected     EventType = "node.suspected"
	NodeLost          EventType = "node.lost"
	NodeReturned      EventType = "node.returned"
	NodeDegraded      EventType = "node.degraded"
	NodeRecovered     EventType = "node.recovered"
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
	SessionsRefused   EventType = "sessions.refused"   // a service sent a Redis command that the session store does not support
	SnapshotFailed    EventType = "snapshot.failed"    // taking or copying a snapshot failed
	VolumeRecovered   EventType = "volume.recovered"
	VolumeMoving      EventType = "volume.moving"
	VolumeMoved       EventType = "volume.moved"
	VolumeMoveFailed  EventType = "volume.move-failed"
	VolumeSetAside    EventType = "volume.set-aside"
	VolumeDeleting    EventType = "volume.deleting" // on Kubernetes, someone has deleted a claim that is in use

	// The events of a replicated volume mean the same as those of a database.
	VolumeFailover    EventType = "volume.failover-started"
	VolumePromoted    EventType = "volume.promoted"
	VolumeOpened      EventType = "volume.opened"
	VolumeUnavailable EventType = "volume.closed"
	VolumeBlocked     EventType = "volume.blocked"
	VolumeProtected   EventType = "volume.protected"
	VolumeUnprotected EventType = "volume.unprotected"
	VolumeCopyAdded   EventType = "volume.copy-added"
	VolumeCopyRemoved EventType = "volume.copy-removed"

	DatabaseFailover      EventType = "database.failover-started"
	DatabaseSwitchover    EventType = "database.switchover-started"
	DatabasePromoted      EventType = "database.promoted"
	DatabaseOpened        EventType = "database.opened"  // clients reach the primary
	DatabaseUnavailable   EventType = "database.closed"  // there is no primary, and no safe way to get one yet
	DatabaseBlocked       EventType = "database.blocked" // commits wait for a standby
	DatabaseProtected     EventType = "database.protected"
	DatabaseUnprotected   EventType = "database.unprotected" // commits are stored on one node only
	DatabaseMemberRemoved EventType = "database.member-removed"
	DatabaseRebuilt       EventType = "database.rebuild-requested"
	DatabaseWarned        EventType = "database.warned"
	DatabaseBackupFailed  EventType = "database.backup-failed"
)
