package cli

import (
	"slices"

	"github.com/spf13/cobra"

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
	"github.com/holdfast/holdfast/internal/cli/replica"
	"github.com/holdfast/holdfast/internal/cli/route"
	"github.com/holdfast/holdfast/internal/cli/secret"
	"github.com/holdfast/holdfast/internal/cli/service"
	"github.com/holdfast/holdfast/internal/cli/sessions"
	"github.com/holdfast/holdfast/internal/cli/volume"
)

// entry is a top-level command.
type entry struct {
	build func(*command.CLI) *cobra.Command
	app   bool // it works on an app, so it takes --app and --file
}

// sections lists the top-level commands in the order of holdfast --help. That must fit on one screen, so put a new command under a noun.
var sections = []struct {
	title     string
	described []entry // each has a line in the help
	named     []entry // the help only names them
}{
	{
		title:     "Compose commands",
		described: forApp(app.UpCommand, app.DownCommand, replica.PsCommand, replica.LogsCommand, replica.ExecCommand, service.ScaleCommand),
		named: append(forApp(
			replica.AttachCommand, image.BuildCommand, app.ConfigCommand, replica.CpCommand, app.CreateCommand, app.EventsCommand,
			image.ComposeListCommand, replica.KillCommand, app.LsCommand, replica.PortCommand, image.PullCommand, image.PushCommand,
			service.RestartCommand, service.RmCommand, app.RunCommand, service.StartCommand, service.StopCommand, replica.TopCommand,
			volume.ComposeListCommand, app.WaitCommand, app.WatchCommand,
		), global(versionCommand)...),
	},
	{
		title:     "More commands",
		described: append(forApp(app.PlanCommand, service.RollbackCommand, app.SafetyCommand, drill.Command), global(console.Command)...),
		named:     append(forApp(app.InspectCommand, replica.PortForwardCommand), global(completionCommand)...),
	},
	{
		title: "Management commands",
		described: slices.Concat(
			forApp(service.Command, job.Command, db.Command, fleet.Command),
			global(sessions.Command, volume.Command, image.Command, network.Command, secret.Command, route.Command),
			global(node.Command, cluster.Command, contexts.Command, agentCommand),
			forApp(kube.Command),
		),
	},
}

// shortcuts are the subcommands that also work without their noun. Scripts use them, but the help and the messages do not.
var shortcuts = map[string][]entry{
	"service": forApp(service.HistoryCommand, service.PromoteCommand, service.PauseCommand, service.ResumeCommand, service.DisconnectCommand, bench.Command),
	"cluster": global(cluster.AlertsCommand, cluster.AuditCommand, cluster.MetricsCommand, ingress.Command, cluster.UpgradeCommand),
	"node":    global(node.DoctorCommand, node.VMCommand),
	"route":   global(route.TrustCommand),
}

func forApp(builders ...func(*command.CLI) *cobra.Command) []entry {
	entries := global(builders...)
	for i := range entries {
		entries[i].app = true
	}
	return entries
}

func global(builders ...func(*command.CLI) *cobra.Command) (entries []entry) {
	for _, build := range builders {
		entries = append(entries, entry{build: build})
	}
	return entries
}

func agentCommand(cli *command.CLI) *cobra.Command { return agent.Command(cli, app.Down) }

// addCommands adds all top-level commands to root, and makes its help list them by section.
func addCommands(cli *command.CLI, root *cobra.Command) {
	add := func(entries []entry, group string) (added []*cobra.Command) {
		for _, e := range entries {
			cmd := e.build(cli)
			cmd.GroupID = group
			if e.app {
				cli.AddProjectFlags(cmd)
			}
			added = append(added, cmd)
		}
		root.AddCommand(added...)
		return added
	}
	var help []helpSection
	for _, s := range sections {
		root.AddGroup(&cobra.Group{ID: s.title, Title: s.title})
		help = append(help, helpSection{s.title, add(s.described, s.title), add(s.named, s.title)})
	}
	setHelp(root, help)
	for noun, entries := range shortcuts {
		for _, cmd := range add(entries, "") {
			cmd.Hidden, cmd.Annotations = true, map[string]string{command.Shortcut: noun + " " + cmd.Name()}
		}
	}
	root.AddCommand(agent.ProcessCommands(cli)...)
}
