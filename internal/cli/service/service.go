// Package service implements `holdfast service`, which controls releases and rollouts, and the Compose commands scale, start, stop,
// restart and rm.
package service

import (
	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/bench"
	"github.com/holdfast/holdfast/internal/cli/command"
)

// Command returns the command `holdfast service`, with its subcommands.
func Command(cli *command.CLI) *cobra.Command {
	return command.Group("service", "Manage releases and rollouts, and measure services",
		HistoryCommand(cli), RollbackCommand(cli), PromoteCommand(cli), PauseCommand(cli), ResumeCommand(cli), DisconnectCommand(cli),
		bench.Command(cli),
	)
}
