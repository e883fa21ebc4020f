package command

import (
	"cmp"
	"context"
	"sync"

	"github.com/spf13/pflag"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/internal/deploy"
	"github.com/holdfast/holdfast/internal/kube"
	"github.com/holdfast/holdfast/pkg/api"
)

// CLI is one run of the program: its environment, the flags that all commands share, and its client.
type CLI struct {
	Env

	SocketFlag  string          // --socket; SocketPath applies the defaults
	ContextFlag string          // --context; Endpoint applies the defaults
	App         string          // --app; AppName applies the defaults
	Compose     compose.Options // --file and the other flags for loading a project
	JSON        bool            // --json
	Quiet       bool            // no progress is shown

	// Remote is the context that the client dials. It is nil for a socket, and until API is called.
	Remote *cluster.Context

	node    string // --node
	noColor bool
	plain   bool           // progress is a log, on a terminal too
	most    int            // concurrent image pulls and builds; 0 means the default
	naming  *pflag.FlagSet // the flags that name an app

	client        *api.Client
	staleOnce     sync.Once
	disksFullOnce sync.Once
}

// DefaultSocket is the API socket of the machine's main agent.
const DefaultSocket = "/run/holdfast/api.sock"

// SocketPath returns the local agent's socket: --socket, HOLDFAST_SOCKET or the default.
func (cli *CLI) SocketPath() string {
	return cmp.Or(cli.SocketFlag, cli.Getenv("HOLDFAST_SOCKET"), DefaultSocket)
}

// API returns the client for the local agent or the selected cluster.
func (cli *CLI) API() *api.Client {
	if cli.client == nil {
		cli.client = cli.connect()
		cli.client.OnStale(cli.warnStale)
		cli.client.OnDisksFull(cli.warnDisksFull)
	}
	return cli.client
}

// Deployer returns a Deployer for the selected cluster. progress may be nil for the methods that report none.
func (cli *CLI) Deployer(progress deploy.Progress) *deploy.Deployer {
	d := &deploy.Deployer{
		Client: cli.API(), Local: cli.AgentIsLocal(), Builder: cli.Build, Credentials: cli.credentials, Parallel: cli.most, Progress: progress,
	}
	if at := cli.CurrentKubernetes(); at != nil {
		d.Kubernetes = func() (*kube.Installation, error) { return OpenInstallation(*at) }
	}
	return d
}

// credentials returns the user's credentials for ref's registry. If they cannot be read, it warns and returns none: the pull may
// need none, or the agent may have its own.
func (cli *CLI) credentials(ctx context.Context, ref string) api.RegistryAuth {
	if cli.Credentials == nil {
		return api.RegistryAuth{}
	}
	auth, err := cli.Credentials(ctx, ref)
	if err != nil {
		cli.Note("%s pull %s without your credentials: %v", cli.ErrStyle().Yellow("note:"), ref, err)
		return api.RegistryAuth{}
	}
	return auth
}

// UseContext makes later requests go to the cluster of a context that was created during this run.
func (cli *CLI) UseContext(to *cluster.Context) {
	cli.Close()
	cli.client = dialContext(to, "")
}

// Close closes the client's connections.
func (cli *CLI) Close() {
	if cli.client != nil {
		cli.client.Close()
	}
}
