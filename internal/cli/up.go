package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/internal/deploy"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// upFlags are the flags of up, and of plan, which is up without the doing.
type upFlags struct {
	waiting
	grace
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

func (a *app) upCommand() *cobra.Command {
	f := upFlags{waiting: waiting{starts: true}}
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
		Args: args(0, -1),
		RunE: func(cmd *cobra.Command, services []string) error {
			switch {
			case f.exitCodeFrom != "":
				return a.upFor(cmd.Context(), f, services)
			case f.abort:
				return usage("--abort-on-container-exit: name the service to wait for with --exit-code-from")
			}
			if err := a.up(cmd.Context(), f, services); err != nil || !f.watch || f.dryRun {
				return err
			}
			return silenceInterrupt(a.watch(cmd.Context(), services))
		},
	}
	f.waiting.register(cmd)
	f.grace.register(cmd)
	cmd.Flags().BoolVar(&f.dryRun, "dry-run", false, "print the planned changes without applying them")
	cmd.Flags().BoolVar(&f.noStart, "no-start", false, "deploy new and changed services without starting them, as holdfast create")
	cmd.Flags().StringVar(&f.exitCodeFrom, "exit-code-from", "", "SERVICE: print its logs, stop the app when it exits, and exit with its code; for tests")
	cmd.Flags().BoolVar(&f.abort, "abort-on-container-exit", false, "implied by --exit-code-from, which it requires")
	cmd.Flags().BoolVarP(&f.watch, "watch", "w", false, "then watch files for changes, as holdfast watch")
	cmd.Flags().BoolVarP(&f.renew, "renew-anon-volumes", "V", false, "as --force-recreate, with new anonymous volumes")
	f.register(cmd)
	noopFlags(cmd, "menu=false")
	return cmd
}

