package service

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// durationFlag is a duration flag. It accepts whole seconds, as docker compose does, or a Go duration.
// Value is nil if the flag is unset.
type durationFlag struct{ Value *holdfast.Duration }

// Set implements pflag.Value.
func (s *durationFlag) Set(text string) error {
	d, err := time.ParseDuration(text)
	if n, whole := strconv.ParseUint(text, 10, 31); whole == nil {
		d, err = time.Duration(n)*time.Second, nil
	}
	if err != nil || d < 0 {
		return errors.New("want seconds, or a duration like 1m30s")
	}
	s.Value = (*holdfast.Duration)(&d)
	return nil
}

// String implements pflag.Value.
func (s *durationFlag) String() string {
	if s.Value == nil {
		return ""
	}
	return s.Value.String()
}

// Type implements pflag.Value.
func (s *durationFlag) Type() string { return "seconds" }

// GraceFlag is the flag for the replicas' stop grace period.
type GraceFlag struct{ durationFlag }

// Register adds --timeout to cmd.
func (g *GraceFlag) Register(cmd *cobra.Command) {
	cmd.Flags().VarP(g, "timeout", "t", "time from the stop signal to SIGKILL (default: stop_grace_period of the file)")
}

// Bind returns a Call that passes the grace period to call.
func (g *GraceFlag) Bind(call func(ctx context.Context, app, service string, grace *holdfast.Duration) (api.Changes, error)) Call {
	return func(ctx context.Context, app, service string) (api.Changes, error) {
		return call(ctx, app, service, g.Value)
	}
}

// WaitFlags holds the flags that control whether and how long a command waits for services.
type WaitFlags struct {
	Detach, Wait bool
	Timeout      durationFlag
	Starts       bool // wait for replicas to start even with detach
}

// Register adds --detach, --wait and --wait-timeout to cmd.
func (w *WaitFlags) Register(cmd *cobra.Command) {
	fl := cmd.Flags()
	when := "return once the change is accepted, without waiting"
	if w.Starts {
		when = "return when all replicas have started, without waiting for the last to be healthy"
	}
	fl.BoolVarP(&w.Detach, "detach", "d", false, when)
	fl.BoolVar(&w.Wait, "wait", false, "wait even with --detach, and fail if any service of the app is unhealthy")
	fl.Var(&w.Timeout, "wait-timeout", "give up waiting after this long (default: wait for an outcome)")
}

// Detached reports whether the command returns without waiting for the outcome.
func (w *WaitFlags) Detached() bool { return w.Detach && !w.Wait }

// Skips reports whether there is nothing to wait for.
func (w *WaitFlags) Skips() bool { return w.Detached() && !w.Starts }

// WithTimeout returns ctx with the user's timeout applied.
func (w *WaitFlags) WithTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if w.Timeout.Value == nil || *w.Timeout.Value == 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, w.Timeout.Value.Std())
}

// Await shows the rollout on screen until each service that changed since before has an outcome, or until w's timeout.
func Await(ctx context.Context, cli *command.CLI, screen *output.Progress, w WaitFlags, name string, revision int64, before api.AppView) error {
	ctx, cancel := w.WithTimeout(ctx)
	defer cancel()
	screen.SetBaseline(before, w.Detached())
	err := cli.Deployer(screen).Wait(ctx, name, api.RolloutRequest{After: revision, Before: before.Baseline(), Started: w.Detached(), Healthy: w.Wait})
	switch {
	case errors.Is(err, context.Canceled):
		return &command.ExitError{Code: command.ExitInterrupted, Text: "interrupted; the change continues in the background: holdfast ps, holdfast events -f"}
	case errors.Is(err, context.DeadlineExceeded):
		return &command.ExitError{Code: command.ExitRollout, Text: fmt.Sprintf("not done after %s (--wait-timeout); the rollout continues: holdfast ps, holdfast events -f", &w.Timeout)}
	case errors.Is(err, holdfast.ErrUnavailable):
		return fmt.Errorf("%w; the change continues in the background: holdfast ps, holdfast events -f", err)
	}
	return err
}
