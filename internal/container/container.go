// Package container defines Runtime, the interface for running containers on the local node.
// container/native is Holdfast's own implementation and runs inside the supervisor process.
// container/supervisor has that process's client and server, container/oci drives runc or crun,
// container/vm runs containers in virtual machines, and container/fake is for tests.
// container/containertest is the contract suite that all of them pass.
// The native and OCI runtimes share container/{cgroup,children,kernel,passwd,stdio}.
//
// May import only package holdfast and libraries.
package container

import (
	"context"
	"io"
	"path/filepath"
	"syscall"
	"time"

	"github.com/opencontainers/runtime-spec/specs-go"
)

// Runtime runs containers. Containers outlive the Runtime value and, except with the fake, its
// process: List returns them after a restart. A Runtime is safe for concurrent use. Errors have the
// root package's kinds.
type Runtime interface {
	// Prewarm creates a sandbox: namespaces and a waiting init process, with no container yet. The
	// caller can set up the sandbox's network in advance, which makes Start fast.
	Prewarm(ctx context.Context, opt SandboxOptions) (Sandbox, error)
	// Start runs spec in the prewarmed sandbox spec.Sandbox and returns once execve has succeeded.
	// On error, nothing remains of the container. The sandbox is consumed either way.
	Start(ctx context.Context, spec Spec) (Status, error)
	// Signal sends sig to the container's main process. It returns ErrNotFound if that has exited.
	Signal(ctx context.Context, id string, sig syscall.Signal) error
	// Kill sends SIGKILL to all of the container's processes, even paused ones. It returns
	// ErrNotFound if there is no such container. Killing an exited container is not an error.
	Kill(ctx context.Context, id string) error
	// Remove deletes a container or an unused sandbox and frees all of its resources except the
	// log. It kills any remaining processes. Removing an unknown ID is not an error.
	Remove(ctx context.Context, id string) error
	// List returns all sandboxes and containers that were not removed.
	List(ctx context.Context) ([]Status, error)
	// Watch delivers each container's current status and then every change, until ctx is done.
	Watch(ctx context.Context) (<-chan Status, error)
	// Exec runs another process in a running container. It returns ErrConflict if the container is
	// paused.
	Exec(ctx context.Context, id string, spec ExecSpec) (Exec, error)
	// Attach connects to the standard streams of a running container. If the container logs to a
	// file, Attach delivers only new output.
	Attach(ctx context.Context, id string) (Exec, error)
	// Stats returns the container's current resource usage.
	Stats(ctx context.Context, id string) (Stats, error)
	// Pause and Resume freeze and thaw all processes of the container.
	Pause(ctx context.Context, id string) error
	Resume(ctx context.Context, id string) error
}

// SandboxOptions are the container settings that must be known before its namespaces are created.
type SandboxOptions struct {
	HostUserNS bool `json:"hostUserNS,omitempty"` // root in the container is root on the node
	HostNet    bool `json:"hostNet,omitempty"`
	HostPID    bool `json:"hostPID,omitempty"`
	HostIPC    bool `json:"hostIPC,omitempty"`
	HostUTS    bool `json:"hostUTS,omitempty"`
	// NetOf, if set, is the ID of the container whose network namespace the sandbox joins.
	NetOf string `json:"netOf,omitempty"`
	// Runtime is "runc", "crun", VM, or empty for the native runtime.
	Runtime string `json:"runtime,omitempty"`
}

// VM is the SandboxOptions.Runtime that runs the container in a virtual machine.
const VM = "vm"

// Sandbox is a prewarmed sandbox.
type Sandbox struct {
	ID    string `json:"id"`
	NetNS string `json:"netns"` // path that setns(2) and netlink can open; with UIDs /proc/<pid>/ns/net
	// UIDs is the host ID that ID 0 in the container maps to. It is 0 with HostUserNS or without
	// kernel support.
	UIDs uint32         `json:"uids"`
	Opt  SandboxOptions `json:"opt"`
}

// IsVM reports whether the sandbox is a virtual machine's. Its namespaces and Status.PID then belong to the container that confines QEMU.
func (s Sandbox) IsVM() bool { return s.Opt.Runtime == VM }

// UserNS returns the path of the sandbox's user namespace, or "" if it uses the node's.
func (s Sandbox) UserNS() string {
	if s.UIDs == 0 {
		return ""
	}
	return filepath.Join(filepath.Dir(s.NetNS), "user")
}

