package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strconv"
	"sync"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/holdfast/holdfast/internal/agent/config"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/internal/deploy"
	"github.com/holdfast/holdfast/internal/kube"
	"github.com/holdfast/holdfast/pkg/api"
)

// Main runs the command that args name and returns the program's exit code.
func Main(ctx context.Context, env Env, args []string) int {
	a := &app{Env: env}
	defer enableEscapes(env.Stdout, env.Stderr)()
	root := a.root()
	root.SetArgs(args)
	err := root.ExecuteContext(ctx)
	if isEarlyFlagError(err) {
		err = flagError(root, err)
	}
	if a.client != nil {
		a.client.Close()
	}
	if err != nil && err.Error() != "" {
		fmt.Fprintf(env.Stderr, "%s %s\n", a.errStyle().red("holdfast:"), a.advise(err))
	}
	return exitCode(err)
}

// app is one run of the program: its environment and the flags that all commands share.
type app struct {
	Env

	socket  string
	context string // --context
	node    string // --node
	name    string // --app
	json    bool
	noColor bool
	quiet   bool // no progress is shown
	plain   bool // progress is a log, on a terminal too
	most    int  // concurrent image pulls and builds; 0 means the default
	load    compose.Options
	naming  *pflag.FlagSet // the flags that name an app

	client    *api.Client
	remote    *cluster.Context // that client dials; nil for a socket
	staleOnce sync.Once
}

func (a *app) root() *cobra.Command {
	root := &cobra.Command{
		Use:           "holdfast",
		Short:         "Run stateless and stateful servers from a Compose file, on one machine or many",
		SilenceErrors: true,
		SilenceUsage:  true,
		Args:          cobra.ArbitraryArgs,
		RunE:          unknownCommand,
		PersistentPreRunE: func(cmd *cobra.Command, _ []string) error {
			if err := a.checkOS(cmd); err != nil {
				return err
			}
			_, err := a.choice()
			return cmp.Or(err, a.checkEngine(cmd))
		},
	}
	root.SetIn(a.Stdin)
	root.SetOut(a.Stdout)
	root.SetErr(a.Stderr)
	root.SetFlagErrorFunc(flagError)
	root.CompletionOptions.DisableDefaultCmd = true
	root.SetHelpCommand(&cobra.Command{Hidden: true, Use: "no-help"})
	a.globalFlags(root)
	root.TraverseChildren = true // flags that name an app may stand before the command, as with docker compose
	a.composeFlags(root)
	a.naming = a.namingFlags()
	a.projectFlags(root)
	for _, g := range groups {
		root.AddGroup(&cobra.Group{ID: g.id, Title: g.title})
		for _, c := range g.commands {
			cmd := c(a)
			cmd.GroupID = g.id
			if g.project {
				a.projectFlags(cmd)
			}
			root.AddCommand(cmd)
		}
	}
	root.SetHelpCommandGroupID("node") // otherwise help ends with an empty group
	root.AddCommand(a.gatewayCommand())
	root.AddCommand(a.processCommand("session-store", "session store", a.SessionStore), a.processCommand("storage", "storage", a.Storage))
	if a.Tunnel != nil {
		root.AddCommand(a.tunnelCommand())
	}
	if a.DatabaseManager != nil {
		root.AddCommand(a.databaseManagerCommand())
	}
	if a.AgonesSidecar != nil {
		root.AddCommand(a.agonesCommand())
	}
	if a.KubePod != nil {
		root.AddCommand(a.kubePodCommand())
	}
	if a.Supervisor != nil {
		root.AddCommand(a.supervisorCommand())
	}
	upgrade := a.clusterUpgradeCommand() // also offered here, where users look for it
	upgrade.Hidden = true
	root.AddCommand(upgrade)
	mergeFlags(root)
	return root
}

