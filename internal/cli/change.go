package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// verbOptions holds the options shared by commands that change services.
type verbOptions struct {
	waiting
	dryRun bool
	stops  bool // process dependents before their dependencies
}

// changed is the result of changing one service.
type changed struct {
	service string
	changes api.Changes
}

// change calls do and waits until the services reach their desired state.
func (a *app) change(ctx context.Context, app string, opt verbOptions, do func(context.Context) ([]changed, error)) error {
	before, err := a.api().App(ctx, app)
	if err != nil {
		return err
	}
	done, err := do(ctx)
	if err != nil {
		return err
	}
	all := api.Changes{Changes: []api.Change{}}
	for _, c := range done {
		all.Changes = append(all.Changes, c.changes.Changes...)
		all.Notes = append(all.Notes, c.changes.Notes...)
		all.Revision = max(all.Revision, c.changes.Revision)
	}
	a.printNotes(all)
	if opt.dryRun || len(all.Changes) == 0 {
		return a.printChanges(ctx, all, "Nothing to change.")
	}
	if !opt.not() {
		screen := a.show(app)
		err = a.await(ctx, screen, opt.waiting, app, all.Revision, before)
		screen.close()
		if err != nil {
			return err
		}
	}
	if a.json {
		return a.printJSON(all)
	}
	for _, c := range all.Changes {
		a.printf("%s\n", shortDigests(c.What))
	}
	if after, err := a.api().App(ctx, app); err == nil && !opt.not() { // the change may have removed the app
		for _, note := range drainNotes(a.Now(), after.Services) {
			a.note("%s", note)
		}
	}
	return nil
}

func (a *app) printNotes(changes api.Changes) {
	for _, n := range changes.Notes {
		a.note("%s %s: %s", a.errStyle().yellow("note:"), n.What, n.Reason)
	}
}

// eachService calls do for each service. It stops at the first error, which names the service.
// Earlier changes are not undone.
func eachService(services []string, do func(string) (changed, error)) ([]changed, error) {
	var out []changed
	for _, s := range services {
		c, err := do(s)
		if err != nil && len(out) > 0 {
			return out, fmt.Errorf("service %s, after %s: %w", s, plural(len(out), "other"), err)
		}
		if err != nil {
			return out, err
		}
		out = append(out, c)
	}
	return out, nil
}

func (a *app) restartCommand() *cobra.Command {
	var within grace
	cmd := a.serviceVerb(verbOptions{}, &cobra.Command{
		Use: "restart [SERVICE...]", Short: "Restart services with a rolling replacement of their replicas",
		Example: "  holdfast restart api",
	}, func() serviceCall { return within.of(a.api().Restart) })
	within.register(cmd)
	noopFlags(cmd, "no-deps")
	cmd.PreRun = func(cmd *cobra.Command, services []string) { a.noteChangedFiles(cmd.Context(), services) }
	return cmd
}

// noteChangedFiles warns about secrets, configs and copies whose local files differ from the deployed
// release. Docker rereads them on restart. Holdfast requires an up, because the local files may not
// be the ones the app was deployed from. With no services, it checks all.
func (a *app) noteChangedFiles(ctx context.Context, services []string) {
	p, err := a.loadProject(ctx, nil)
	if err != nil {
		return // a restart needs no Compose file
	}
	if a.currentKubernetes() == nil {
		_, _ = a.deployer(nil).PackFiles(ctx, p) // up reports what cannot be copied
	}
	for _, spec := range p.Deployment.Services {
		if len(spec.Files) == 0 || len(services) > 0 && !slices.Contains(services, spec.Name) {
			continue
		}
		releases, err := a.api().Releases(ctx, p.Name, spec.Name)
		if err != nil || len(releases) == 0 {
			continue
		}
		for _, f := range spec.Files {
			if f.External == "" && !slices.Contains(releases[0].Spec.Files, f) {
				if f.Archive {
					f.Name = f.Target
				}
				a.note("%s %s of service %s has changed, but a restart uses the deployed version: run holdfast up", a.errStyle().yellow("note:"), f.Name, spec.Name)
			}
		}
	}
}

func (a *app) pauseCommand() *cobra.Command {
	return a.simpleVerb("pause SERVICE...", "Pause a service's rollout", func() serviceCall { return a.api().Pause })
}

func (a *app) resumeCommand() *cobra.Command {
	return a.simpleVerb("resume SERVICE...", "Resume a paused rollout", func() serviceCall { return a.api().Resume })
}

func (a *app) disconnectCommand() *cobra.Command {
	cmd := a.simpleVerb("disconnect SERVICE...", "Stop waiting for clients to leave a service's old replicas", func() serviceCall { return a.api().Disconnect })
	cmd.Long = `An update, a scale-in or a node drain waits for the TCP and UDP clients of a replica, such as the players of a game.
This command ends the wait. The replicas get their stop signal and grace period, so they can save their data.`
	return cmd
}

func (a *app) promoteCommand() *cobra.Command {
	cmd := a.serviceVerb(verbOptions{}, &cobra.Command{
		Use: "promote SERVICE...", Short: "Promote a canary release to serve all traffic",
	}, func() serviceCall { return a.api().Promote })
	cmd.Args = args(1, -1)
	return cmd
}

// serviceCall is an API call that changes one service.
type serviceCall func(ctx context.Context, app, service string) (api.Changes, error)

func (a *app) simpleVerb(use, short string, call func() serviceCall) *cobra.Command {
	return &cobra.Command{
		Use: use, Short: short, Args: args(1, -1), ValidArgsFunction: a.completeServices,
		RunE: func(cmd *cobra.Command, services []string) error {
			return a.verb(cmd.Context(), services, verbOptions{waiting: waiting{detach: true}}, call())
		},
	}
}

// verb runs call on the given services, or on all services of the app.
func (a *app) verb(ctx context.Context, services []string, opt verbOptions, call serviceCall) error {
	name, err := a.appName(ctx)
	if err != nil {
		return err
	}
	return a.verbOf(ctx, name, services, opt, call)
}

// verbOf is like verb, but for the named app instead of the current one.
func (a *app) verbOf(ctx context.Context, name string, services []string, opt verbOptions, call serviceCall) error {
	v, err := a.api().App(ctx, name)
	if err != nil {
		return err
	}
	all := startOrder(v)
	if opt.stops {
		slices.Reverse(all)
	}
	if len(services) == 0 {
		services = all
	}
	if len(services) == 0 {
		return errors.New("the app has no services")
	}
	services = slices.SortedStableFunc(slices.Values(services), func(x, y string) int { return slices.Index(all, x) - slices.Index(all, y) })
	return a.change(ctx, name, opt, func(ctx context.Context) ([]changed, error) {
		return eachService(services, func(s string) (changed, error) {
			c, err := call(ctx, name, s)
			return changed{s, c}, err
		})
	})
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
