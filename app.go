package holdfast

import (
	"net/netip"
	"slices"
	"time"
)

// App is a Compose project as it was last deployed: what its services share.
type App struct {
	Name     string             `json:"name"`
	Networks map[string]Network `json:"networks,omitempty"` // by the name the Compose file uses
	Volumes  map[string]Volume  `json:"volumes,omitempty"`  // by the name the Compose file uses
	Updated  time.Time          `json:"updated"`
	Removing bool               `json:"removing,omitempty"` // `down` was asked for; gone when its last replica is
}

// Deployment is what `up` sends: the whole wanted app, secrets included. It is never stored as such.
type Deployment struct {
	Name     string             `json:"name"`
	Services []Spec             `json:"services"` // sorted by name
	Networks map[string]Network `json:"networks,omitempty"`
	Volumes  map[string]Volume  `json:"volumes,omitempty"`
	Files    []File             `json:"files,omitempty"` // content of secrets and configs that the services mount
	// SessionKeys are random, one for each service that keeps sessions: the password of a key space that is yet to be made.
	SessionKeys map[string]string `json:"-"`
	// Origin is the ID of the node that received the deployment, and Paths is what the nodes have at the sources of its bind mounts.
	// The server fills in both.
	Origin string     `json:"-"`
	Paths  PathSurvey `json:"-"`
	// Others are services that the file has, too, and that this deployment leaves as they are.
	Others []string `json:"others,omitempty"`
	// RemoveOrphans removes services of the app that the deployment no longer names.
	RemoveOrphans bool `json:"removeOrphans,omitempty"`
	// ForceRecreate makes a new release of each service even if its spec did not change.
	ForceRecreate bool `json:"forceRecreate,omitempty"`
	// RenewVolumes has new releases begin with new anonymous volumes.
	RenewVolumes bool `json:"renewVolumes,omitempty"`
	// NoRecreate leaves services that are there the release that they have; but how many replicas they have changes.
	NoRecreate bool `json:"noRecreate,omitempty"`
	// NoStart leaves services that get a release, and those that are stopped, without replicas until they are started.
	NoStart bool `json:"noStart,omitempty"`
	// Grace is for the replicas that this deployment replaces or removes: see Replica.Grace.
	Grace *Duration `json:"grace,omitempty"`
}

// Orphan reports whether a service of the app is one that its file no longer has.
func (d *Deployment) Orphan(service string) bool {
	return !slices.Contains(d.Others, service) && !slices.ContainsFunc(d.Services, func(s Spec) bool { return s.Name == service })
}

// Network is a network of an app. Replicas on different networks cannot reach each other.
type Network struct {
	Name     string            `json:"name"`               // name in the cluster, unique: "<app>_<key>" unless the file says
	Driver   string            `json:"driver,omitempty"`   // "" or "bridge"/"overlay": routed; others are refused on load
	Internal bool              `json:"internal,omitempty"` // no way out of the cluster
	Subnet   netip.Prefix      `json:"subnet,omitzero"`    // given by the file or allotted at deploy
	External bool              `json:"external,omitempty"` // belongs to another app or to nobody; never removed with this one
	Labels   map[string]string `json:"labels,omitempty"`
	// Encrypted requires that traffic between nodes is encrypted. While such a network exists, all nodes use WireGuard.
	Encrypted bool `json:"encrypted,omitempty"`
}

// Volume is a named volume of an app.
type Volume struct {
	Name       string            `json:"name"` // name in the cluster, unique: "<app>_<key>" unless the file says
	Driver     string            `json:"driver,omitempty"`
	DriverOpts map[string]string `json:"driverOpts,omitempty"` // type, o, device of the local driver
	External   bool              `json:"external,omitempty"`
	Labels     map[string]string `json:"labels,omitempty"`
	Snapshots  *SnapshotPolicy   `json:"snapshots,omitempty"` // nil: none are taken but by hand
}

// Remote reports whether what the volume holds is on a server that all nodes reach, not on the disk of one.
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

// Labels of the volumes that an app has made, as Docker Compose gives them: the app's name, and the volume's key in its file.
const (
	AppLabel    = "com.docker.compose.project"
	VolumeLabel = "com.docker.compose.volume"
)

// File is the content of a secret or config, addressed by the digest of its data: a release names the exact content.
type File struct {
	App    string `json:"app"`
	Name   string `json:"name"`
	Secret bool   `json:"secret,omitempty"`
	Digest string `json:"digest"` // "sha256:<hex>" of Data
	Data   []byte `json:"data,omitempty"`
}
