package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
)

// goal is what a command waits for: releases that its services are to reach.
type goal struct {
	releases map[string]int  // by service: the release to be rolled out
	scaled   map[string]bool // services that are to have another number of replicas
	halted   map[string]bool // those of them that had failed before
	// Others did not change, and are waited for only while nothing is wrong with them.

	started bool // it is enough that replicas have started
	healthy bool // it is not enough that they are served
}

// newGoal compares an app before and after a change. before may be the zero view.
func newGoal(before, after api.AppView) goal {
	g := goal{releases: map[string]int{}, scaled: map[string]bool{}, halted: map[string]bool{}}
	old := map[string]api.ServiceView{}
	for _, s := range before.Services {
		old[s.Name] = s
	}
	for _, s := range after.Services {
		was, there := old[s.Name]
		resumed := was.Stopped && !s.Stopped && (was.Rollout.Phase == holdfast.Rolling || was.Rollout.Phase == holdfast.Monitoring)
		changed := !there || was.Release != s.Release || !was.Rollout.Started.Equal(s.Rollout.Started) || resumed
		if changed {
			g.releases[s.Name] = s.Release
		} else if was.Want != s.Want {
			g.scaled[s.Name], g.halted[s.Name] = true, was.Rollout.Phase == holdfast.Halted
		}
	}
	return g
}

// verdict is how a service stands to a goal.
type verdict int

const (
	pending verdict = iota
	reached
	failed
)

// judge says how s stands, and why when it failed or is left as it is.
func (g goal) judge(s *api.ServiceView) (verdict, string) {
	target, changed := g.releases[s.Name]
	switch {
	case s.Removing:
		return pending, ""
	case s.Mode == holdfast.Job:
		return reached, ""
	case s.Stopped && left(s) == 0:
		return reached, "" // its rollout goes on once it is started
	case s.Paused:
		return reached, "paused: holdfast resume " + s.Name + " lets it go on"
	case s.Rollout.Canary != nil && s.Rollout.Phase == holdfast.Rolling && s.Updated > 0:
		return reached, "serves as a canary: holdfast promote or rollback " + s.Name + " ends that"
	case s.Backoff.Lost && (changed || g.scaled[s.Name]):
		return failed, s.Backoff.Reason
	case g.scaled[s.Name] && !g.halted[s.Name] && s.Rollout.Phase == holdfast.Halted:
		return failed, s.Rollout.Reason
	case g.started && hasStarted(s):
		return reached, ""
	case changed:
		return judgeRollout(s, target)
	case s.Ready+s.Finished < s.Want && !troubled(s):
		return pending, s.Backoff.Reason
	case s.Ready > s.Want, left(s) > s.Want && slices.ContainsFunc(s.Replicas, func(r api.ReplicaView) bool { return surplus(s, r) }):
		return pending, "" // scaled down, and not all that go have stopped
	case s.Ready+s.Finished < s.Want:
		return reached, s.Backoff.Reason
	}
	return reached, ""
}

// hasStarted reports whether the service has all replicas of its release started and no others, and nothing has gone wrong with them: the
// next command of a script finds what it expects.
func hasStarted(s *api.ServiceView) bool {
	if troubled(s) || s.Rollout.Phase == holdfast.RollingBack || s.Rollout.Phase == holdfast.RolledBack {
		return false
	}
	started := s.Finished
	for _, r := range s.Replicas {
		switch state := r.Status.State; {
		case state.Ended():
		case r.Release != s.Release || r.Desired != holdfast.Run || state.Before(holdfast.Starting):
			return false
		default:
			started++
		}
	}
	return started == s.Want
}

// surplus reports whether r is stopping and no other release takes its place.
func surplus(s *api.ServiceView, r api.ReplicaView) bool {
	return r.Desired == holdfast.Stop && !r.Status.State.Ended() && (r.Release == s.Release || s.Want == 0)
}

// troubled reports whether something other than time stands between the service and its replicas.
func troubled(s *api.ServiceView) bool {
	return s.Backoff.Failures > 0 || s.Backoff.Lost || s.Rollout.Phase == holdfast.Halted
}

func judgeRollout(s *api.ServiceView, target int) (verdict, string) {
	full := s.Release == target && s.Updated+s.Finished >= s.Want
	switch s.Rollout.Phase {
	case holdfast.RolledBack, holdfast.Halted:
		return failed, s.Rollout.Reason
	case holdfast.RollingBack:
		return pending, s.Rollout.Reason
	case holdfast.Done, "":
		if full {
			return reached, ""
		}
	}
	if s.Release > target {
		return failed, fmt.Sprintf("overtaken by release %d", s.Release)
	}
	return pending, s.Backoff.Reason
}

// failure is a service that did not reach its goal, and why.
type failure struct {
	service *api.ServiceView
	text    string
}

// result is how the whole app stands: done when nothing is pending.
func (g goal) result(v api.AppView) (done bool, failures []failure) {
	done = true
	for i := range v.Services {
		s := &v.Services[i]
		switch state, why := g.judge(s); state {
		case pending:
			done = false
		case failed:
			failures = append(failures, failure{s, failureText(s, why)})
		case reached:
			if i := slices.IndexFunc(s.Replicas, unhealthy); i >= 0 && g.healthy {
				failures = append(failures, failure{s, "service " + s.Name + " is " + s.Replicas[i].Status.Reason})
			}
		}
	}
	return done, failures
}

func unhealthy(r api.ReplicaView) bool {
	return r.Status.Unhealthy && r.Status.State == holdfast.Running
}

func failureText(s *api.ServiceView, why string) string {
	text := fmt.Sprintf("service %s: release %d", s.Name, max(s.Rollout.To, s.Release))
	switch {
	case s.Rollout.Phase == holdfast.RolledBack:
		text = fmt.Sprintf("service %s was rolled back to release %d", s.Name, s.Release)
	case s.Rollout.Phase == holdfast.Halted && s.Stable != 0 && s.Stable != s.Release:
		text = fmt.Sprintf("the rollout of service %s was halted", s.Name)
	case s.Rollout.Phase == holdfast.Halted:
		text = fmt.Sprintf("service %s failed", s.Name)
	case s.Backoff.Lost:
		text = "service " + s.Name
	}
	if why != "" {
		text += ": " + why
	}
	return text
}

// rolloutError is the error of a rollout that did not end well, with what the programs that failed wrote last.
func (a *app) rolloutError(ctx context.Context, failures []failure) error {
	if len(failures) == 0 {
		return nil
	}
	var lines []string
	for _, f := range failures {
		lines = append(append(lines, f.text), a.lastWords(ctx, f.service)...)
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
