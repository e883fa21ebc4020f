package replica

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	servicecmd "github.com/holdfast/holdfast/internal/cli/service"
	"github.com/holdfast/holdfast/internal/sys/linuxsig"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// KillCommand returns the command `holdfast kill`.
func KillCommand(cli *command.CLI) *cobra.Command {
	var name string
	var all bool
	cmd := &cobra.Command{
		Use:   "kill [SERVICE|REPLICA...]",
		Short: "Send a signal to a replica's main process; a replica that exits is replaced",
		Long: "Sends a signal (SIGKILL by default) immediately, without draining. SERVICE selects one of its\n" +
			"replicas, or all with --all. Without arguments it signals the whole app, which after SIGKILL stays\n" +
			"down until start or up.",
		Example: "  holdfast kill web            kill one replica of web; another takes over\n" +
			"  holdfast kill --all web      kill all of them at once\n" +
			"  holdfast kill -s HUP web.2   make one replica reload its configuration",
		Args:              command.Args(0, -1),
		ValidArgsFunction: cli.Complete(-1, command.ReplicaNames),
		RunE: func(cmd *cobra.Command, refs []string) error {
			sig, err := parseSignal(name)
			if err != nil {
				return err
			}
			if len(refs) == 0 {
				return killApp(cmd.Context(), cli, sig)
			}
			return kill(cmd.Context(), cli, refs, sig, all)
		},
	}
	cmd.Flags().StringVarP(&name, "signal", "s", "KILL", "signal, by name or number")
	cmd.Flags().BoolVar(&all, "all", false, "all replicas of each service named")
	return cmd
}

// parseSignal reads "KILL", "SIGKILL", "kill" or "9".
func parseSignal(name string) (syscall.Signal, error) {
	if n, err := strconv.Atoi(name); err == nil && n > 0 && n < 65 {
		return syscall.Signal(n), nil
	}
	full := strings.ToUpper(name)
	if !strings.HasPrefix(full, "SIG") {
		full = "SIG" + full
	}
	if sig := linuxsig.Number(full); sig != 0 {
		return sig, nil
	}
	return 0, command.Usagef("--signal %s: no such signal; want a name like TERM or a number from 1 to 64", name)
}

func kill(ctx context.Context, cli *command.CLI, refs []string, sig syscall.Signal, all bool) error {
	var targets []api.ReplicaView
	for _, ref := range refs {
		found, err := findTargets(ctx, cli, ref, all)
		if err != nil {
			return err
		}
		targets = append(targets, found...)
	}
	return sendSignal(ctx, cli, targets, sig)
}

// killApp sends a signal to all replicas of the app. SIGKILL stops the services instead, so that
// the replicas are not replaced.
func killApp(ctx context.Context, cli *command.CLI, sig syscall.Signal) error {
	if sig == syscall.SIGKILL {
		var none servicecmd.GraceFlag
		none.Value = new(holdfast.Duration)
		return servicecmd.Change(ctx, cli, nil, servicecmd.Options{Stops: true}, none.Bind(cli.API().StopService))
	}
	v, err := cli.AppView(ctx)
	if err != nil {
		return err
	}
	var targets []api.ReplicaView
	for _, s := range v.Services {
		targets = append(targets, slices.DeleteFunc(s.Replicas, func(r api.ReplicaView) bool { return ContainerState(r) != "running" })...)
	}
	return sendSignal(ctx, cli, targets, sig)
}

func sendSignal(ctx context.Context, cli *command.CLI, targets []api.ReplicaView, sig syscall.Signal) error {
	for _, r := range targets {
		if err := cli.API().Signal(ctx, r.ID, sig); err != nil {
			return err
		}
		if !cli.JSON {
			cli.Printf("sent %s to %s\n", linuxsig.Name(sig), r.ID)
		}
	}
	if cli.JSON {
		return cli.PrintJSON(targets)
	}
	return nil
}

// findTargets returns the replicas that ref refers to.
func findTargets(ctx context.Context, cli *command.CLI, ref string, all bool) ([]api.ReplicaView, error) {
	one, err := Resolve(ctx, cli, ref)
	if err != nil || !all {
		return []api.ReplicaView{one}, err
	}
	if one.Service != ref {
		return nil, command.Usagef("--all %s: give the name of a service; %s is one replica", ref, ref)
	}
	views, err := cli.AppViews(ctx)
	if err != nil {
		return nil, err
	}
	list := InService(views, ref)
	if len(list) == 0 {
		return nil, holdfast.Errorf(holdfast.ErrUnavailable, "service %s has no running replica", ref)
	}
	return list, nil
}