func (a *app) createCommand() *cobra.Command {
	f := upFlags{noStart: true}
	cmd := &cobra.Command{
		Use: "create [SERVICE...]", Short: "Deploy without starting new or changed services; holdfast start starts them",
		Args: args(0, -1),
		RunE: func(cmd *cobra.Command, services []string) error { return a.up(cmd.Context(), f, services) },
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
	noopFlags(cmd, "quiet-build", "quiet-pull", "y|yes")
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

func (a *app) up(ctx context.Context, f upFlags, services []string) error {
	p, _, changes, err := a.deploy(ctx, f, services)
	switch {
	case err != nil:
		return err
	case f.dryRun:
		return a.printChanges(ctx, changes, "Nothing would change.")
	case f.noStart, f.detached() && len(changes.Changes) == 0:
		return a.printChanges(ctx, changes, "Nothing to change.")
	}
	if err := a.summary(ctx, p.Name); err != nil || f.not() {
		return err
	}
	a.noteSinglePoints(ctx, p.Name)
	return nil
}

// deploy makes the app what its files and the flags say, and tells what there is to know of it. before is the app as it was.
func (a *app) deploy(ctx context.Context, f upFlags, services []string) (p *compose.Project, before api.AppView, changes api.Changes, err error) {
	if p, err = a.wanted(ctx, f, services); err != nil {
		return p, before, changes, err
	}
	if err = a.ensureAgent(ctx); err != nil {
		return p, before, changes, err
	}
	if before, err = a.deployer(nil).Current(ctx, p.Name); err != nil {
		return p, before, changes, err
	}
	if f.noDeps = f.noDeps && len(services) > 0; f.noDeps {
		selectServices(&p.Deployment, services)
	}
	screen := a.show(p.Name)
	changes, err = a.deployer(screen).Apply(ctx, p, deploy.Options{DryRun: f.dryRun, Rebuild: f.build, NoBuild: f.noBuild, NoDeps: f.noDeps})
	if err == nil && !f.dryRun && !f.not() {
		err = a.await(ctx, screen, f.waiting, p.Name, changes.Revision, before)
	}
	screen.close()
	if err != nil || len(changes.Changes) > 0 {
		a.notes(p) // who deploys the same again has read them
	}
	a.printNotes(changes)
	return p, before, changes, err
}

// wanted loads the app and applies the flags to it.
func (a *app) wanted(ctx context.Context, f upFlags, services []string) (*compose.Project, error) {
	switch {
	case f.pull != "" && f.pull != "always" && f.pull != "missing" && f.pull != "never":
		return nil, usage("--pull %s: want always, missing or never", f.pull)
	case f.build && f.noBuild:
		return nil, usage("--build cannot be used with --no-build")
	case f.forceRecreate && f.noRecreate:
		return nil, usage("--force-recreate cannot be used with --no-recreate")
	case f.renew && f.noRecreate:
		return nil, usage("--renew-anon-volumes cannot be used with --no-recreate")
	}
	p, err := a.loadProject(ctx, services)
	if err != nil {
		return nil, err
	}
	d := &p.Deployment
	d.ForceRecreate, d.RenewVolumes, d.NoRecreate = f.forceRecreate || f.renew, f.renew, f.noRecreate
	d.NoStart, d.RemoveOrphans, d.Grace = f.noStart, f.removeOrphans, f.grace.given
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
		if err := checkName("service", f.exitCodeFrom, names); err != nil {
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
	for _, pair := range pairs {
		name, n, err := parseScale(pair)
		if err != nil {
			return usage("--scale %s", err)
		}
		var known []string
		for _, s := range d.Services {
			known = append(known, s.Name)
		}
		switch i := slices.Index(known, name); {
		case i < 0:
			return fmt.Errorf("--scale %s: %w", pair, checkName("service", name, known))
		case d.Services[i].Scale != nil:
			return usage("--scale %[1]s: service %[2]s is autoscaled; use `holdfast scale %[1]s` to override its replica count", pair, name)
		default:
			d.Services[i].Replicas = n
		}
	}
	return nil
}

// parseScale reads "service=n".
func parseScale(pair string) (string, int, error) {
	name, text, ok := strings.Cut(pair, "=")
	if !ok || name == "" {
		return "", 0, fmt.Errorf("%q: want SERVICE=N, like web=3", pair)
	}
	const most = 10000
	n, err := strconv.Atoi(text)
	if err != nil || n < 0 || n > most {
		return "", 0, fmt.Errorf("%q: %q is not a replica count from 0 to %d", pair, text, most)
	}
	return name, n, nil
}

// await shows the rollout on screen until each service that changed since before has an outcome, or until w's timeout.
func (a *app) await(ctx context.Context, screen *live, w waiting, name string, revision int64, before api.AppView) error {
	ctx, cancel := w.within(ctx)
	defer cancel()
	screen.known(before, w.detached())
	err := a.deployer(screen).Wait(ctx, name, api.RolloutRequest{After: revision, Before: before.Baseline(), Started: w.detached(), Healthy: w.wait})
	switch {
	case errors.Is(err, context.Canceled):
		return &exitError{exitInterrupted, "interrupted; the change continues in the background: holdfast ps, holdfast events -f"}
	case errors.Is(err, context.DeadlineExceeded):
		return &exitError{exitRollout, fmt.Sprintf("not done after %s (--wait-timeout); the rollout continues: holdfast ps, holdfast events -f", &w.most)}
	case errors.Is(err, holdfast.ErrUnavailable):
		return fmt.Errorf("%w; the change continues in the background: holdfast ps, holdfast events -f", err)
	}
	return err
}

// printChanges prints what a verb did or would do, with reasons.
func (a *app) printChanges(ctx context.Context, c api.Changes, none string) error {
	if a.json {
		return a.printJSON(c)
	}
	if len(c.Changes) == 0 {
		a.printf("%s\n", none)
		return nil
	}
	named := a.nodeNames(ctx)
	t := newTable("CHANGE", "REASON")
	for _, ch := range c.Changes {
		t.row(named.Replace(shortDigests(ch.What)), named.Replace(shortDigests(ch.Reason)))
	}
	return t.write(a.Stdout)
}
