package service

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Options holds the options shared by commands that change services.
type Options struct {
	WaitFlags
	dryRun bool
	Stops  bool // process dependents before their dependencies
}

// applyChange runs call on each service, and waits until the services reach their desired state. It stops at the first error, and
// does not undo earlier changes.
func applyChange(ctx context.Context, cli *command.CLI, app string, services []string, opt Options, call Call) error {
	before, err := cli.API().App(ctx, app)
	if err != nil {
		return err
	}
	all := api.Changes{Changes: []api.Change{}}
	for done, service := range services {
		c, err := call(ctx, app, service)
		if err != nil && done > 0 {
			return fmt.Errorf("service %s, after %s: %w", service, output.Plural(done, "other"), err)
		}
		if err != nil {
			return err
		}
		all.Changes = append(all.Changes, c.Changes...)
		all.Notes = append(all.Notes, c.Notes...)
		all.Revision = max(all.Revision, c.Revision)
	}
	cli.PrintNotes(all)
	if opt.dryRun || len(all.Changes) == 0 {
		return cli.PrintChanges(ctx, all, "Nothing to change.")
	}
	if !opt.Skips() {
		screen := cli.StartProgress(app)
		err = Await(ctx, cli, screen, opt.WaitFlags, app, all.Revision, before)
		screen.Close()
		if err != nil {
			return err
		}
	}
	if cli.JSON {
		return cli.PrintJSON(all)
	}
	for _, c := range all.Changes {
		cli.Printf("%s\n", output.ShortDigests(c.What))
	}
	if after, err := cli.API().App(ctx, app); err == nil && !opt.Skips() { // the change may have removed the app
		for _, note := range output.DrainNotes(cli.Now(), after.Services) {
			cli.Note("%s", note)
		}
	}
	return nil
}

// RestartCommand returns the command `holdfast restart`.
func RestartCommand(cli *command.CLI) *cobra.Command {
	var within GraceFlag
	cmd := serviceVerb(cli, Options{}, &cobra.Command{
		Use: "restart [SERVICE...]", Short: "Restart services with a rolling replacement of their replicas",
		Example: "  holdfast restart api",
	}, func() Call { return within.Bind(cli.API().Restart) })
	within.Register(cmd)
	command.NoopFlags(cmd, "no-deps")
	cmd.PreRun = func(cmd *cobra.Command, services []string) { noteChangedFiles(cmd.Context(), cli, services) }
	return cmd
}

// noteChangedFiles warns about secrets, configs and copies whose local files differ from the deployed
// release. Docker rereads them on restart. Holdfast requires an up, because the local files may not
// be the ones the app was deployed from. With no services, it checks all.
func noteChangedFiles(ctx context.Context, cli *command.CLI, services []string) {
	p, err := cli.LoadProject(ctx, nil)
	if err != nil {
		return // a restart needs no Compose file
	}
	if cli.CurrentKubernetes() == nil {
		_, _ = cli.Deployer(nil).PackFiles(ctx, p) // up reports what cannot be copied
	}
	for _, spec := range p.Deployment.Services {
		if len(spec.Files) == 0 || len(services) > 0 && !slices.Contains(services, spec.Name) {
			continue
		}
		releases, err := cli.API().Releases(ctx, p.Name, spec.Name)
		if err != nil || len(releases) == 0 {
			continue
		}
		for _, f := range spec.Files {
			if f.External == "" && !slices.Contains(releases[0].Spec.Files, f) {
				if f.Archive {
					f.Name = f.Target
				}
				cli.Note("%s %s of service %s has changed, but a restart uses the deployed version: run holdfast up", cli.ErrStyle().Yellow("note:"), f.Name, spec.Name)
			}
		}
	}
}

// PauseCommand returns the command `holdfast service pause`.
func PauseCommand(cli *command.CLI) *cobra.Command {
	return simpleVerb(cli, "pause SERVICE...", "Pause a service's rollout", func() Call { return cli.API().Pause })
}

// ResumeCommand returns the command `holdfast service resume`.
func ResumeCommand(cli *command.CLI) *cobra.Command {
	return simpleVerb(cli, "resume SERVICE...", "Resume a paused rollout", func() Call { return cli.API().Resume })
}

// DisconnectCommand returns the command `holdfast service disconnect`.
func DisconnectCommand(cli *command.CLI) *cobra.Command {
	cmd := simpleVerb(cli, "disconnect SERVICE...", "Stop waiting for clients to leave a service's old replicas", func() Call { return cli.API().Disconnect })
	cmd.Long = `An update, a scale-in or a node drain waits for the TCP and UDP clients of a replica, such as the players of a game.
This command ends the wait. The replicas get their stop signal and grace period, so they can save their data.`
	return cmd
}

// PromoteCommand returns the command `holdfast service promote`.
func PromoteCommand(cli *command.CLI) *cobra.Command {
	cmd := serviceVerb(cli, Options{}, &cobra.Command{
		Use: "promote SERVICE...", Short: "Promote a canary release to serve all traffic",
	}, func() Call { return cli.API().Promote })
	cmd.Args = command.Args(1, -1)
	return cmd
}

// Call is an API call that changes one service.
type Call func(ctx context.Context, app, service string) (api.Changes, error)

func simpleVerb(cli *command.CLI, use, short string, call func() Call) *cobra.Command {
	return &cobra.Command{
		Use: use, Short: short, Args: command.Args(1, -1), ValidArgsFunction: cli.Complete(-1, command.ServiceNames),
		RunE: func(cmd *cobra.Command, services []string) error {
			return Change(cmd.Context(), cli, services, Options{WaitFlags: WaitFlags{Detach: true}}, call())
		},
	}
}

// Change runs call on the given services, or on all services of the app.
func Change(ctx context.Context, cli *command.CLI, services []string, opt Options, call Call) error {
	name, err := cli.AppName(ctx)
	if err != nil {
		return err
	}
	return ChangeInApp(ctx, cli, name, services, opt, call)
}

// ChangeInApp is like Change, but for the named app instead of the current one.
func ChangeInApp(ctx context.Context, cli *command.CLI, name string, services []string, opt Options, call Call) error {
	v, err := cli.API().App(ctx, name)
	if err != nil {
		return err
	}
	all := startOrder(v)
	if opt.Stops {
		slices.Reverse(all)
	}
	if len(services) == 0 {
		services = all
	}
	if len(services) == 0 {
		return errors.New("the app has no services")
	}
	services = slices.SortedStableFunc(slices.Values(services), func(x, y string) int { return slices.Index(all, x) - slices.Index(all, y) })
	return applyChange(ctx, cli, name, services, opt, call)
}

// startOrder returns an app's service names, dependencies first.
func startOrder(v api.AppView) (names []string) {
	left := map[string][]holdfast.Dependency{}
	for _, s := range v.Services {
		left[s.Name] = s.DependsOn
	}
	var visit func(name string)
	visit = func(name string) {
		deps, ok := left[name]
		if !ok {
			return
		}
		delete(left, name)
		for _, dep := range deps {
			visit(dep.Service)
		}
		names = append(names, name)
	}
	for _, s := range v.Services {
		visit(s.Name)
	}
	return names
}
