package api

import (
	"time"

	"github.com/holdfast/holdfast"
)

// VolumeInfo is a named volume on a node.
type VolumeInfo struct {
	Name      string            `json:"name"`
	App       string            `json:"app,omitempty"`
	Driver    string            `json:"driver,omitempty"`
	Node      string            `json:"node,omitempty"`
	Path      string            `json:"path,omitempty" doc:"Where its data is on the node"`
	SizeBytes int64             `json:"sizeBytes"`
	Created   time.Time         `json:"created,omitzero"`
	UsedBy    []string          `json:"usedBy,omitempty" doc:"Replicas"`
	Anonymous bool              `json:"anonymous,omitempty" doc:"It has no name in any file"`
	Labels    map[string]string `json:"labels,omitempty"`
	Damage    string            `json:"damage,omitempty" doc:"Why nothing more is known of it; its data may be whole"`
	// HasDriverOpts does not say which: they may hold a password.
	HasDriverOpts bool `json:"hasDriverOpts,omitempty" doc:"It mounts a path, a device or a server"`
	// Snapshot is when the newest one was taken.
	Snapshot time.Time `json:"snapshot,omitzero" doc:"When the newest snapshot was taken"`
	// Policy and Backups are of snapshots that are taken by themselves.
	Policy  *holdfast.SnapshotPolicy `json:"policy,omitempty" doc:"When snapshots are taken, and what is kept of them"`
	Backups []holdfast.Backup        `json:"backups,omitempty" doc:"The newest snapshot by the policy that each node keeps"`
	Away    string                   `json:"away,omitempty" doc:"Why its node can tell nothing of it; empty: it can"`
}

// VolumeSnapshot is a volume as it was at one moment.
type VolumeSnapshot struct {
	Volume    string    `json:"volume"`
	ID        string    `json:"id" doc:"Unique among the volume's"`
	Node      string    `json:"node,omitempty" doc:"Where it is kept"`
	Created   time.Time `json:"created"`
	SizeBytes int64     `json:"sizeBytes"`
	Live      bool      `json:"live,omitempty" doc:"Taken while replicas used the volume: as a power cut would have left it"`
	Why       string    `json:"why,omitempty"`
}

// CreateVolume says what a volume is to be.
type CreateVolume struct {
	Driver     string            `json:"driver,omitempty" doc:"local, which is the default"`
	DriverOpts map[string]string `json:"driverOpts,omitempty" doc:"type, o and device, as mount(8) has them"`
	Labels     map[string]string `json:"labels,omitempty"`
}

// RecoverRequest says what a volume is to begin anew with.
type RecoverRequest struct {
	On    string `json:"on,omitempty" maxLength:"255" doc:"Name or ID of the node; empty: the one with the newest copy"`
	Empty bool   `json:"empty,omitempty" doc:"With nothing"`
}
