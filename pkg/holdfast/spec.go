package holdfast

import (
	"net/netip"
)

// Kind says whether a service is stateless or keeps state between requests.
type Kind string

// Service kinds.
const (
	Stateless Kind = "stateless"
	Stateful  Kind = "stateful"
)

// Mode determines how many replicas a service has and whether they run to completion.
type Mode string

// Modes of a service.
const (
	Replicated Mode = "replicated" // Spec.Replicas long-running replicas
	Global     Mode = "global"     // one long-running replica per node
	Job        Mode = "job"        // runs to completion when triggered; see Spec.Triggers
)

// Spec is the fully resolved configuration of a service: everything that a node needs to run it,
// and nothing specific to a node. The Spec of a Release never changes. A zero field means "not
// set". Defaults are filled in when the Compose file is loaded, so that `holdfast config --explain`
// shows them.
type Spec struct {
	Name       string `json:"name"`
	Kind       Kind   `json:"kind"`
	KindReason string `json:"kindReason"` // why: "declared", "mounts volume data", …
	Mode       Mode   `json:"mode"`
	Replicas   int    `json:"replicas"`        // for Replicated
	Scale      *Scale `json:"scale,omitempty"` // for Replicated; nil disables autoscaling
	Fleet      *Fleet `json:"fleet,omitempty"` // for Replicated; it replaces Replicas and Scale

	Image      string   `json:"image"`                // reference; pinned to a digest at deploy
	Static     *Static  `json:"static,omitempty"`     // nil for a container service
	PullPolicy string   `json:"pullPolicy,omitempty"` // always, missing, never, daily, weekly, every_<duration>
	Runtime    string   `json:"runtime,omitempty"`    // "" (native), runc or crun
	Isolation  string   `json:"isolation,omitempty"`  // "", IsolationContainer or IsolationVM
	Process    Process  `json:"process"`
	Security   Security `json:"security"`

	// Architectures are those for which all of ImageRefs exist, as GOARCH; empty if unknown. They are
	// set at deploy and excluded from a release's digest.
	Architectures []string `json:"architectures,omitempty"`

	Resources Resources `json:"resources"`
	Mounts    []Mount   `json:"mounts,omitempty"`
	// ImageVolumes are the image's VOLUME paths. They derive from Image and are excluded from a
	// release's digest.
	ImageVolumes []string     `json:"imageVolumes,omitempty"`
	Files        []FileMount  `json:"files,omitempty"` // secrets and configs
	Networks     []Attachment `json:"networks,omitempty"`
	NetworkMode  string       `json:"networkMode,omitempty"` // "", host, none, service:<name>
	ExtraHosts   []string     `json:"extraHosts,omitempty"`  // "name=ip"
	DNS          DNS          `json:"dns"`
	Hostname     string       `json:"hostname,omitempty"`
	// ContainerName is the user-facing name of the only replica. It is also a network alias, and
	// affects a release's digest only as such.
	ContainerName string `json:"containerName,omitempty"`
	Domainname    string `json:"domainname,omitempty"`
	EndpointMode  string `json:"endpointMode,omitempty"` // vip (default) or dnsrr
	Ports         []Port `json:"ports,omitempty"`
	// ClientConnections limits each client's connections and flows, per gateway, to the service's
	// published non-HTTP ports. Zero means no limit.
	ClientConnections int `json:"clientConnections,omitempty"`
	// Drain is how long a replica's clients may stay once it must leave; nil is the default. See ClientDrain.
	Drain *Duration `json:"drain,omitempty"`
	// ProxyProtocol is the version of the PROXY header that the gateway sends on relayed TCP
	// connections: v1, v2, or "" for none.
	ProxyProtocol string            `json:"proxyProtocol,omitempty"`
	Expose        []string          `json:"expose,omitempty"`
	Routes        []Route           `json:"routes,omitempty"`
	Sessions      *Sessions         `json:"sessions,omitempty"` // nil if the service has no managed sessions
	Database      *DatabaseSpec     `json:"database,omitempty"` // nil unless Holdfast replicates it
	Health        Health            `json:"health"`
	Hooks         Hooks             `json:"hooks"`
	DependsOn     []Dependency      `json:"dependsOn,omitempty"` // sorted by service
	Restart       Restart           `json:"restart"`
	Update        Update            `json:"update"`
	Rollback      Update            `json:"rollback"`
	Placement     Placement         `json:"placement"`
	Logging       Logging           `json:"logging"`
	Triggers      []Trigger         `json:"triggers,omitempty"` // for Job
	OneOff        *OneOff           `json:"oneOff,omitempty"`   // for Job; nil if the Compose file defines the service
	Labels        map[string]string `json:"labels,omitempty"`   // of the container
	DeployLabels  map[string]string `json:"deployLabels,omitempty"`
	Annotations   map[string]string `json:"annotations,omitempty"`
}

