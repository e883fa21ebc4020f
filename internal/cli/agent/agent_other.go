//go:build !linux

package agent

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
)

func stopCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "stop", Short: "Stop the agent (Linux only)",
		RunE: func(cmd *cobra.Command, _ []string) error { return stopAgent(cmd.Context(), cli) },
	}
}

func stopAgent(context.Context, *command.CLI) error { return command.NeedsLinux("holdfast agent stop") }

func purgeNode(context.Context, *command.CLI, string, bool, DownFunc) error {
	return command.NeedsLinux("holdfast agent uninstall")
}

func provisionCommand(*command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "provision", Hidden: true,
		RunE: func(cmd *cobra.Command, _ []string) error { return command.NeedsLinux(cmd.CommandPath()) },
	}
}
