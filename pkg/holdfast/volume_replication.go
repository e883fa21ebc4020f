package holdfast

import "time"

// Replication keeps synchronous copies of a volume on several nodes.
type Replication struct {
	Replicas   int                `json:"replicas"` // number of copies, at most one per node
	Size       int64              `json:"size"`     // of the file system, in bytes; allocated as it is written
	Durability DatabaseDurability `json:"durability"`
}

// Limits of Replication.
const (
	MaxVolumeReplicas = 5
	MinVolumeSize     = 256 << 20
	DefaultVolumeSize = 64 << 30
	MaxVolumeSize     = 8 << 40
)

// BlockEngine is the Engine of a ReplicatedVolume. No service can choose it.
const BlockEngine DatabaseEngine = "block"

// ReplicatedVolume is the replication state of a volume. Like the volume, it outlives its app. Services use its copies only while
// the volume's binding is Replicated; before that, a Move fills them.
type ReplicatedVolume struct {
	// Database is the state of the failover state machine. A member is a copy, a commit is a flush, and Replica is the primary's
	// VolumeCopy.Incarnation. Service is "".
	Database
	Replication Replication `json:"replication"` // as last deployed; Size never decreases
	// Failing has, by node, since when a standby has failed without becoming current again.
	Failing map[string]time.Time `json:"failing,omitempty"`
	// Removed tells the nodes to delete their copies. The record is deleted when they have.
	Removed bool `json:"removed,omitempty"`
}

// VolumeCopy is a node's report on its copy of a ReplicatedVolume. Only that node writes it.
type VolumeCopy struct {
	Volume string `json:"volume"`
	ID     string `json:"id"` // of the ReplicatedVolume
	Node   string `json:"node"`
	// Incarnation changes whenever the copy is opened again, which loses the primary's mounted file system.
	Incarnation string `json:"incarnation,omitempty"`
	// MemberStatus is as for a database. A primary's Lag has the bytes that each connected standby has yet to compare and
	// resynchronize, and 0 for one that is current.
	MemberStatus
	Partial  bool      `json:"partial,omitempty"`  // a resynchronization has begun and not finished
	Scrubbed time.Time `json:"scrubbed,omitzero"`  // when all its checksums were last verified
	Repaired int64     `json:"repaired,omitempty"` // corrupt blocks replaced from another copy in this incarnation
	// Capacity is roughly how many bytes the copy could take on its disk, including those that it has; 0 if that is unknown.
	Capacity int64 `json:"capacity,omitempty"`

	Mount VolumeMount `json:"mount,omitzero"`
}

// VolumeMount is the state of a replicated volume's file system on the primary's node.
type VolumeMount struct {
	Mounted      bool   `json:"mounted,omitempty"`
	Used         int64  `json:"used,omitempty"`         // bytes, to within 1% of Size
	Size         int64  `json:"size,omitempty"`         // bytes that files can use
	Limited      bool   `json:"limited,omitempty"`      // Size is what the disks of the copies have room for, and less than was deployed
	InodePercent int    `json:"inodePercent,omitempty"` // in use
	Error        string `json:"error,omitempty"`        // one line: why mounting, growing or converting it fails
	// Move is the ID of a move, and Done the phase of it in which the node has done its part.
	Move string    `json:"move,omitempty"`
	Done MovePhase `json:"done,omitempty"`
}