// Process is the container's main process. A nil Entrypoint or Command uses the image's, and an
// empty one clears it. As in Docker, setting Entrypoint discards the image's command.
type Process struct {
	Entrypoint  []string `json:"entrypoint"`
	Command     []string `json:"command"`
	Env         []string `json:"env,omitempty"` // "NAME=value", sorted
	WorkingDir  string   `json:"workingDir,omitempty"`
	User        string   `json:"user,omitempty"` // as in an image config: name|uid[:name|gid]
	GroupAdd    []string `json:"groupAdd,omitempty"`
	Umask       string   `json:"umask,omitempty"` // octal
	TTY         bool     `json:"tty,omitempty"`
	Stdin       bool     `json:"stdin,omitempty"`
	Init        bool     `json:"init,omitempty"` // a small PID 1 that reaps and forwards signals
	StopSignal  string   `json:"stopSignal,omitempty"`
	StopGrace   Duration `json:"stopGrace"` // from stop signal to SIGKILL
	OOMScoreAdj int      `json:"oomScoreAdj,omitempty"`
}

// Security holds a container's privileges. The zero value gives Docker's default capabilities,
// seccomp and AppArmor profiles and masked paths, in a private user namespace if the kernel allows
// it.
type Security struct {
	Privileged       bool              `json:"privileged,omitempty"`
	CapAdd           []string          `json:"capAdd,omitempty"`
	CapDrop          []string          `json:"capDrop,omitempty"`
	NoNewPrivileges  bool              `json:"noNewPrivileges,omitempty"` // set-user-ID programs gain no privileges
	Seccomp          string            `json:"seccomp,omitempty"`         // "", unconfined, or a profile's JSON
	AppArmor         string            `json:"appArmor,omitempty"`        // "", unconfined, or a profile loaded on the node
	UnmaskPaths      bool              `json:"unmaskPaths,omitempty"`     // security_opt systempaths=unconfined
	ReadOnly         bool              `json:"readOnly,omitempty"`
	UserNS           string            `json:"userns,omitempty"` // "" or host
	PID              string            `json:"pid,omitempty"`    // "", host
	IPC              string            `json:"ipc,omitempty"`    // "", host, private, shareable
	UTS              string            `json:"uts,omitempty"`    // "", host
	CgroupNS         string            `json:"cgroupns,omitempty"`
	Sysctls          map[string]string `json:"sysctls,omitempty"`
	Ulimits          []Ulimit          `json:"ulimits,omitempty"` // sorted by name
	Devices          []Device          `json:"devices,omitempty"`
	DeviceCgroupRule []string          `json:"deviceCgroupRules,omitempty"`
	ShmBytes         int64             `json:"shmBytes,omitempty"` // 0 is 64 MiB
}

// Ulimit is a resource limit by its lower-case setrlimit(2) name without RLIMIT_. -1 is unlimited.
type Ulimit struct {
	Name string `json:"name"`
	Soft int64  `json:"soft"`
	Hard int64  `json:"hard"`
}

// Device is a host device that the container sees.
type Device struct {
	Source      string `json:"source"`
	Target      string `json:"target"`
	Permissions string `json:"permissions"` // of r, w, m
}

// Resources holds limits, which are enforced, and reservations, which are used for placement. Zero
// means none.
type Resources struct {
	CPUs             float64 `json:"cpus,omitempty"` // cores
	CPUShares        int64   `json:"cpuShares,omitempty"`
	CPUSet           string  `json:"cpuset,omitempty"`
	CPUPeriodMicros  int64   `json:"cpuPeriodMicros,omitempty"`
	CPUQuotaMicros   int64   `json:"cpuQuotaMicros,omitempty"`
	MemoryBytes      int64   `json:"memoryBytes,omitempty"`
	MemorySwapBytes  int64   `json:"memorySwapBytes,omitempty"` // memory + swap; -1 unlimited
	MemoryLowBytes   int64   `json:"memoryLowBytes,omitempty"`  // mem_reservation
	OOMKillDisable   bool    `json:"oomKillDisable,omitempty"`
	PIDs             int64   `json:"pids,omitempty"` // 0 is the default of 4096; -1 unlimited
	BlkioWeight      uint16  `json:"blkioWeight,omitempty"`
	BlkioRates       []Blkio `json:"blkioRates,omitempty"`
	ReservedCPUs     float64 `json:"reservedCPUs,omitempty"`
	ReservedMemBytes int64   `json:"reservedMemBytes,omitempty"`
}

