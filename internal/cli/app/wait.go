package app

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// WaitCommand returns the command `holdfast wait`.
func WaitCommand(cli *command.CLI) *cobra.Command {
	var down bool
	cmd := &cobra.Command{
		Use: "wait SERVICE...", Short: "Wait for services to exit, and exit with their exit code",
		Long: "Waits for the services' current or most recent replicas, not for their replacements. It returns the\n" +
			"exit code of the last one.",
		Args: command.Args(1, -1), ValidArgsFunction: cli.Complete(-1, command.ServiceNames),
		RunE: cli.InApp(func(ctx context.Context, name string, services []string) error {
			code, err := waitEnded(ctx, cli, name, services)
			if err == nil && down {
				err = Down(ctx, cli, name)
			}
			if err == nil && code != 0 {
				err = &command.ExitError{Code: code}
			}
			return err
		}),
	}
	cmd.Flags().BoolVar(&down, "down-project", false, "then take the app down")
	return cmd
}

// waitEnded waits for the services' replicas to exit, prints each exit, and returns the last exit
// code. For a service with no running replica it uses the most recent one.
func waitEnded(ctx context.Context, cli *command.CLI, app string, services []string) (code int, err error) {
	first := true
	waited := map[string]bool{} // by replica; true until it exits
	for v, err := range cli.API().WatchApp(ctx, app, 0) {
		if err != nil {
			return 0, err
		}
		if first {
			if waited, err = latest(v, services); err != nil {
				return 0, err
			}
			first = false
		}
		left := 0
		for _, s := range v.Services {
			for _, r := range s.Replicas {
				switch {
				case !waited[r.ID]:
				case !r.Status.State.Ended():
					left++
				default:
					waited[r.ID], code = false, r.Status.ExitCode
					cli.Printf("%s exited with code %d\n", r.ID, code)
				}
			}
		}
		if left == 0 {
			return code, nil
		}
	}
	return code, nil // the whole app was removed
}

// latest returns the services' replicas that have not exited, or the newest replica of a service
// that has none.
func latest(v api.AppView, services []string) (map[string]bool, error) {
	views, err := command.OnlyServices([]api.AppView{v}, services)
	if err != nil {
		return nil, err
	}
	out := map[string]bool{}
	for i := range views[0].Services {
		s := &views[0].Services[i]
		var last api.ReplicaView
		for _, r := range s.Replicas {
			if !r.Status.State.Ended() {
				out[r.ID] = true
			}
			if last.ID == "" || r.Created.After(last.Created) {
				last = r
			}
		}
		if s.CountActive() == 0 && last.ID == "" {
			return nil, fmt.Errorf("wait for %s: %w", s.Name, holdfast.Errorf(holdfast.ErrNotFound, "it has never had a replica"))
		}
		if s.CountActive() == 0 {
			out[last.ID] = true
		}
	}
	return out, nil
}
