package holdfast

import "time"

// Home is where a volume lives: the node whose data of it counts. That of a named volume stays when the volume's app goes, as the
// data does.
type Home struct {
	Volume string    `json:"volume"` // name
	Node   string    `json:"node"`   // ID
	Since  time.Time `json:"since"`
	// PerNode marks a volume of a global service. Each node has its own volume of that name, with its own Home.
	PerNode bool `json:"perNode,omitempty"`
	// Lineage is set for an inherited anonymous volume: see Replica.Lineage.
	Lineage string `json:"lineage,omitempty"`
	// Epoch rises whenever people have the volume begin anew on another node. What a node has of an earlier epoch is not
	// the volume any more; it is set aside as a snapshot.
	Epoch uint64 `json:"epoch,omitempty"`
	// Snapshot is the one of Node's that the volume begins with in Epoch; "" is an empty volume.
	Snapshot string `json:"snapshot,omitempty"`
	Lost     string `json:"lost,omitempty"` // one line: what the volume does not have since then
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
func (h *Home) Remedy() string {
	return "mount its disk, or see holdfast volume recover " + h.Volume + " --dry-run"
}

// Backup is the newest snapshot that a node keeps of a volume by the volume's policy. The node alone writes it.
type Backup struct {
	Volume   string    `json:"volume"`
	Node     string    `json:"node"`           // that keeps it
	From     string    `json:"from,omitempty"` // that it was taken on: Node, or for a copy another
	Snapshot string    `json:"snapshot,omitempty"`
	Taken    time.Time `json:"taken,omitzero"` // by From's clock
	Bytes    int64     `json:"bytes,omitempty"`
	Failed   string    `json:"failed,omitempty"` // one line: why there is no newer one
	// VolumeID is the identity of the volume that the snapshot was taken of: see Home.ID.
	VolumeID string `json:"volumeId,omitempty"`
}

// Copy reports whether b is another node's snapshot.
func (b *Backup) Copy() bool { return b.From != b.Node }

// SnapshotPolicy has snapshots taken of a volume, each Every or when Cron says, and copied to other nodes.
type SnapshotPolicy struct {
	Every    Duration `json:"every,omitempty"`
	Cron     string   `json:"cron,omitempty"`
	Timezone string   `json:"timezone,omitempty"` // of Cron; "" is UTC
	Keep     int      `json:"keep"`               // how many of them each node keeps
	Copies   int      `json:"copies,omitempty"`   // how many other nodes keep them
	// MaxPause bounds how long a snapshot freezes the volume's users; 0 is 10 s.
	MaxPause Duration `json:"maxPause,omitempty"`
}
