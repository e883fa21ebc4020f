package holdfast

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"path"
	"slices"
	"strings"
	"time"
)

// VolumeBinding binds a volume to the node that has its authoritative data. Like the data, a named
// volume's binding outlives the app.
type VolumeBinding struct {
	Volume string    `json:"volume"` // name
	Node   string    `json:"node"`   // ID
	Since  time.Time `json:"since"`
	// PerNode marks a volume of a global service. Each node has its own volume of that name, with
	// its own binding.
	PerNode bool `json:"perNode,omitempty"`
	// Standby marks the PerNode binding of a database's present or former standby. It is removed with the volume.
	Standby bool `json:"standby,omitempty"`
	// Lineage is set for an inherited anonymous volume: see Replica.Lineage.
	Lineage string `json:"lineage,omitempty"`
	// Epoch increases each time the volume is recovered on another node, or moves there. Data from an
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
	// Replicated means that the data is in the copies of a ReplicatedVolume. Node then follows their primary.
	Replicated bool `json:"replicated,omitempty"`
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
	// UploadFailed is why the latest upload failed, in one line. See SnapshotPolicy.Upload.
	UploadFailed string `json:"uploadFailed,omitempty"`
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
	Upload   bool     `json:"upload,omitempty"`   // the volume's node stores them, encrypted, at its --backup-to
	// MaxPause limits how long a snapshot freezes the containers that use the volume. Zero means 10
	// s.
	MaxPause Duration `json:"maxPause,omitempty"`
}

// LineageLabel marks anonymous volumes that outlive their replica. See Replica.Lineage.
const LineageLabel = "holdfast.lineage"

// AnonymousVolumes returns the mount targets of the service's anonymous volumes: those in the
// Compose file, and the image's volumes that no other mount covers.
func (s *Spec) AnonymousVolumes() (targets []string) {
	for _, m := range s.Mounts {
		if m.Type == "volume" && m.Source == "" {
			targets = append(targets, m.Target)
		}
	}
	for _, target := range s.ImageVolumes {
		if !slices.ContainsFunc(s.Mounts, func(m Mount) bool { return path.Clean(m.Target) == path.Clean(target) }) {
			targets = append(targets, target)
		}
	}
	return targets
}

// Inherits reports whether a replica inherits the anonymous volumes of its predecessor in the slot,
// which must stop first. Otherwise anonymous volumes are removed with their replica.
func (s *Spec) Inherits() bool {
	return s.Kind == Stateful && s.Mode != Job && s.Update.Canary == nil && s.Database == nil && len(s.AnonymousVolumes()) > 0
}

// AnonymousName returns the name of the anonymous volume created for a replica at target.
func AnonymousName(replica, target string) string {
	sum := sha256.Sum256([]byte(target))
	return replica + "." + hex.EncodeToString(sum[:6])
}

// InheritedVolume returns the name of the anonymous volume of r's lineage at target.
func (r *Replica) InheritedVolume(target string) string {
	return r.App + "_" + AnonymousName(strings.TrimPrefix(r.Lineage, r.App+"-"), path.Clean(target))
}

// LocalData lists the files of one node that a service's replicas depend on. Placement, drain, rebalancing, fencing and the safety
// report all use this definition. It excludes shared storage and the paths that every machine has.
type LocalData struct {
	Volumes   []string   // cluster-wide names of named volumes on a local disk
	Paths     []HostPath // distinct bind mount sources; Nodes is not set
	Anonymous []string   // targets of the anonymous volumes that a replica inherits from its predecessor
}

// Empty reports whether there is no node-local data, so that the mounts work on any node.
func (d LocalData) Empty() bool { return len(d.Volumes)+len(d.Paths)+len(d.Anonymous) == 0 }

