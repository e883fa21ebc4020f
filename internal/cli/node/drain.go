package node

import (
	"context"
	"errors"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	volumecmd "github.com/holdfast/holdfast/internal/cli/volume"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func drainCommand(cli *command.CLI) *cobra.Command {
	var keep, detach bool
	cmd := &cobra.Command{
		Use: "drain NODE...", Short: "Move a node's replicas and volumes to other nodes, and schedule no new ones on it",
		Args: command.Args(1, -1), ValidArgsFunction: cli.Complete(-1, command.NodeNames),
		RunE: func(cmd *cobra.Command, names []string) error {
			if in, err := cli.API().Ingress(cmd.Context()); err == nil && in.WithdrawalTime() > 0 {
				cli.Note("turning new clients away for %v before the drain starts", in.WithdrawalTime())
			}
			nodes, err := changeNodes(cmd.Context(), cli, names, "drain") // all first, so that no volume moves to one of them
			if err != nil {
				return err
			}
			var errs []error
			for i := range nodes {
				errs = append(errs, vacate(cmd.Context(), cli, &nodes[i], keep, detach))
			}
			if err := errors.Join(errs...); err != nil || !cli.JSON {
				return err
			}
			return cli.PrintJSON(nodes)
		},
	}
	cmd.Flags().BoolVar(&keep, "keep-volumes", false, "leave local volumes and their replicas on the node; replicated volumes still switch over")
	cmd.Flags().BoolVarP(&detach, "detach", "d", false, "do not wait for volumes to move")
	return cmd
}

// vacate moves the volumes off a drained node unless keep is set, and updates n. Without --json, it says which replicas stay.
func vacate(ctx context.Context, cli *command.CLI, n *api.NodeView, keep, detach bool) error {
	if !keep && !n.Status.Dead() {
		changes, err := cli.API().MoveVolumesOff(ctx, n.ID)
		if err != nil {
			return err
		}
		if cli.PrintNotes(changes); detach && len(changes.Changes) > 0 && !cli.JSON {
			return cli.PrintChanges(ctx, changes, "")
		}
		if err := volumecmd.FollowMoves(ctx, cli, func(m holdfast.Move) bool { return m.From == n.ID && m.Active() && !detach }); err != nil {
			return err
		}
		if *n, err = cli.API().Node(ctx, n.ID); err != nil {
			return err
		}
	}
	if len(n.Immovable) > 0 && !cli.JSON {
		cli.Printf("these replicas stay, because their data is on %s: %s\n"+
			"they are restarted and updated there; to stop one: holdfast stop SERVICE\n", n.Name, strings.Join(n.Immovable, ", "))
	}
	return nil
}
