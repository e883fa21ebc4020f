package app

import (
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	agentcmd "github.com/holdfast/holdfast/internal/cli/agent"
	"github.com/holdfast/holdfast/internal/cli/command"
	servicecmd "github.com/holdfast/holdfast/internal/cli/service"
	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/internal/deploy"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// upFlags are the flags of up, and of plan, which is up without the doing.
type upFlags struct {
	servicecmd.WaitFlags
	servicecmd.GraceFlag
	dryRun        bool
	build         bool
	noBuild       bool
	pull          string
	forceRecreate bool
	renew         bool
	noRecreate    bool
	noStart       bool
	noDeps        bool
	removeOrphans bool
	watch         bool
	exitCodeFrom  string
	abort         bool
	scale         []string
}

// UpCommand returns the command `holdfast up`.
func UpCommand(cli *command.CLI) *cobra.Command {
	f := upFlags{WaitFlags: servicecmd.WaitFlags{Starts: true}}
	cmd := &cobra.Command{
		Use:   "up [SERVICE...]",
		Short: "Deploy the app and wait until it is ready",
		Long: "Loads the Compose files, builds and pulls images, and deploys. Each changed service gets a new\n" +
			"release, which rolls out without dropping requests and rolls back automatically if it fails. It\n" +
			"shows progress until every service is ready, and exits with 6 if a rollout failed.\n\n" +
			"If no agent is running, it starts one in the background on this machine.",
		Example: "  holdfast up                                    deploy ./compose.yaml\n" +
			"  holdfast up -f base.yaml -f prod.yaml -d       merge two files; wait only until replicas start\n" +
			"  holdfast up --dry-run                          print what would change, and why\n" +
			"  holdfast up --scale web=4 web                  one service and what it depends on, with 4 replicas\n" +
			"  holdfast up --no-deps --build web              rebuild and deploy only this service",
		Args: command.Args(0, -1),
		RunE: func(cmd *cobra.Command, services []string) error {
			switch {
			case f.exitCodeFrom != "":
				return upFor(cmd.Context(), cli, f, services)
			case f.abort:
				return command.Usagef("--abort-on-container-exit: name the service to wait for with --exit-code-from")
			}
			if err := up(cmd.Context(), cli, f, services); err != nil || !f.watch || f.dryRun {
				return err
			}
			return command.SilenceInterrupt(watchFiles(cmd.Context(), cli, services))
		},
	}
	f.WaitFlags.Register(cmd)
	f.GraceFlag.Register(cmd)
	cmd.Flags().BoolVar(&f.dryRun, "dry-run", false, "print the planned changes without applying them")
	cmd.Flags().BoolVar(&f.noStart, "no-start", false, "deploy new and changed services without starting them, as holdfast create")
	cmd.Flags().StringVar(&f.exitCodeFrom, "exit-code-from", "", "SERVICE: print its logs, stop the app when it exits, and exit with its code; for tests")
	cmd.Flags().BoolVar(&f.abort, "abort-on-container-exit", false, "implied by --exit-code-from, which it requires")
	cmd.Flags().BoolVarP(&f.watch, "watch", "w", false, "then watch files for changes, as holdfast watch")
	cmd.Flags().BoolVarP(&f.renew, "renew-anon-volumes", "V", false, "as --force-recreate, with new anonymous volumes")
	f.register(cmd)
	command.NoopFlags(cmd, "menu=false")
	return cmd
}

// CreateCommand returns the command `holdfast create`.
func CreateCommand(cli *command.CLI) *cobra.Command {
	f := upFlags{noStart: true}
	cmd := &cobra.Command{
		Use: "create [SERVICE...]", Short: "Deploy without starting new or changed services; holdfast start starts them",
		Args: command.Args(0, -1),
		RunE: func(cmd *cobra.Command, services []string) error { return up(cmd.Context(), cli, f, services) },
	}
	f.register(cmd)
	return cmd
}

// register adds the flags that up, create and plan share.
func (f *upFlags) register(cmd *cobra.Command) {
	fl := cmd.Flags()
	fl.BoolVar(&f.build, "build", false, "rebuild images even if their inputs are unchanged")
	fl.BoolVar(&f.noBuild, "no-build", false, "do not build; use the last built images")
	fl.StringVar(&f.pull, "pull", "", "pull policy: always, missing or never (default: from the Compose file)")
	fl.BoolVar(&f.forceRecreate, "force-recreate", false, "create a new release of each service even if nothing changed")
	fl.BoolVar(&f.noRecreate, "no-recreate", false, "do not update existing services, even if the file changed")
	fl.BoolVar(&f.noDeps, "no-deps", false, "do not deploy dependencies")
	fl.BoolVar(&f.removeOrphans, "remove-orphans", false, "remove services that are no longer in the file")
	fl.StringArrayVar(&f.scale, "scale", nil, "SERVICE=N: run N replicas of a service; repeat for several")
	command.NoopFlags(cmd, "quiet-build", "quiet-pull", "y|yes")
}

// given reports whether any of the flags that up and plan share was typed.
func (f *upFlags) given(cmd *cobra.Command) bool {
	for _, name := range []string{"build", "no-build", "pull", "force-recreate", "no-recreate", "no-deps", "remove-orphans", "scale"} {
		if cmd.Flags().Changed(name) {
			return true
		}
	}
	return false
}

func up(ctx context.Context, cli *command.CLI, f upFlags, services []string) error {
	p, _, changes, err := deployApp(ctx, cli, f, services)
	switch {
	case err != nil:
		return err
	case f.dryRun:
		return cli.PrintChanges(ctx, changes, "Nothing would change.")
	case f.noStart, f.Detached() && len(changes.Changes) == 0:
		return cli.PrintChanges(ctx, changes, "Nothing to change.")
	}
	if err := summary(ctx, cli, p.Name); err != nil || f.Skips() {
		return err
	}
	noteSinglePoints(ctx, cli, p.Name)
	return nil
}

// deployApp makes the app what its files and the flags say, and tells what there is to know of it. before is the app as it was.
func deployApp(ctx context.Context, cli *command.CLI, f upFlags, services []string) (p *compose.Project, before api.AppView, changes api.Changes, err error) {
	if p, err = wanted(ctx, cli, f, services); err != nil {
		return p, before, changes, err
	}
	if err = agentcmd.Ensure(ctx, cli); err != nil {
		return p, before, changes, err
	}
	if before, err = cli.Deployer(nil).Current(ctx, p.Name); err != nil {
		return p, before, changes, err
	}
	if f.noDeps = f.noDeps && len(services) > 0; f.noDeps {
		selectServices(&p.Deployment, services)
	}
	screen := cli.StartProgress(p.Name)
	changes, err = cli.Deployer(screen).Apply(ctx, p, deploy.Options{DryRun: f.dryRun, Rebuild: f.build, NoBuild: f.noBuild, NoDeps: f.noDeps})
	if err == nil && !f.dryRun && !f.Skips() {
		err = servicecmd.Await(ctx, cli, screen, f.WaitFlags, p.Name, changes.Revision, before)
	}
	screen.Close()
	if err != nil || len(changes.Changes) > 0 {
		cli.PrintProjectNotes(p) // who deploys the same again has read them
	}
	cli.PrintNotes(changes)
	return p, before, changes, err
}

// wanted loads the app and applies the flags to it.
func wanted(ctx context.Context, cli *command.CLI, f upFlags, services []string) (*compose.Project, error) {
	switch {
	case f.pull != "" && f.pull != "always" && f.pull != "missing" && f.pull != "never":
		return nil, command.Usagef("--pull %s: want always, missing or never", f.pull)
	case f.build && f.noBuild:
		return nil, command.Usagef("--build cannot be used with --no-build")
	case f.forceRecreate && f.noRecreate:
		return nil, command.Usagef("--force-recreate cannot be used with --no-recreate")
	case f.renew && f.noRecreate:
		return nil, command.Usagef("--renew-anon-volumes cannot be used with --no-recreate")
	}
	p, err := cli.LoadProject(ctx, services)
	if err != nil {
		return nil, err
	}
	d := &p.Deployment
	d.ForceRecreate, d.RenewVolumes, d.NoRecreate = f.forceRecreate || f.renew, f.renew, f.noRecreate
	d.NoStart, d.RemoveOrphans, d.Grace = f.noStart, f.removeOrphans, f.GraceFlag.Value
	var names []string
	for i := range d.Services {
		names = append(names, d.Services[i].Name)
		if d.Services[i].Name == f.exitCodeFrom {
			d.Services[i].Restart.Condition = "none"
		}
		if f.pull != "" {
			d.Services[i].PullPolicy = f.pull
		}
	}
	if f.exitCodeFrom != "" {
		if err := command.CheckName("service", f.exitCodeFrom, names); err != nil {
			return nil, fmt.Errorf("--exit-code-from %s: %w", f.exitCodeFrom, err)
		}
	}
	return p, applyScale(d, f.scale)
}

// selectServices keeps only the named services in d. The others stay as they are deployed.
func selectServices(d *holdfast.Deployment, services []string) {
	var kept []holdfast.Spec
	for _, spec := range d.Services {
		if slices.Contains(services, spec.Name) {
			kept = append(kept, spec)
		} else {
			d.Others = append(d.Others, spec.Name)
		}
	}
	d.Services = kept
}

// applyScale sets the replicas of --scale.
func applyScale(d *holdfast.Deployment, pairs []string) error {
	known := command.NamesOf(d.Services, func(s holdfast.Spec) string { return s.Name })
	for _, pair := range pairs {
		name, n, err := servicecmd.ParseScale(pair)
		if err != nil {
			return command.Usagef("--scale %s", err)
		}
		switch i := slices.Index(known, name); {
		case i < 0:
			return fmt.Errorf("--scale %s: %w", pair, command.CheckName("service", name, known))
		case d.Services[i].Scale != nil:
			return command.Usagef("--scale %[1]s: service %[2]s is autoscaled; use `holdfast scale %[1]s` to override its replica count", pair, name)
		default:
			d.Services[i].Replicas = n
		}
	}
	return nil
}
