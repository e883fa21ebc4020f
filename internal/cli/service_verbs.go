package cli

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/deploy"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (a *app) stopCommand() *cobra.Command {
	var within grace
	cmd := a.serviceVerb(verbOptions{stops: true}, &cobra.Command{
		Use: "stop [SERVICE...]", Short: "Stop services until they are started or deployed again",
		Long: "In-flight requests finish first. Volumes, the release and the replica count are kept.",
	}, func() serviceCall { return within.of(a.api().StopService) })
	within.register(cmd)
	return cmd
}

func (a *app) startCommand() *cobra.Command {
	return a.serviceVerb(verbOptions{}, &cobra.Command{
		Use: "start [SERVICE...]", Short: "Start stopped services",
	}, func() serviceCall { return a.api().StartService })
}

// serviceVerb makes cmd call the API for each service that is given, or for all.
func (a *app) serviceVerb(opt verbOptions, cmd *cobra.Command, call func() serviceCall) *cobra.Command {
	cmd.Args, cmd.ValidArgsFunction = args(0, -1), a.completeServices
	cmd.RunE = func(cmd *cobra.Command, services []string) error {
		return a.verb(cmd.Context(), services, opt, call())
	}
	opt.register(cmd)
	return cmd
}

func (a *app) rmCommand() *cobra.Command {
	var stop bool
	cmd := &cobra.Command{
		Use: "rm [SERVICE...]", Short: "Remove stopped services and finished runs",
		Example: "  holdfast rm -s web      stop and remove web; the next up brings it back",
		Args:    args(0, -1), ValidArgsFunction: a.completeServices,
		RunE: func(cmd *cobra.Command, services []string) error { return a.rm(cmd.Context(), services, stop) },
	}
	cmd.Flags().BoolVarP(&stop, "stop", "s", false, "stop running services first")
	noopFlags(cmd, "f|force", "v|volumes")
	return cmd
}

func (a *app) rm(ctx context.Context, services []string, stop bool) error {
	v, err := a.appView(ctx)
	if err != nil {
		return err
	}
	var known []string
	runs := map[string]bool{}
	for i := range v.Services {
		s := &v.Services[i]
		known = append(known, s.Name)
		runs[s.Name] = left(s) > 0 || s.Mode == holdfast.Job && len(s.Triggers) > 0
	}
	chosen := services
	if len(services) == 0 {
		chosen = known
	}
	var gone []string
	for _, s := range chosen {
		if err := checkName("service", s, known); err != nil {
			return err
		}
		if stop || !runs[s] {
			gone = append(gone, s)
		} else if len(services) > 0 {
			return holdfast.Errorf(holdfast.ErrConflict, "service %s is running: stop it first, or use --stop", s)
		}
	}
	return a.change(ctx, v.Name, verbOptions{}, func(ctx context.Context) ([]changed, error) {
		return eachService(gone, func(s string) (changed, error) {
			c, err := a.api().RemoveService(ctx, v.Name, s, nil)
			return changed{s, c}, err
		})
	})
}

func (a *app) pullCommand() *cobra.Command {
	var policy string
	var quiet bool
	cmd := &cobra.Command{
		Use: "pull [SERVICE...]", Short: "Pull the images of services and their dependencies",
		Args: args(0, -1), ValidArgsFunction: a.completeServices,
		RunE: func(cmd *cobra.Command, services []string) error {
			if oneOf(policy, "always", "missing") != nil {
				return usage("--policy %s: want always or missing", policy)
			}
			a.quiet = a.quiet || quiet
			p, err := a.project(cmd.Context(), services)
			if err != nil {
				return err
			}
			if err := a.ensureAgent(cmd.Context()); err != nil {
				return err
			}
			return a.pullEach(cmd.Context(), p.Name, deploy.RegistryImages(p), policy)
		},
	}
	cmd.Flags().StringVar(&policy, "policy", "always", "always, or missing to pull only absent images")
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print only the images")
	noopFlags(cmd, "include-deps", "ignore-buildable")
	return cmd
}