// mergeFlags adds each command's inherited flags to its own. Finding the command name among the
// arguments requires knowing which flags take a value.
func mergeFlags(cmd *cobra.Command) {
	cmd.InheritedFlags()
	for _, sub := range cmd.Commands() {
		mergeFlags(sub)
	}
}

// groups lists all commands in help order. Groups with project set operate on an app.
var groups = []struct {
	id, title string
	project   bool
	commands  []func(*app) *cobra.Command
}{
	{"run", "Run an app:", true, []func(*app) *cobra.Command{
		(*app).upCommand, (*app).downCommand, (*app).runCommand, (*app).planCommand, (*app).configCommand, (*app).buildCommand, (*app).pullCommand, (*app).watchCommand,
		(*app).kubeCommand,
	}},
	{"look", "Inspect an app:", true, []func(*app) *cobra.Command{
		(*app).psCommand, (*app).logsCommand, (*app).eventsCommand, (*app).topCommand, (*app).safetyCommand, (*app).drillCommand, (*app).benchCommand,
		(*app).historyCommand, (*app).inspectCommand,
	}},
	{"change", "Change an app:", true, []func(*app) *cobra.Command{
		(*app).scaleCommand, (*app).rollbackCommand, (*app).promoteCommand, (*app).pauseCommand, (*app).resumeCommand, (*app).disconnectCommand, (*app).restartCommand,
		(*app).stopCommand, (*app).startCommand, (*app).rmCommand,
		(*app).killCommand, (*app).jobCommand, (*app).dbCommand, (*app).fleetCommand,
	}},
	{"inside", "Access replicas:", true, []func(*app) *cobra.Command{
		(*app).execCommand, (*app).attachCommand, (*app).cpCommand, (*app).portForwardCommand,
	}},
	{"compose", "Docker Compose compatibility:", true, []func(*app) *cobra.Command{
		(*app).createCommand, (*app).imagesCommand, (*app).lsCommand, (*app).portCommand, (*app).pushCommand, (*app).volumesCommand, (*app).waitCommand,
	}},
	{"node", "Manage nodes and the cluster:", false, []func(*app) *cobra.Command{
		(*app).agentCommand, (*app).clusterCommand, (*app).consoleCommand, (*app).contextCommand, (*app).alertsCommand, (*app).metricsCommand, (*app).auditCommand, (*app).nodeCommand, (*app).imageCommand, (*app).volumeCommand, (*app).networkCommand, (*app).secretCommand, (*app).sessionsCommand, (*app).ingressCommand, (*app).routeCommand, (*app).trustCommand, (*app).doctorCommand, (*app).vmCommand, (*app).versionCommand,
		(*app).completionCommand,
	}},
}

func (a *app) globalFlags(root *cobra.Command) {
	f := root.PersistentFlags()
	f.StringVar(&a.socket, "socket", "", "agent's socket (env HOLDFAST_SOCKET; default "+defaultSocket+")")
	f.StringVar(&a.context, "context", "", "context to use, or local (env HOLDFAST_CONTEXT; default: the current context)")
	f.StringVar(&a.node, "node", "", "HOST:PORT of the context's node to connect to (default: any)")
	f.BoolVar(&a.json, "json", false, "print JSON, one document or one per line")
	f.BoolVar(&a.noColor, "no-color", false, "disable colours (env NO_COLOR)")
}

// composeFlags adds, hidden, the flags that docker compose accepts only before the command name.
func (a *app) composeFlags(root *cobra.Command) {
	f := root.Flags()
	f.Func("ansi", "", func(when string) error {
		a.noColor = a.noColor || when == "never"
		return oneOf(when, "auto", "never", "always")
	})
	f.Func("progress", "", func(how string) error {
		a.plain, a.quiet = how == "plain", how == "quiet"
		return oneOf(how, "auto", "tty", "plain", "quiet")
	})
	f.Func("parallel", "", func(n string) (err error) {
		a.most, err = strconv.Atoi(n)
		return err
	})
	noopFlags(root, "compatibility")
	for _, name := range []string{"ansi", "progress", "parallel"} {
		f.Lookup(name).Hidden = true
	}
}

