package deploy

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// RolloutError means that services did not reach their releases. Its text has a line for each, followed by its last output.
type RolloutError struct{ text string }

func (e *RolloutError) Error() string { return e.text }

// Wait waits until the rollout that req selects has an outcome. It returns a *RolloutError if a service failed or the app was removed.
// The rollout continues if ctx ends first.
func (d *Deployer) Wait(ctx context.Context, app string, req api.RolloutRequest) error {
	for status, err := range d.followRollout(ctx, app, req) {
		if err != nil {
			return err
		}
		d.Progress.Show(&status.App)
		if status.Done {
			return d.Failure(ctx, status.App, status.Failures)
		}
	}
	return &RolloutError{fmt.Sprintf("app %s was removed while waiting for it", app)}
}

// reconnectFor is how long followRollout tries to reach the agent again.
const reconnectFor = 30 * time.Second

// followRollout is WatchRollout, except that it resumes a stream that breaks. An agent closes remote connections when it
// restarts, or loses quorum for a moment.
func (d *Deployer) followRollout(ctx context.Context, name string, req api.RolloutRequest) iter.Seq2[api.RolloutStatus, error] {
	return func(yield func(api.RolloutStatus, error) bool) {
		var giveUp time.Time // zero while connected
		for resume := true; resume; {
			resume = false
			for status, err := range d.Client.WatchRollout(ctx, name, req) {
				if err == nil {
					giveUp = time.Time{}
				} else if giveUp.IsZero() {
					giveUp = time.Now().Add(reconnectFor)
				}
				if errors.Is(err, holdfast.ErrUnavailable) && time.Now().Before(giveUp) {
					if err = pause.For(ctx, 500*time.Millisecond); err == nil {
						resume = true
						break
					}
				}
				if !yield(status, err) {
					return
				}
			}
		}
	}
}

// WaitForRemoval waits until an app that was taken down is gone.
func (d *Deployer) WaitForRemoval(ctx context.Context, app string) error {
	for v, err := range d.Client.WatchApp(ctx, app, 0) {
		if errors.Is(err, holdfast.ErrNotFound) {
			return nil // gone before it could be watched
		}
		if err != nil {
			return err
		}
		d.Progress.Show(&v)
	}
	d.Progress.Show(nil)
	return nil
}

// WaitForReplica waits, from revision on, until job has a replica that is not in before and that satisfies wanted. It returns a
// *RolloutError if the job cannot start.
func (d *Deployer) WaitForReplica(ctx context.Context, app, job string, revision int64, before api.ServiceView, wanted func(api.ReplicaView) bool) (api.ReplicaView, error) {
	old := map[string]bool{}
	for _, r := range before.Replicas {
		old[r.ID] = true
	}
	for v, err := range d.Client.WatchApp(ctx, app, revision) {
		if err != nil {
			return api.ReplicaView{}, err
		}
		for _, s := range v.Services {
			if s.Name != job {
				continue
			}
			for _, r := range s.Replicas {
				if !old[r.ID] && wanted(r) {
					return r, nil
				}
			}
			if s.Backoff.Lost {
				lost := api.RolloutFailure{Service: s.Name, Message: "service " + s.Name + ": " + s.Backoff.Reason}
				return api.ReplicaView{}, d.Failure(ctx, v, []api.RolloutFailure{lost})
			}
		}
	}
	return api.ReplicaView{}, holdfast.Errorf(holdfast.ErrNotFound, "app %s was removed while job %s was running", app, job)
}

// Failure returns the *RolloutError for the failed services of v, with the last log lines of each. It is nil if there are no failures.
func (d *Deployer) Failure(ctx context.Context, v api.AppView, failures []api.RolloutFailure) error {
	if len(failures) == 0 {
		return nil
	}
	var lines []string
	for _, f := range failures {
		lines = append(lines, f.Message)
		if i := slices.IndexFunc(v.Services, func(s api.ServiceView) bool { return s.Name == f.Service }); i >= 0 {
			lines = append(lines, d.lastOutput(ctx, &v.Services[i])...)
		}
	}
	return &RolloutError{strings.Join(lines, "\n")}
}

// lastOutput returns the last lines of the newest failed replica of s's failed release.
func (d *Deployer) lastOutput(ctx context.Context, s *api.ServiceView) []string {
	release := s.Release
	if s.Rollout.Phase == holdfast.RolledBack {
		release = s.Rollout.From
	}
	var last *api.ReplicaView
	for i := range s.Replicas {
		r := &s.Replicas[i]
		if r.Release == release && r.Status.State == holdfast.Failed && (last == nil || r.Created.After(last.Created)) {
			last = r
		}
	}
	if last == nil {
		return nil
	}
	var lines []string
	for line, err := range d.Client.Logs(ctx, s.App, api.LogsRequest{Replicas: []string{last.ID}, Tail: 10}) {
		if err != nil {
			return append(lines, "  (its output cannot be read: "+err.Error()+")")
		}
		lines = append(lines, fmt.Sprintf("  %s.%d | %s", s.Name, last.Slot, line.Text))
	}
	return lines
}
