package holdfast

import (
	"cmp"
	"path"
	"slices"
	"strings"
)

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
		switch v := volumes[m.Source]; {
		case m.Type == "bind" && !m.Shared:
			d.addPath(m.Source, !m.ReadOnly)
		case m.Type == "volume" && m.Source != "" && !v.Remote():
			d.Volumes = append(d.Volumes, cmp.Or(v.Name, m.Source))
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
