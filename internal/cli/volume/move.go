package volume

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func moveCommand(cli *command.CLI) *cobra.Command {
	var to string
	var cancel, detach, dryRun bool
	cmd := &cobra.Command{
		Use: "move VOLUME", Short: "Move a volume and its services to another node",
		Args: command.Args(1, 1), ValidArgsFunction: cli.Complete(1, command.VolumeNames),
		Long: "The volume is copied while its services run. They then stop, the last changes are sent, and they start on\n" +
			"the new node. Their other volumes move too. If anything fails, they stay where they were. The old node keeps\n" +
			"the data as a snapshot. A replicated volume is switched over to its copy on the new node instead.",
		Example: "  holdfast volume move game_world --to n2\n  holdfast volume move game_world --cancel",
		RunE: func(cmd *cobra.Command, given []string) error {
			var changes api.Changes
			var err error
			switch {
			case cancel && (to != "" || dryRun):
				return command.Usagef("--cancel cannot be combined with --to or --dry-run")
			case cancel:
				changes, err = cli.API().CancelMove(cmd.Context(), given[0])
			default:
				changes, err = cli.API().MoveVolume(cmd.Context(), given[0], to, dryRun)
			}
			if err != nil {
				return err
			}
			if cancel || detach || dryRun {
				return cli.PrintChanges(cmd.Context(), changes, "Nothing to move.")
			}
			return FollowMoves(cmd.Context(), cli, func(m holdfast.Move) bool { return slices.Contains(m.Volumes, given[0]) })
		},
	}
	f := cmd.Flags()
	f.StringVar(&to, "to", "", "node to move to (default: the best one for its services)")
	f.BoolVar(&cancel, "cancel", false, "end the volume's move, and leave it where it is")
	f.BoolVarP(&detach, "detach", "d", false, "start the move without waiting for it")
	f.BoolVar(&dryRun, "dry-run", false, "print the planned changes without applying them")
	_ = cmd.RegisterFlagCompletionFunc("to", cli.Complete(-1, command.NodeNames)) // the flag exists
	return cmd
}

// FollowMoves prints the progress of the latest moves that selected accepts, until all have ended. It returns the errors of those
// that failed.
func FollowMoves(ctx context.Context, cli *command.CLI, selected func(holdfast.Move) bool) error {
	moves, err := cli.API().Moves(ctx)
	if err != nil {
		return err
	}
	named, printed := cli.NodeNamer(ctx), map[string]string{}
	for _, m := range moves {
		newer := func(other holdfast.Move) bool {
			return other.Started.After(m.Started) && slices.Contains(other.Volumes, m.Volumes[0])
		}
		if selected(m) && !slices.ContainsFunc(moves, newer) {
			printed[m.ID] = ""
		}
	}
	var errs []error
	for tick := 0; ; tick++ {
		moves = slices.DeleteFunc(moves, func(m holdfast.Move) bool { _, ours := printed[m.ID]; return !ours })
		for _, m := range moves {
			state := string(m.Phase) + m.Reason
			if m.Phase == holdfast.MoveFailed && printed[m.ID] != state {
				errs = append(errs, holdfast.Errorf(holdfast.ErrUnavailable, "%s", named.Replace(moveText(m))))
			} else if printed[m.ID] != state || m.Active() && m.Reason == "" && tick%25 == 0 {
				cli.Note("%s", named.Replace(moveText(m)))
			}
			printed[m.ID] = state
		}
		if !slices.ContainsFunc(moves, func(m holdfast.Move) bool { return m.Active() }) {
			return errors.Join(errs...)
		}
		if err := pause.For(ctx, 200*time.Millisecond); err != nil {
			return fmt.Errorf("%w: the move goes on; see holdfast volume ls", err)
		}
		if now, err := cli.API().Moves(ctx); err == nil {
			moves = now
		} else if !errors.Is(err, holdfast.ErrUnavailable) {
			return err
		}
	}
}

// moveText describes the state of m in one line, with node IDs.
func moveText(m holdfast.Move) string {
	name := strings.Join(m.Volumes, ", ")
	from, to, doing := "on "+m.From, "on "+m.To, "switching over to "+m.To
	switch m.Kind {
	case holdfast.MoveToReplicated:
		from, to, doing = "local", "replicated", "converting to a replicated volume"
	case holdfast.MoveToLocal:
		from, to, doing = "replicated", "local", "converting to a local volume"
	}
	switch {
	case m.Phase == holdfast.MoveFailed && m.Kind == holdfast.MoveSwitchover:
		return fmt.Sprintf("%s was not switched over to %s: %s; holdfast volume ls shows its primary", name, m.To, m.Reason)
	case m.Phase == holdfast.MoveFailed:
		return fmt.Sprintf("%s stays %s: %s", name, from, m.Reason)
	case m.Kind != holdfast.MoveFiles && m.Phase == holdfast.MoveDone:
		return fmt.Sprintf("%s is %s: unavailable for %s plus the start of its services", name, to, output.Duration(m.Ended.Sub(m.Stopped)))
	case m.Kind != holdfast.MoveFiles && m.Reason != "":
		return fmt.Sprintf("%s: %s, waiting for %s", name, doing, m.Reason)
	case m.Kind != holdfast.MoveFiles:
		return fmt.Sprintf("%s: %s: %s", name, doing, m.Phase)
	case m.Phase == holdfast.MoveDone:
		return fmt.Sprintf("%s is on %s: sent %s, unavailable for %s plus the start of its services", name, m.To, output.Size(m.Report.Bytes), output.Duration(m.Ended.Sub(m.Stopped)))
	case m.Reason != "":
		return fmt.Sprintf("%s: copied to %s, waiting for %s", name, m.To, m.Reason)
	}
	return fmt.Sprintf("%s: moving to %s: %s, %s sent", name, m.To, m.Phase, output.Size(m.Report.Bytes))
}
