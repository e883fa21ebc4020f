package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// upFor deploys the app to run one service, such as a test suite, to completion. It prints that
// service's output, stops the app, and exits with the service's exit code.
func (a *app) upFor(ctx context.Context, f upFlags, services []string) error {
	if f.detach || f.dryRun || f.noStart || f.watch {
		return usage("--exit-code-from waits for a service: it cannot be used with --detach, --dry-run, --no-start or --watch")
	}
	service := f.exitCodeFrom
	if len(services) > 0 && !slices.Contains(services, service) {
		services = append(services, service)
	}
	f.detach, f.wait, f.starts = true, false, false
	p, before, changes, err := a.deploy(ctx, f, services)
	if err != nil {
		return err
	}
	was := api.ServiceView{}
	for _, s := range before.Services {
		if s.Name == service {
			was = s
		}
	}
	after := changes.Revision
	if !slices.ContainsFunc(changes.Changes, func(c api.Change) bool { return c.Service == service }) {
		again, err := a.api().Restart(ctx, p.Name, service, nil) // it already exited, so run it again
		if err != nil {
			return err
		}
		after = again.Revision
	}
	var deployed []string // the app's other services keep running
	for _, spec := range p.Deployment.Services {
		deployed = append(deployed, spec.Name)
	}
	defer func() {
		if err := a.verbOf(context.WithoutCancel(ctx), p.Name, deployed, verbOptions{stops: true}, f.of(a.api().StopService)); err != nil {
			a.note("stop %s: %v", p.Name, err)
		}
	}()
	soon, cancel := f.within(ctx)
	defer cancel()
	run, err := a.deployer(nil).WaitForReplica(soon, p.Name, service, after, was, func(r api.ReplicaView) bool { return !r.Status.State.Before(holdfast.Starting) })
	if errors.Is(err, context.DeadlineExceeded) {
		return &exitError{exitRollout, fmt.Sprintf("%s did not start within %s (--wait-timeout)", service, &f.most)}
	}
	if err != nil {
		return err
	}
	if err := a.printRun(ctx, p.Name, run.ID); err != nil {
		return err
	}
	run, err = a.deployer(nil).WaitForReplica(ctx, p.Name, service, after, was, func(r api.ReplicaView) bool { return r.ID == run.ID && r.Status.State.Ended() })
	if err == nil && run.Status.State == holdfast.Failed {
		err = &exitError{max(run.Status.ExitCode, 1), fmt.Sprintf("%s: %s", service, reasonOf(run))}
	}
	return err
}
