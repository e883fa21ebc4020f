package agent

import (
	"context"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/agent/config"
	"github.com/holdfast/holdfast/internal/agones"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/kube/render"
)

// ProcessCommands returns the hidden commands that run the processes which an agent starts.
func ProcessCommands(cli *command.CLI) []*cobra.Command {
	all := []*cobra.Command{
		processCommand(cli, "gateway", "gateway", cli.Gateway),
		processCommand(cli, "session-store", "session store", cli.SessionStore),
		processCommand(cli, "storage", "storage", cli.Storage),
	}
	if cli.Tunnel != nil {
		all = append(all, tunnelCommand(cli))
	}
	if cli.DatabaseManager != nil {
		all = append(all, databaseManagerCommand(cli))
	}
	if cli.AgonesSidecar != nil {
		all = append(all, agonesCommand(cli))
	}
	if cli.KubePod != nil {
		all = append(all, kubePodCommand(cli))
	}
	if cli.Supervisor != nil {
		all = append(all, supervisorCommand(cli))
	}
	return all
}

// processCommand is a helper process that the agent starts.
func processCommand(cli *command.CLI, name, what string, run func(context.Context, config.Agent) error) *cobra.Command {
	var f agentFlags
	cmd := &cobra.Command{
		Use: name, Short: "Run the " + what + " process (started by the agent)", Hidden: true, Args: command.Args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			opt, err := f.options(cli)
			if err != nil {
				return err
			}
			return ignoreShutdown(cmd.Context(), run(cmd.Context(), opt))
		},
	}
	f.registerShared(cmd.Flags())
	return cmd
}

// tunnelCommand is WireGuard's process, which the agent starts where the kernel has none.
func tunnelCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "tunnel LINK MTU", Short: "Run the userspace WireGuard process (started by the agent)", Hidden: true, Args: command.Args(2, 2),
		RunE: func(cmd *cobra.Command, given []string) error {
			mtu, err := strconv.Atoi(given[1])
			if err != nil || mtu <= 0 {
				return command.Usagef("MTU %s: want a number of bytes", given[1])
			}
			return ignoreShutdown(cmd.Context(), cli.Tunnel(cmd.Context(), given[0], mtu))
		},
	}
}

// supervisorCommand runs the supervisor, the parent of all containers. The agent starts it, and its
// arguments are a private interface between the two.
func supervisorCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "supervisor", Short: "Run the container supervisor (started by the agent)", Hidden: true,
		DisableFlagParsing: true,
		RunE: func(cmd *cobra.Command, given []string) error {
			if err := cli.Supervisor(cmd.Context(), given); err != nil {
				return fmt.Errorf("supervisor: %w", err)
			}
			return nil
		},
	}
}

// databaseManagerCommand runs the main process of a database's container.
func databaseManagerCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: database.ManagerCommand + " [TOOL]", Short: "Run a database's manager in its container (started by the agent)", Hidden: true, Args: command.Args(0, 1),
		PersistentPreRun: func(*cobra.Command, []string) {}, // the container's environment selects no context
		RunE:             func(cmd *cobra.Command, given []string) error { return cli.DatabaseManager(cmd.Context(), given) },
	}
}

// agonesCommand runs a game server's main process, and its SDK server.
func agonesCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: agones.Command, Short: "Serve the Agones SDK in a game server's container (started by the agent)", Hidden: true, DisableFlagParsing: true,
		PersistentPreRun: func(*cobra.Command, []string) {}, // the container's environment selects no context
		RunE:             func(_ *cobra.Command, given []string) error { return cli.AgonesSidecar(given) },
	}
}

// kubePodCommand runs the processes of Holdfast's pods. Its arguments are a private interface.
func kubePodCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: render.PodCommand, Short: "Run a process of Holdfast's pods on Kubernetes", Hidden: true, DisableFlagParsing: true,
		RunE: func(cmd *cobra.Command, given []string) error {
			return ignoreShutdown(cmd.Context(), cli.KubePod(cmd.Context(), cli.Version, given))
		},
	}
}
