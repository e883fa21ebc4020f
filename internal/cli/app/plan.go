package app

import (
	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
)

// PlanCommand returns the command `holdfast plan`.
func PlanCommand(cli *command.CLI) *cobra.Command {
	f := upFlags{dryRun: true}
	var why string
	cmd := &cobra.Command{
		Use:   "plan [SERVICE...]",
		Short: "Print the changes that up would make, without applying them",
		Example: "  holdfast plan\n" +
			"  holdfast plan --scale web=6\n" +
			"  holdfast plan --why web      explain the placement of web's replicas",
		Args: command.Args(0, -1),
		RunE: func(cmd *cobra.Command, services []string) error {
			switch {
			case !cmd.Flags().Changed("why"):
				return up(cmd.Context(), cli, f, services)
			case len(services) > 0 || f.given(cmd):
				return command.Usagef("--why explains the current placement: it takes one SERVICE, and none of the arguments or flags of up")
			}
			return explainPlacement(cmd.Context(), cli, why)
		},
	}
	f.register(cmd)
	cmd.Flags().StringVar(&why, "why", "", "SERVICE: explain the placement of its replicas, and which nodes are eligible")
	return cmd
}
