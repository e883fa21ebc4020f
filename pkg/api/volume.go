package api

import (
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// VolumeInfo is a named volume on a node.
type VolumeInfo struct {
	Name      string            `json:"name"`
	App       string            `json:"app,omitempty"`
	Driver    string            `json:"driver,omitempty"`
	Node      string            `json:"node,omitempty"`
	Path      string            `json:"path,omitempty" doc:"Path of its data on the node"`
	SizeBytes int64             `json:"sizeBytes"`
	Created   time.Time         `json:"created,omitzero"`
	UsedBy    []string          `json:"usedBy,omitempty" doc:"Replicas that use it"`
	Anonymous bool              `json:"anonymous,omitempty" doc:"No Compose file names it"`
	Labels    map[string]string `json:"labels,omitempty"`
	Damage    string            `json:"damage,omitempty" doc:"Why its details cannot be read; its data may be intact"`
	// HasDriverOpts hides the options themselves, which may contain a password.
	HasDriverOpts bool `json:"hasDriverOpts,omitempty" doc:"It mounts a path, a device or a server"`
	// Snapshot is when the newest one was taken.
	Snapshot time.Time `json:"snapshot,omitzero" doc:"When the newest snapshot was taken"`
	// Policy and Backups describe scheduled snapshots.
	Policy      *holdfast.SnapshotPolicy `json:"policy,omitempty" doc:"Snapshot schedule and retention"`
	Backups     []holdfast.Backup        `json:"backups,omitempty" doc:"The newest scheduled snapshot on each node"`
	Unavailable string                   `json:"unavailable,omitempty" doc:"Why its node cannot report on it; empty if it can"`
	Move        *holdfast.Move           `json:"move,omitempty" doc:"Its move to another node, while that is in progress"`
	Replication *VolumeReplication       `json:"replication,omitempty" doc:"Omitted unless it has replicated copies"`
}

// VolumeReplication is the state of a replicated volume. Nodes are given by name.
type VolumeReplication struct {
	holdfast.Replication
	Writable    bool            `json:"writable"`
	Protected   bool            `json:"protected" doc:"Each synced write is on two nodes, and a failover would succeed now"`
	Reason      string          `json:"reason,omitempty" doc:"Why it is not writable or not protected"`
	UsedBytes   int64           `json:"usedBytes"`
	UsableBytes int64           `json:"usableBytes" doc:"What files can use in all. It is less than the size if the disks of the copies lack room"`
	Copies      []MemberSummary `json:"copies" doc:"Their lag is the data that is left to resynchronize"`
	Problems    []Problem       `json:"problems,omitempty"`
}

// VolumeSnapshot is a point-in-time copy of a volume.
type VolumeSnapshot struct {
	Volume    string    `json:"volume"`
	ID        string    `json:"id" doc:"Unique within the volume"`
	Node      string    `json:"node,omitempty" doc:"Node that stores it"`
	Created   time.Time `json:"created"`
	SizeBytes int64     `json:"sizeBytes"`
	Live      bool      `json:"live,omitempty" doc:"Taken while replicas used the volume, so it is only crash-consistent"`
	Reason    string    `json:"reason,omitempty"`
}

// CreateVolume is a request to create a volume.
type CreateVolume struct {
	Driver     string            `json:"driver,omitempty" doc:"Only local, the default, is supported"`
	DriverOpts map[string]string `json:"driverOpts,omitempty" doc:"type, o and device, as in mount(8)"`
	Labels     map[string]string `json:"labels,omitempty"`
}

// MoveRequest says where to move a volume.
type MoveRequest struct {
	To string `json:"to,omitempty" maxLength:"255" doc:"Name or ID of the node; defaults to the best one for its services"`
}

// RecoverRequest says how to recreate a dead node's volume.
type RecoverRequest struct {
	On    string `json:"on,omitempty" maxLength:"255" doc:"Name or ID of the new node; defaults to the node with the newest copy"`
	Empty bool   `json:"empty,omitempty" doc:"Start with an empty volume instead of a copy"`
}