// Spec is one container to start.
type Spec struct {
	ID      string `json:"id"`      // chosen by the caller, unique on the node
	Sandbox string `json:"sandbox"` // from Prewarm; consumed by Start
	// OCI is an OCI runtime config. The runtime honours Process, Hostname, Mounts, Annotations and
	// Linux.{Resources, Sysctl, Seccomp, MaskedPaths, ReadonlyPaths, Devices, RootfsPropagation}.
	// It fills in Root.Path and Linux.Namespaces. An unsupported field is an error and is never
	// ignored.
	OCI    *specs.Spec `json:"oci"`
	Rootfs Rootfs      `json:"rootfs"`
	// User (name|uid[:name|gid]) and the supplementary Groups (names or IDs) are resolved in the
	// container's /etc/passwd and /etc/group. If set, they replace the IDs in OCI.Process.User.
	User   string   `json:"user,omitempty"`
	Groups []string `json:"groups,omitempty"`
	Init   bool     `json:"init,omitempty"` // run a built-in PID 1 that reaps zombies and forwards signals
	// Hold starts the container without a program. A built-in PID 1 keeps it alive for Exec and
	// exits with 0 on any signal. OCI.Process.Args is then the default command for Exec.
	Hold  bool `json:"hold,omitempty"`
	Stdin bool `json:"stdin,omitempty"`
	Log   Log  `json:"log"`
	// Labels are opaque to the runtime, which stores them and returns them in Status.
	Labels map[string]string `json:"labels,omitempty"`
}

// NoIDMap is an OCI bind mount option that disables ID mapping, for files whose host IDs are
// already in the container's range. By default IDs are mapped if the file system supports it, so
// that files owned by root on the node belong to root in the container. The "idmap" option makes
// mapping mandatory.
const NoIDMap = "noidmap"

// Rootfs is a read-only image under a writable overlay that is deleted with the container.
type Rootfs struct {
	EROFS string   `json:"erofs,omitempty"` // EROFS image file; set either this or Dirs
	Dirs  []string `json:"dirs,omitempty"`  // lower directories, uppermost first
}

// Log configures the log file for a container's standard output and error. Each line is JSON:
//
//	{"t":"<RFC3339Nano>","s":"stdout"|"stderr","p":<true if partial>,"m":"<text without newline>"}
//
// Path is the newest file, Path.1 the previous one, and so on.
type Log struct {
	Path     string `json:"path,omitempty"` // empty discards the output
	MaxBytes int64  `json:"maxBytes,omitempty"`
	MaxFiles int    `json:"maxFiles,omitempty"`
}

// FencedLabel marks containers that must not outlive their node's lease. Stateful replicas have it.
const FencedLabel = "holdfast.fenced"

// Phase of a container.
type Phase string

// Phases, in order.
const (
	Prewarmed Phase = "parked" // a sandbox; ID is the sandbox's
	Running   Phase = "running"
	Paused    Phase = "paused"
	Exited    Phase = "exited"
)

// Status of a container or sandbox.
type Status struct {
	ID       string            `json:"id"`
	Phase    Phase             `json:"phase"`
	PID      int               `json:"pid,omitempty"` // on the node
	Started  time.Time         `json:"started,omitzero"`
	Finished time.Time         `json:"finished,omitzero"`
	ExitCode int               `json:"exitCode,omitempty"` // 128+signal when killed by one
	OOM      bool              `json:"oom,omitempty"`      // the OOM killer killed one of its processes
	Fenced   bool              `json:"fenced,omitempty"`   // killed because the node's lease expired
	Booting  bool              `json:"booting,omitempty"`  // a VM whose Start has not returned; Watch does not report the end of that
	Sandbox  Sandbox           `json:"sandbox"`
	Labels   map[string]string `json:"labels,omitempty"`
}

// ExecSpec describes an additional process to run in a container.
type ExecSpec struct {
	Args       []string `json:"args,omitempty"` // if empty, the Args of a container started with Hold
	Env        []string `json:"env,omitempty"`  // added to the container's own
	User       string   `json:"user,omitempty"`
	WorkingDir string   `json:"workingDir,omitempty"`
	TTY        bool     `json:"tty,omitempty"`
	Rows, Cols uint16   `json:",omitempty"`
	Privileged bool     `json:"privileged,omitempty"`
}

// Exec is a connection to a running process. Close disconnects. It also kills a process started by
// Runtime.Exec, but not an attached one.
type Exec interface {
	Stdin() io.WriteCloser // nil when there is none
	Stdout() io.Reader     // with a TTY, all output
	Stderr() io.Reader     // nil with a TTY
	Resize(rows, cols uint16) error
	Signal(sig syscall.Signal) error
	// Wait returns the exit code after the process has exited and its output has been read.
	Wait() (int, error)
	Close() error
}

// Stats is a container's resource usage.
type Stats struct {
	Time        time.Time     `json:"time"`
	CPU         time.Duration `json:"cpu"` // user + system since the start
	Memory      int64         `json:"memory"`
	MemoryLimit int64         `json:"memoryLimit,omitempty"` // 0 means no limit
	MemoryPeak  int64         `json:"memoryPeak,omitempty"`
	PIDs        int64         `json:"pids"`
	ReadBytes   int64         `json:"readBytes"`
	WriteBytes  int64         `json:"writeBytes"`
	OOMKills    int64         `json:"oomKills"`
	Throttled   time.Duration `json:"throttled,omitempty"`
	// MemoryOverhead is what a virtual machine uses on the node in addition to Memory: its kernel, its page cache and QEMU.
	MemoryOverhead int64 `json:"memoryOverhead,omitempty"`
}