// Blkio is a weight or rate limit of one block device.
type Blkio struct {
	Path string `json:"path"`
	What string `json:"what"` // weight, read-bps, write-bps, read-iops, write-iops
	Rate uint64 `json:"rate"`
}

// Mount is a volume, bind mount, tmpfs or image mount of a container, or a copy of project files. The Source of such a copy
// is "", or the image that carries it if it is too large for a File; see FileMount.Archive.
type Mount struct {
	Type        string `json:"type"`             // volume, bind, tmpfs, image, project
	Source      string `json:"source,omitempty"` // volume: key in App.Volumes, "" anonymous; bind: absolute host path; image: reference
	Target      string `json:"target"`
	ReadOnly    bool   `json:"readOnly,omitempty"`
	Propagation string `json:"propagation,omitempty"` // bind
	Recursive   bool   `json:"recursive,omitempty"`   // bind: include submounts
	WriteBelow  bool   `json:"writeBelow,omitempty"`  // bind, read-only: submounts stay writable
	CreateHost  bool   `json:"createHost,omitempty"`  // bind: create a missing source
	Shared      bool   `json:"shared,omitempty"`      // bind: the source is the same storage on every node
	PerSlot     bool   `json:"perSlot,omitempty"`     // volume: each slot has its own; see SlotVolume
	NoCopy      bool   `json:"noCopy,omitempty"`      // volume: do not populate an empty volume from the image
	Subpath     string `json:"subpath,omitempty"`     // volume, image
	SizeBytes   int64  `json:"sizeBytes,omitempty"`   // tmpfs
	FileMode    uint32 `json:"fileMode,omitempty"`    // tmpfs
	UID         int    `json:"uid,omitempty"`         // tmpfs
	GID         int    `json:"gid,omitempty"`         // tmpfs
	Exec        bool   `json:"exec,omitempty"`        // tmpfs: allow executing programs
}

// FileMount puts a File at a path in the container.
type FileMount struct {
	Name   string `json:"name"`
	Digest string `json:"digest"`
	Secret bool   `json:"secret,omitempty"`
	Target string `json:"target"` // absolute
	UID    int    `json:"uid,omitempty"`
	GID    int    `json:"gid,omitempty"`
	Mode   uint32 `json:"mode"` // permission bits
	// Archive means that the File holds a file or directory of the project, which stands in for a bind mount. Except on
	// Kubernetes, a Mount of type project has the same Target.
	Archive bool `json:"archive,omitempty"`
	// External names the Secret whose content this is. The server fills in Digest at each deployment.
	External string `json:"external,omitempty"`
}

// Attachment connects a service to a network.
type Attachment struct {
	Network  string     `json:"network"` // key in App.Networks
	Aliases  []string   `json:"aliases,omitempty"`
	IPv4     netip.Addr `json:"ipv4,omitzero"` // fixed address; allowed for one replica only
	Priority int        `json:"priority,omitempty"`
}

// HostGateway is the node's address in every container. It stands for host-gateway in Spec.ExtraHosts.
const HostGateway = "169.254.1.1"

// DockerResolver is the address of Docker's DNS server, which many images and configuration files name. It leads to the node's.
const DockerResolver = "127.0.0.11"

// DNS is a container's resolver configuration, in addition to the built-in server.
type DNS struct {
	Servers []string `json:"servers,omitempty"`
	Search  []string `json:"search,omitempty"`
	Options []string `json:"options,omitempty"`
}

// Health holds a service's health checks.
type Health struct {
	Readiness *Probe `json:"readiness,omitempty"` // gates traffic and rollouts
	Liveness  *Probe `json:"liveness,omitempty"`  // triggers replacement; Compose's healthcheck sets both probes
	Disabled  bool   `json:"disabled,omitempty"`  // also disables the image's health check
}

// Probe is a health check. Exactly one of HTTP, TCP and Exec is set.
type Probe struct {
	HTTP          *HTTPProbe `json:"http,omitempty"`
	TCP           uint16     `json:"tcp,omitempty"`  // port
	Exec          []string   `json:"exec,omitempty"` // argv; exit 0 is healthy
	Interval      Duration   `json:"interval"`
	Timeout       Duration   `json:"timeout"`
	Retries       int        `json:"retries"`     // consecutive failures until unhealthy
	StartPeriod   Duration   `json:"startPeriod"` // failures during this period do not count
	StartInterval Duration   `json:"startInterval"`
}