// noProject annotates a command that concerns no app, although its parent does.
const noProject = "no-project"

// projectFlags adds the flags that select an app to cmd and its subcommands. A shorthand such as -f
// is added only where it is free.
func (a *app) projectFlags(cmd *cobra.Command) {
	for _, sub := range cmd.Commands() {
		a.projectFlags(sub)
	}
	if cmd.HasSubCommands() && !cmd.Runnable() || cmd.Annotations[noProject] != "" {
		return
	}
	a.naming.VisitAll(func(f *pflag.Flag) {
		own := *f
		if cmd.Flags().ShorthandLookup(f.Shorthand) != nil {
			own.Shorthand = ""
		}
		cmd.Flags().AddFlag(&own)
	})
}

func (a *app) namingFlags() *pflag.FlagSet {
	f := pflag.NewFlagSet("", pflag.ContinueOnError)
	f.StringVarP(&a.name, "app", "p", "", "app name (env HOLDFAST_APP; default: from the Compose file, or the only app)")
	f.StringArrayVarP(&a.load.Files, "file", "f", nil, "Compose file; repeat to merge several (default: compose.yaml here or above)")
	f.StringVar(&a.load.ProjectDir, "project-directory", "", "base directory for relative paths (default: the first file's directory)")
	f.StringArrayVar(&a.load.EnvFiles, "env-file", nil, "file of variables to use instead of .env")
	f.StringArrayVar(&a.load.Profiles, "profile", nil, "profile to activate (env COMPOSE_PROFILES)")
	aliasFlag(f, "app", "project-name")
	return f
}

const defaultSocket = "/run/holdfast/api.sock"

// defaultData is the agent's default data directory.
const defaultData = config.DefaultDataDir

func (a *app) socketPath() string {
	if a.socket != "" {
		return a.socket
	}
	if s := a.Getenv("HOLDFAST_SOCKET"); s != "" {
		return s
	}
	return defaultSocket
}

// api returns the client for the local agent or the selected cluster.
func (a *app) api() *api.Client {
	if a.client == nil {
		a.client = a.connect()
		a.client.OnStale(a.warnStale)
	}
	return a.client
}

func (a *app) printf(format string, args ...any) { fmt.Fprintf(a.Stdout, format, args...) }

// note prints a message to standard error.
func (a *app) note(format string, args ...any) { fmt.Fprintf(a.Stderr, format+"\n", args...) }

// style is how text for w is coloured.
func (a *app) style(w io.Writer) style {
	return style{on: !a.noColor && a.Getenv("NO_COLOR") == "" && a.Getenv("TERM") != "dumb" && isTerminal(w)}
}

func (a *app) errStyle() style { return a.style(a.Stderr) }
func (a *app) outStyle() style { return a.style(a.Stdout) }

// credentials returns the user's credentials for ref's registry. If they cannot be read, it warns and returns none: the pull may
// need none, or the agent may have its own.
func (a *app) credentials(ctx context.Context, ref string) api.RegistryAuth {
	if a.Credentials == nil {
		return api.RegistryAuth{}
	}
	auth, err := a.Credentials(ctx, ref)
	if err != nil {
		a.note("%s pull %s without your credentials: %v", a.errStyle().yellow("note:"), ref, err)
		return api.RegistryAuth{}
	}
	return auth
}

// deployer returns a Deployer for the selected cluster that reports to progress.
func (a *app) deployer(progress deploy.Progress) *deploy.Deployer {
	d := &deploy.Deployer{
		Client: a.api(), Local: a.agentIsLocal(), Builder: a.Build, Credentials: a.credentials, Parallel: a.most, Progress: progress,
	}
	if at := a.currentKubernetes(); at != nil {
		d.Kubernetes = func() (*kube.Installation, error) { return openInstallation(*at) }
	}
	return d
}
