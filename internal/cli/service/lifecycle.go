package service

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// StopCommand returns the command `holdfast stop`.
func StopCommand(cli *command.CLI) *cobra.Command {
	var within GraceFlag
	cmd := serviceVerb(cli, Options{Stops: true}, &cobra.Command{
		Use: "stop [SERVICE...]", Short: "Stop services until they are started or deployed again",
		Long: "In-flight requests finish first. Volumes, the release and the replica count are kept.",
	}, func() Call { return within.Bind(cli.API().StopService) })
	within.Register(cmd)
	return cmd
}

// StartCommand returns the command `holdfast start`.
func StartCommand(cli *command.CLI) *cobra.Command {
	return serviceVerb(cli, Options{}, &cobra.Command{
		Use: "start [SERVICE...]", Short: "Start stopped services",
	}, func() Call { return cli.API().StartService })
}

// serviceVerb makes cmd call the API for each service that is given, or for all.
func serviceVerb(cli *command.CLI, opt Options, cmd *cobra.Command, call func() Call) *cobra.Command {
	cmd.Args, cmd.ValidArgsFunction = command.Args(0, -1), cli.Complete(-1, command.ServiceNames)
	cmd.RunE = func(cmd *cobra.Command, services []string) error {
		return Change(cmd.Context(), cli, services, opt, call())
	}
	opt.Register(cmd)
	return cmd
}

// RmCommand returns the command `holdfast rm`.
func RmCommand(cli *command.CLI) *cobra.Command {
	var stop bool
	cmd := &cobra.Command{
		Use: "rm [SERVICE...]", Short: "Remove stopped services and finished runs",
		Example: "  holdfast rm -s web      stop and remove web; the next up brings it back",
		Args:    command.Args(0, -1), ValidArgsFunction: cli.Complete(-1, command.ServiceNames),
		RunE: func(cmd *cobra.Command, services []string) error { return rm(cmd.Context(), cli, services, stop) },
	}
	cmd.Flags().BoolVarP(&stop, "stop", "s", false, "stop running services first")
	command.NoopFlags(cmd, "f|force", "v|volumes")
	return cmd
}

func rm(ctx context.Context, cli *command.CLI, services []string, stop bool) error {
	v, err := cli.AppView(ctx)
	if err != nil {
		return err
	}
	var known []string
	runs := map[string]bool{}
	for i := range v.Services {
		s := &v.Services[i]
		known = append(known, s.Name)
		runs[s.Name] = s.CountActive() > 0 || s.Mode == holdfast.Job && len(s.Triggers) > 0
	}
	chosen := services
	if len(services) == 0 {
		chosen = known
	}
	var gone []string
	for _, s := range chosen {
		if err := command.CheckName("service", s, known); err != nil {
			return err
		}
		if stop || !runs[s] {
			gone = append(gone, s)
		} else if len(services) > 0 {
			return holdfast.Errorf(holdfast.ErrConflict, "service %s is running: stop it first, or use --stop", s)
		}
	}
	return applyChange(ctx, cli, v.Name, gone, Options{}, new(GraceFlag).Bind(cli.API().RemoveService))
}