// HTTPProbe passes if a GET returns a status from 200 to 399.
type HTTPProbe struct {
	Port uint16 `json:"port"`
	Path string `json:"path"`
	Host string `json:"host,omitempty"`
}

// Hooks run in (post-start, pre-stop) or before (pre-start) the container.
type Hooks struct {
	PreStart  []Hook `json:"preStart,omitempty"`
	PostStart []Hook `json:"postStart,omitempty"`
	PreStop   []Hook `json:"preStop,omitempty"`
}

// Hook is one command of Hooks.
type Hook struct {
	Image      string   `json:"image,omitempty"` // pre-start only; "" is the service's
	Command    []string `json:"command"`
	User       string   `json:"user,omitempty"`
	Privileged bool     `json:"privileged,omitempty"`
	WorkingDir string   `json:"workingDir,omitempty"`
	Env        []string `json:"env,omitempty"`
	PerReplica bool     `json:"perReplica,omitempty"` // pre-start: before each replica, not once per release
}

// Dependency delays a service's first replica of a release.
type Dependency struct {
	Service   string `json:"service"`
	Condition string `json:"condition"` // started, healthy, completed
	Restart   bool   `json:"restart,omitempty"`
	Optional  bool   `json:"optional,omitempty"`
}

// Restart is the policy for replacing replicas that exit. The backoff doubles from Delay to
// MaxDelay while replicas keep failing. It resets once a replica stays up for Window.
type Restart struct {
	Condition   string   `json:"condition"` // any, on-failure, none
	Delay       Duration `json:"delay"`
	MaxDelay    Duration `json:"maxDelay"`
	MaxAttempts int      `json:"maxAttempts,omitempty"` // 0 unlimited
	Window      Duration `json:"window"`
}

// Update configures a rolling update or, as Spec.Rollback, a rollback.
type Update struct {
	Order           string   `json:"order"`       // start-first, stop-first
	Parallelism     int      `json:"parallelism"` // 0 all at once
	Delay           Duration `json:"delay"`
	Monitor         Duration `json:"monitor"`          // a replica that fails within it of becoming ready fails the rollout
	FailureAction   string   `json:"failureAction"`    // rollback (default), pause, continue
	MaxFailureRatio float64  `json:"maxFailureRatio"`  // of replicas, 0 to 1
	Deadline        Duration `json:"deadline"`         // a new replica not ready by then has failed
	Canary          *Canary  `json:"canary,omitempty"` // if set, a new release serves only some clients until it is promoted
}

// Placement restricts where replicas may run.
type Placement struct {
	Constraints []string `json:"constraints,omitempty"` // "node.labels.disk == ssd"
	Spread      []string `json:"spread,omitempty"`      // node labels or attributes to spread over, in order
	MaxPerNode  int      `json:"maxPerNode,omitempty"`
	Binpack     bool     `json:"binpack,omitempty"` // prefer the fullest node that fits to the emptiest
}

// Logging limits how much of a replica's output is retained.
type Logging struct {
	Driver   string `json:"driver,omitempty"` // "", json-file and local retain output; none discards it
	MaxBytes int64  `json:"maxBytes,omitempty"`
	MaxFiles int    `json:"maxFiles,omitempty"`
}

// Trigger starts a job on a schedule.
type Trigger struct {
	Cron        string `json:"cron"` // five fields or @daily …
	Timezone    string `json:"timezone,omitempty"`
	Concurrency string `json:"concurrency,omitempty"` // forbid, queue
	MissedFires string `json:"missedFires,omitempty"` // one, skip
}

// OneOff marks a job created by `holdfast run`, which runs one command with the configuration of a
// service.
type OneOff struct {
	Of     string `json:"of"`               // the service that it was created from
	Hold   bool   `json:"hold,omitempty"`   // the command waits for an exec with no command, which attaches its streams
	Remove bool   `json:"remove,omitempty"` // deleted some time after it finishes
}

// ImageRefs returns pointers to all image references in the spec: the service's own, and those of
// its pre-start hooks and mounts.
func (s *Spec) ImageRefs() []*string {
	refs := []*string{&s.Image}
	for i := range s.Hooks.PreStart {
		if s.Hooks.PreStart[i].Image != "" {
			refs = append(refs, &s.Hooks.PreStart[i].Image)
		}
	}
	for i := range s.Mounts {
		if m := s.Mounts[i]; m.Type == "image" || m.Type == "project" && m.Source != "" {
			refs = append(refs, &s.Mounts[i].Source)
		}
	}
	return refs
}
