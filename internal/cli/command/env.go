package command

import (
	"context"
	"io"
	"time"

	"github.com/holdfast/holdfast/internal/agent/config"
	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/internal/deploy"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Env holds a command's process environment and the dependencies that it starts or calls.
type Env struct {
	Stdin  io.Reader
	Stdout io.Writer
	Stderr io.Writer
	Getenv func(string) string
	Now    func() time.Time

	// Load reads the Compose files.
	Load func(ctx context.Context, opt compose.Options) (*compose.Project, error)
	// Build builds images.
	Build deploy.Builder
	// Credentials returns the credentials for ref's registry from the user's Docker configuration,
	// or nil.
	Credentials func(ctx context.Context, ref string) (api.RegistryAuth, error)
	// Agent runs the agent in this process until ctx ends.
	Agent func(ctx context.Context, opt config.Agent) error
	// Gateway runs the gateway in this process until ctx ends.
	Gateway func(ctx context.Context, opt config.Agent) error
	// Storage runs the storage process of replicated volumes until ctx ends.
	Storage func(ctx context.Context, opt config.Agent) error
	// SessionStore runs the session store in this process until ctx ends.
	SessionStore func(ctx context.Context, opt config.Agent) error
	// Tunnel runs WireGuard on a link in this process, for kernels without it, until ctx ends or the link is deleted.
	Tunnel func(ctx context.Context, link string, mtu int) error
	// DatabaseManager runs the main process of a database's container until ctx ends, or one of its tools.
	DatabaseManager func(ctx context.Context, args []string) error
	// AgonesSidecar runs the main process of a game server's container, or its SDK server. It returns only on failure.
	AgonesSidecar func(args []string) error
	// KubePod runs a process of Holdfast's pods on Kubernetes until it is finished or ctx ends.
	KubePod func(ctx context.Context, version string, args []string) error
	// Supervisor runs the parent of all containers in this process until ctx ends.
	Supervisor func(ctx context.Context, args []string) error
	// SetUpVMs prepares this machine to run virtual machines.
	SetUpVMs func(ctx context.Context, opt VMOptions) (holdfast.Accelerator, error)
	// Examine runs the preflight checks for an agent on this machine. It also checks ports, unless
	// an agent is running.
	Examine func(ctx context.Context, opt config.Agent, running bool) []api.Check
	// Spawn runs this program as a detached process with args, and sends its output to logFile.
	Spawn func(args []string, logFile string) (Spawned, error)
	// UnitPath is where the systemd unit is installed; default /etc/systemd/system/holdfast.service.
	UnitPath string
	// OS is the machine's operating system, as GOOS; default runtime.GOOS. Outside Linux the program
	// is only a client, and Agent, Gateway, SessionStore, Examine and Spawn are never called.
	OS string
	// Version of the program.
	Version string
}

// Spawned is a process that was started detached.
type Spawned struct {
	PID  int
	Done <-chan error // receives the result when the process exits
}

// VMOptions are the options of holdfast node vm setup.
type VMOptions struct {
	DataDir  string
	Emulate  bool
	Packages []string
	Progress func(format string, args ...any)
}