// OnOneNode reports whether some of d, the local data of a release of s, exists on one node only.
func (d LocalData) OnOneNode(s *Service) bool {
	return len(d.Volumes)+len(d.Anonymous) > 0 || slices.ContainsFunc(d.Paths, func(p HostPath) bool {
		return p.Writable || len(s.HostPath(p.Path).Nodes) == 1
	})
}

// HostPath is the source of a bind mount and the nodes on which a service may use it.
type HostPath struct {
	Path     string   `json:"path"` // absolute and clean
	Writable bool     `json:"writable,omitempty"`
	Nodes    []string `json:"nodes,omitempty"` // IDs, the earliest first; exactly one if Writable
}

// PathState is what a node found at a host path.
type PathState string

// States of a host path.
const (
	PathMissing PathState = "missing"
	PathEmpty   PathState = "empty"   // a directory without entries
	PathPresent PathState = "present" // anything else
)

// PathSurvey holds the state of host paths by node ID, then by path. A node that did not respond
// has no entry.
type PathSurvey map[string]map[string]PathState

// LocalData returns the node-local files that replicas of s mount. volumes are the app's, as in App.Volumes.
func (s *Spec) LocalData(volumes map[string]Volume) LocalData {
	var d LocalData
	for _, m := range s.Mounts {
		if m.Type == "bind" && !m.Shared {
			d.addPath(m.Source, !m.ReadOnly)
		}
		for _, key := range m.VolumeKeys(volumes) {
			v := volumes[key]
			if v.Remote() {
				continue
			}
			d.Volumes = append(d.Volumes, cmp.Or(v.Name, key))
			if options := strings.Split(v.DriverOpts["o"], ","); slices.Contains(options, "bind") || slices.Contains(options, "rbind") {
				d.addPath(v.DriverOpts["device"], !m.ReadOnly)
			}
		}
	}
	if s.Inherits() {
		d.Anonymous = s.AnonymousVolumes()
	}
	return d
}

// Persists reports whether replicas of s can write to storage, local or shared, that outlives them.
func (s *Spec) Persists() bool {
	return s.Inherits() || slices.ContainsFunc(s.Mounts, func(m Mount) bool { return !m.ReadOnly && m.Source != "" && !IsSystemPath(m.Source) })
}

func (d *LocalData) addPath(source string, writable bool) {
	source = path.Clean(source)
	if i := slices.IndexFunc(d.Paths, func(p HostPath) bool { return p.Path == source }); i >= 0 {
		d.Paths[i].Writable = d.Paths[i].Writable || writable
	} else if !IsSystemPath(source) {
		d.Paths = append(d.Paths, HostPath{Path: source, Writable: writable})
	}
}

// IsSystemPath reports whether a clean, absolute path belongs to the operating system. Mounting
// such a path does not tie a service to a node.
func IsSystemPath(source string) bool {
	within := func(dir string) bool { return source == dir || strings.HasPrefix(source, dir+"/") }
	return slices.Contains(systemFiles, source) || slices.ContainsFunc(systemTrees, within) && !within("/run/media")
}

var (
	systemTrees = []string{"/dev", "/proc", "/sys", "/run", "/var/run", "/lib/modules", "/usr/share/zoneinfo", "/tmp/.X11-unix"}
	systemFiles = []string{
		"/", "/etc", "/etc/group", "/etc/hostname", "/etc/hosts", "/etc/localtime", "/etc/machine-id", "/etc/os-release", "/etc/passwd",
		"/etc/resolv.conf", "/etc/ssl/certs", "/etc/timezone", "/tmp", "/var/log",
	}
)

// HostPath returns where the service may use a bind mount source; the zero value if it has never mounted it.
func (s *Service) HostPath(source string) HostPath {
	for _, p := range s.HostPaths {
		if p.Path == source {
			return p
		}
	}
	return HostPath{}
}

// Fenced reports whether r, a replica of spec, must be killed when its node's lease expires, because the planner then starts its
// successor on another node.
func (r *Replica) Fenced(spec *Spec) bool { return spec.Kind == Stateful && !r.Pinned }
