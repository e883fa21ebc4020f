package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// rolloutError returns the error for the failed services of v, with the last log lines of each. It is nil if there are no failures.
func (a *app) rolloutError(ctx context.Context, v api.AppView, failures []api.RolloutFailure) error {
	if len(failures) == 0 {
		return nil
	}
	var lines []string
	for _, f := range failures {
		lines = append(lines, f.Message)
		if i := slices.IndexFunc(v.Services, func(s api.ServiceView) bool { return s.Name == f.Service }); i >= 0 {
			lines = append(lines, a.lastWords(ctx, &v.Services[i])...)
		}
	}
	return &exitError{exitRollout, strings.Join(lines, "\n")}
}

// lastWords returns the last lines of the newest replica that failed of the release that did.
func (a *app) lastWords(ctx context.Context, s *api.ServiceView) []string {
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
	for line, err := range a.api().Logs(ctx, s.App, api.LogsRequest{Replicas: []string{last.ID}, Tail: 10}) {
		if err != nil {
			return append(lines, "  (its output cannot be read: "+err.Error()+")")
		}
		lines = append(lines, fmt.Sprintf("  %s.%d | %s", s.Name, last.Slot, line.Text))
	}
	return lines
}
