package agent

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func stopCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "stop", Short: "Stop the agent; containers keep running and the next agent adopts them", Args: command.Args(0, 0),
		Long: "Stops the agent and waits for it to exit. Containers, their connections, DNS and the gateway keep\n" +
			"running. If no containers run, the helper processes, mounts, cgroups and node network are removed\n" +
			"too. Data and images are kept. If systemd manages the agent, use systemctl stop holdfast, or systemd\n" +
			"restarts it.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := stopAgent(cmd.Context(), cli); err != nil {
				return err
			}
			cli.Printf("the agent has stopped\n")
			return nil
		},
	}
}

// stopAgent asks the agent to stop and waits until its process has exited.
func stopAgent(ctx context.Context, cli *command.CLI) error {
	if err := cli.RequireLocal("agent stop"); err != nil {
		return err
	}
	local := api.Dial(cli.SocketPath())
	defer local.Close()
	if _, err := local.Info(ctx); err != nil {
		return err
	}
	pid, err := pidfd.Listener(ctx, cli.SocketPath())
	if err != nil {
		return fmt.Errorf("find the agent's process: %w", err)
	}
	if pid == 0 {
		return holdfast.Errorf(holdfast.ErrUnsupported, "the agent runs in a different container or PID namespace: stop it there")
	}
	if err := pidfd.Terminate(ctx, pid); err != nil {
		return fmt.Errorf("stop agent (pid %d): %w", pid, err)
	}
	return nil
}
