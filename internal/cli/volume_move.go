package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (a *app) volumeMoveCommand() *cobra.Command {
	var to string
	var cancel, detach, dryRun bool
	cmd := &cobra.Command{
		Use: "move VOLUME", Short: "Move a volume and its services to another node",
		Args: args(1, 1), ValidArgsFunction: a.complete(1, a.volumeNames),
		Long: "The volume is copied while its services run. They then stop, the last changes are sent, and they start on\n" +
			"the new node. Their other volumes move too. If anything fails, they stay where they were. The old node keeps\n" +
			"the data as a snapshot. A replicated volume is switched over to its copy on the new node instead.",
		Example: "  holdfast volume move game_world --to n2\n  holdfast volume move game_world --cancel",
		RunE: func(cmd *cobra.Command, given []string) error {
			var changes api.Changes
			var err error
			switch {
			case cancel && (to != "" || dryRun):
				return usage("--cancel cannot be combined with --to or --dry-run")
			case cancel:
				changes, err = a.api().CancelMove(cmd.Context(), given[0])
			default:
				changes, err = a.api().MoveVolume(cmd.Context(), given[0], to, dryRun)
			}
			if err != nil {
				return err
			}
			if cancel || detach || dryRun {
				return a.printChanges(cmd.Context(), changes, "Nothing to move.")
			}
			return a.followMoves(cmd.Context(), func(m holdfast.Move) bool { return slices.Contains(m.Volumes, given[0]) })
		},
	}
	f := cmd.Flags()
	f.StringVar(&to, "to", "", "node to move to (default: the best one for its services)")
	f.BoolVar(&cancel, "cancel", false, "end the volume's move, and leave it where it is")
	f.BoolVarP(&detach, "detach", "d", false, "start the move without waiting for it")
	f.BoolVar(&dryRun, "dry-run", false, "print the planned changes without applying them")
	if err := cmd.RegisterFlagCompletionFunc("to", a.complete(-1, a.allNodeNames)); err != nil {
		panic(err) // there is no such flag
	}
	return cmd
}

func (a *app) nodeDrainCommand() *cobra.Command {
	var keep, detach bool
	cmd := &cobra.Command{
		Use: "drain NODE...", Short: "Move a node's replicas and volumes to other nodes, and schedule no new ones on it",
		Args: args(1, -1), ValidArgsFunction: a.complete(-1, a.allNodeNames),
		RunE: func(cmd *cobra.Command, names []string) error {
			if in, err := a.api().Ingress(cmd.Context()); err == nil && in.WithdrawalTime() > 0 {
				a.note("turning new clients away for %v before the drain starts", in.WithdrawalTime())
			}
			var nodes []api.NodeView
			for _, name := range names { // first, so that no volume moves to one of them
				n, err := a.api().ChangeNode(cmd.Context(), name, "drain")
				if err != nil {
					return err
				}
				nodes = append(nodes, n)
				a.printf("%s: %s, %s\n", n.Name, nodeState(n), nodeRole(n, ""))
			}
			var errs []error
			for _, n := range nodes {
				errs = append(errs, a.vacate(cmd.Context(), n, keep, detach))
			}
			return errors.Join(errs...)
		},
	}
	cmd.Flags().BoolVar(&keep, "keep-volumes", false, "leave local volumes and their replicas on the node; replicated volumes still switch over")
	cmd.Flags().BoolVarP(&detach, "detach", "d", false, "do not wait for volumes to move")
	return cmd
}

// vacate moves the volumes off a drained node unless keep is set, and says which replicas stay.
func (a *app) vacate(ctx context.Context, n api.NodeView, keep, detach bool) error {
	if !keep && !n.Status.Dead() {
		changes, err := a.api().MoveVolumesOff(ctx, n.ID)
		if err != nil {
			return err
		}
		if a.printNotes(changes); detach && len(changes.Changes) > 0 {
			return a.printChanges(ctx, changes, "")
		}
		if err := a.followMoves(ctx, func(m holdfast.Move) bool { return m.From == n.ID && m.Active() && !detach }); err != nil {
			return err
		}
		if n, err = a.api().Node(ctx, n.ID); err != nil {
			return err
		}
	}
	if len(n.Immovable) > 0 {
		a.printf("these replicas stay, because their data is on %s: %s\n"+
			"they are restarted and updated there; to stop one: holdfast stop SERVICE\n", n.Name, strings.Join(n.Immovable, ", "))
	}
	return nil
}

// followMoves prints the progress of the latest moves that selected accepts, until all have ended. It returns the errors of those
// that failed.
func (a *app) followMoves(ctx context.Context, selected func(holdfast.Move) bool) error {
	moves, err := a.api().Moves(ctx)
	if err != nil {
		return err
	}
	named, printed := a.nodeNames(ctx), map[string]string{}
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
				a.note("%s", named.Replace(moveText(m)))
			}
			printed[m.ID] = state
		}
		if !slices.ContainsFunc(moves, func(m holdfast.Move) bool { return m.Active() }) {
			return errors.Join(errs...)
		}
		if err := pause.For(ctx, 200*time.Millisecond); err != nil {
			return fmt.Errorf("%w: the move goes on; see holdfast volume ls", err)
		}
		if now, err := a.api().Moves(ctx); err == nil {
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
		return fmt.Sprintf("%s is %s: unavailable for %s plus the start of its services", name, to, age(m.Ended.Sub(m.Stopped)))
	case m.Kind != holdfast.MoveFiles && m.Reason != "":
		return fmt.Sprintf("%s: %s, waiting for %s", name, doing, m.Reason)
	case m.Kind != holdfast.MoveFiles:
		return fmt.Sprintf("%s: %s: %s", name, doing, m.Phase)
	case m.Phase == holdfast.MoveDone:
		return fmt.Sprintf("%s is on %s: sent %s, unavailable for %s plus the start of its services", name, m.To, size(m.Report.Bytes), age(m.Ended.Sub(m.Stopped)))
	case m.Reason != "":
		return fmt.Sprintf("%s: copied to %s, waiting for %s", name, m.To, m.Reason)
	}
	return fmt.Sprintf("%s: moving to %s: %s, %s sent", name, m.To, m.Phase, size(m.Report.Bytes))
}
