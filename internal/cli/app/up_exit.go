package app

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	replicacmd "github.com/holdfast/holdfast/internal/cli/replica"
	servicecmd "github.com/holdfast/holdfast/internal/cli/service"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// upFor deploys the app to run one service, such as a test suite, to completion. It prints that
// service's output, stops the app, and exits with the service's exit code.
func upFor(ctx context.Context, cli *command.CLI, f upFlags, services []string) error {
	if f.Detach || f.dryRun || f.noStart || f.watch {
		return command.Usagef("--exit-code-from waits for a service: it cannot be used with --detach, --dry-run, --no-start or --watch")
	}
	service := f.exitCodeFrom
	if len(services) > 0 && !slices.Contains(services, service) {
		services = append(services, service)
	}
	f.Detach, f.Wait, f.Starts = true, false, false
	p, before, changes, err := deployApp(ctx, cli, f, services)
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
		again, err := cli.API().Restart(ctx, p.Name, service, nil) // it already exited, so run it again
		if err != nil {
			return err
		}
		after = again.Revision
	}
	deployed := command.NamesOf(p.Deployment.Services, func(s holdfast.Spec) string { return s.Name }) // the app's other services keep running
	defer func() {
		if err := servicecmd.ChangeInApp(context.WithoutCancel(ctx), cli, p.Name, deployed, servicecmd.Options{Stops: true}, f.Bind(cli.API().StopService)); err != nil {
			cli.Note("stop %s: %v", p.Name, err)
		}
	}()
	soon, cancel := f.WithTimeout(ctx)
	defer cancel()
	run, err := cli.Deployer(nil).WaitForReplica(soon, p.Name, service, after, was, func(r api.ReplicaView) bool { return !r.Status.State.Before(holdfast.Starting) })
	if errors.Is(err, context.DeadlineExceeded) {
		return &command.ExitError{Code: command.ExitRollout, Text: fmt.Sprintf("%s did not start within %s (--wait-timeout)", service, &f.Timeout)}
	}
	if err != nil {
		return err
	}
	if err := replicacmd.PrintOutput(ctx, cli, p.Name, run.ID); err != nil {
		return err
	}
	run, err = cli.Deployer(nil).WaitForReplica(ctx, p.Name, service, after, was, func(r api.ReplicaView) bool { return r.ID == run.ID && r.Status.State.Ended() })
	if err == nil && run.Status.State == holdfast.Failed {
		err = &command.ExitError{Code: max(run.Status.ExitCode, 1), Text: fmt.Sprintf("%s: %s", service, output.ReplicaReason(run))}
	}
	return err
}
