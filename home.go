package holdfast

import "time"

// VolumeBinding binds a volume to the node that has its authoritative data. Like the data, a named
// volume's binding outlives the app.
type VolumeBinding struct {
	Volume string    `json:"volume"` // name
	Node   string    `json:"node"`   // ID
	Since  time.Time `json:"since"`
	// PerNode marks a volume of a global service. Each node has its own volume of that name, with
	// its own binding.
	PerNode bool `json:"perNode,omitempty"`
	// Lineage is set for an inherited anonymous volume: see Replica.Lineage.
	Lineage string `json:"lineage,omitempty"`
	// Epoch increases each time an operator recovers the volume on another node. Data from an
	// earlier epoch is stale, and its node sets it aside as a snapshot.
	Epoch uint64 `json:"epoch,omitempty"`
	// Snapshot is the snapshot on Node that the volume starts from in Epoch. If it is "", the
	// volume starts empty.
	Snapshot string `json:"snapshot,omitempty"`
	Lost     string `json:"lost,omitempty"` // one line describing the data lost in the recovery
	// ID is the identity of the volume's data, which Node reports once it has created the volume in Epoch. From then on the
	// volume is never created implicitly.
	ID string `json:"id,omitempty"`
	// Device is the directory that a volume's driver options bind, and DeviceID that directory's identity. Node reports them in place
	// of ID once the directory has content.
	Device   string `json:"device,omitempty"`
	DeviceID string `json:"deviceId,omitempty"`
	// Missing is set by Node while the volume is not on its disk.
	Missing bool `json:"missing,omitempty"`
}

// Remedy says what an operator can do about the volume while it is missing.
func (h *VolumeBinding) Remedy() string {
	return "mount its disk, or see holdfast volume recover " + h.Volume + " --dry-run"
}

// Backup describes the newest scheduled snapshot of a volume that a node stores. Only that node
// writes it.
type Backup struct {
	Volume   string    `json:"volume"`
	Node     string    `json:"node"`           // the node that stores the snapshot
	From     string    `json:"from,omitempty"` // the node that took it; differs from Node for a copy
	Snapshot string    `json:"snapshot,omitempty"`
	Taken    time.Time `json:"taken,omitzero"` // by From's clock
	Bytes    int64     `json:"bytes,omitempty"`
	Failed   string    `json:"failed,omitempty"` // one line: why the latest attempt failed
	// VolumeID identifies the volume that the snapshot was taken of. See VolumeBinding.ID.
	VolumeID string `json:"volumeId,omitempty"`
}

// Copy reports whether b is a copy of another node's snapshot.
func (b *Backup) Copy() bool { return b.From != b.Node }

// SnapshotPolicy schedules snapshots of a volume, by interval (Every) or by Cron, and their
// replication to other nodes.
type SnapshotPolicy struct {
	Every    Duration `json:"every,omitempty"`
	Cron     string   `json:"cron,omitempty"`
	Timezone string   `json:"timezone,omitempty"` // of Cron; "" is UTC
	Keep     int      `json:"keep"`               // snapshots retained on each node
	Copies   int      `json:"copies,omitempty"`   // number of other nodes that store copies
	// MaxPause limits how long a snapshot freezes the containers that use the volume. Zero means 10
	// s.
	MaxPause Duration `json:"maxPause,omitempty"`
}
