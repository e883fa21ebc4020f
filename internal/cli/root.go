package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/holdfast/holdfast/internal/cli/agent"
	"github.com/holdfast/holdfast/internal/cli/app"
	"github.com/holdfast/holdfast/internal/cli/bench"
	"github.com/holdfast/holdfast/internal/cli/cluster"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/console"
	"github.com/holdfast/holdfast/internal/cli/contexts"
	"github.com/holdfast/holdfast/internal/cli/db"
	"github.com/holdfast/holdfast/internal/cli/drill"
	"github.com/holdfast/holdfast/internal/cli/fleet"
	"github.com/holdfast/holdfast/internal/cli/image"
	"github.com/holdfast/holdfast/internal/cli/ingress"
	"github.com/holdfast/holdfast/internal/cli/job"
	"github.com/holdfast/holdfast/internal/cli/kube"
	"github.com/holdfast/holdfast/internal/cli/network"
	"github.com/holdfast/holdfast/internal/cli/node"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/internal/cli/replica"
	"github.com/holdfast/holdfast/internal/cli/route"
	"github.com/holdfast/holdfast/internal/cli/secret"
	"github.com/holdfast/holdfast/internal/cli/service"
	"github.com/holdfast/holdfast/internal/cli/sessions"
	"github.com/holdfast/holdfast/internal/cli/volume"
	"github.com/holdfast/holdfast/internal/sys/suggest"
)

// Main runs the command that args name and returns the program's exit code.
func Main(ctx context.Context, env command.Env, args []string) int {
	cli := &command.CLI{Env: env}
	defer output.EnableEscapes(env.Stdout, env.Stderr)()
	root := newRoot(cli)
	root.SetArgs(args)
	err := root.ExecuteContext(ctx)
	if isEarlyFlagError(err) {
		err = flagError(root, err)
	}
	cli.Close()
	if err != nil && err.Error() != "" {
		fmt.Fprintf(env.Stderr, "%s %s\n", cli.ErrStyle().Red("holdfast:"), cli.Advise(err))
	}
	return command.ExitCode(err)
}

// newRoot returns the holdfast command with all its subcommands.
func newRoot(cli *command.CLI) *cobra.Command {
	root := &cobra.Command{
		Use:           "holdfast",
		Short:         "Run stateless and stateful servers from a Compose file, on one machine or many",
		SilenceErrors: true,
		SilenceUsage:  true,
		Args:          cobra.ArbitraryArgs,
		RunE:          command.Unknown,
		PersistentPreRunE: func(cmd *cobra.Command, _ []string) error {
			if err := checkOS(cli, cmd); err != nil {
				return err
			}
			_, err := cli.Endpoint()
			return cmp.Or(err, checkEngine(cli, cmd))
		},
	}
	root.SetIn(cli.Stdin)
	root.SetOut(cli.Stdout)
	root.SetErr(cli.Stderr)
	root.SetFlagErrorFunc(flagError)
	root.CompletionOptions.DisableDefaultCmd = true
	root.SetHelpCommand(&cobra.Command{Hidden: true, Use: "no-help"})
	cli.AddGlobalFlags(root)
	root.TraverseChildren = true // flags that name an app may stand before the command, as with docker compose
	cli.AddComposeFlags(root)
	cli.AddProjectFlags(root)
	for _, g := range groups {
		root.AddGroup(&cobra.Group{ID: g.id, Title: g.title})
		for _, c := range g.commands {
			cmd := c(cli)
			cmd.GroupID = g.id
			if g.project {
				cli.AddProjectFlags(cmd)
			}
			root.AddCommand(cmd)
		}
	}
	root.SetHelpCommandGroupID("node") // otherwise help ends with an empty group
	root.AddCommand(agent.ProcessCommands(cli)...)
	upgrade := cluster.UpgradeCommand(cli) // also offered here, where users look for it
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
	commands  []func(*command.CLI) *cobra.Command
}{
	{"run", "Run an app:", true, []func(*command.CLI) *cobra.Command{
		app.UpCommand, app.DownCommand, app.RunCommand, app.PlanCommand, app.ConfigCommand, image.BuildCommand, image.PullCommand, app.WatchCommand,
		kube.Command,
	}},
	{"look", "Inspect an app:", true, []func(*command.CLI) *cobra.Command{
		replica.PsCommand, replica.LogsCommand, app.EventsCommand, replica.TopCommand, app.SafetyCommand, drill.Command, bench.Command,
		service.HistoryCommand, app.InspectCommand,
	}},
	{"change", "Change an app:", true, []func(*command.CLI) *cobra.Command{
		service.ScaleCommand, service.RollbackCommand, service.PromoteCommand, service.PauseCommand, service.ResumeCommand, service.DisconnectCommand, service.RestartCommand,
		service.StopCommand, service.StartCommand, service.RmCommand,
		replica.KillCommand, job.Command, db.Command, fleet.Command,
	}},
	{"inside", "Access replicas:", true, []func(*command.CLI) *cobra.Command{
		replica.ExecCommand, replica.AttachCommand, replica.CpCommand, replica.PortForwardCommand,
	}},
	{"compose", "Docker Compose compatibility:", true, []func(*command.CLI) *cobra.Command{
		app.CreateCommand, image.ComposeListCommand, app.LsCommand, replica.PortCommand, image.PushCommand, volume.ComposeListCommand, app.WaitCommand,
	}},
	{"node", "Manage nodes and the cluster:", false, []func(*command.CLI) *cobra.Command{
		func(cli *command.CLI) *cobra.Command { return agent.Command(cli, app.Down) }, cluster.Command, console.Command, contexts.Command, cluster.AlertsCommand, cluster.MetricsCommand, cluster.AuditCommand, node.Command, image.Command, volume.Command, network.Command, secret.Command, sessions.Command, ingress.Command, route.Command, route.TrustCommand, node.DoctorCommand, node.VMCommand, versionCommand,
		completionCommand,
	}},
}

// isEarlyFlagError reports whether err is a pflag error for a flag before the command name. Cobra does not
// pass those to flagError.
func isEarlyFlagError(err error) bool {
	var unknown *pflag.NotExistError
	var invalid *pflag.InvalidValueError
	return errors.As(err, &unknown) || errors.As(err, &invalid)
}

// flagError explains a flag that pflag refused.
func flagError(cmd *cobra.Command, err error) error {
	if given := cmd.Flags().Args(); cmd.HasSubCommands() && len(command.ArgNames(cmd.Use)) == 0 && len(given) > 0 {
		return command.Unknown(cmd, given) // the flags of an unknown command are unknown too
	}
	var missing *pflag.NotExistError
	if !errors.As(err, &missing) {
		return command.Usagef("%s (see %s --help)", err, cmd.CommandPath())
	}
	name := missing.GetSpecifiedName()
	if missing.GetSpecifiedShortnames() != "" {
		return command.Usagef("%s has no flag -%s (see %s --help)", cmd.CommandPath(), name, cmd.CommandPath())
	}
	var known []string
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if !f.Hidden {
			known = append(known, f.Name)
		}
	})
	if near := suggest.Nearest(name, known); near != "" {
		return command.Usagef("%s has no flag --%s: did you mean --%s?", cmd.CommandPath(), name, near)
	}
	return command.Usagef("%s has no flag --%s (see %s --help)", cmd.CommandPath(), name, cmd.CommandPath())
}
