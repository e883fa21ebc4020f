package server

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// RolloutQuery holds the parameters that both forms of watching a rollout share.
type RolloutQuery struct {
	AppPath
	After   int64 `query:"after" doc:"Revision of the change; older states are not sent"`
	Started bool  `query:"started" doc:"Succeed once replicas have started, without waiting for readiness"`
	Healthy bool  `query:"healthy" doc:"Fail if a running replica is unhealthy"`
}

type watchRolloutInput struct {
	RolloutQuery
	Before string `query:"before" doc:"The services before the change, as a JSON array of {name, release, desired, stopped, phase, started}; phase and started are those of the rollout. Services not listed count as new"`
}

type followRolloutInput struct {
	RolloutQuery
	Body []api.ServiceBaseline
}

// watchRollout is followRollout with the baseline in the URL.
func (s *Server) watchRollout(ctx context.Context, in *watchRolloutInput, emit func(api.RolloutStatus) error) error {
	follow := &followRolloutInput{RolloutQuery: in.RolloutQuery}
	if in.Before != "" {
		if err := json.Unmarshal([]byte(in.Before), &follow.Body); err != nil {
			return holdfast.Errorf(holdfast.ErrInvalid, "query parameter before: %w", err)
		}
	}
	return s.followRollout(ctx, follow, emit)
}

// followRollout streams an app with verdicts. The first view at or after the change fixes the goal, so that a later deployment
// shows as overtaking this one.
func (s *Server) followRollout(ctx context.Context, in *followRolloutInput, emit func(api.RolloutStatus) error) error {
	req := api.RolloutRequest{Before: in.Body, Started: in.Started, Healthy: in.Healthy}
	var g *goal
	return s.watchApp(ctx, &watchInput{AppPath: in.AppPath, After: in.After}, func(v api.AppView) error {
		if g == nil {
			g = newGoal(req, v)
		}
		return emit(g.status(v))
	})
}

// goal is the state that a change is meant to reach. Services that the change did not touch are waited for only while they have
// no failures. The zero goal touches none.
type goal struct {
	releases map[string]int  // target release by service
	scaled   map[string]bool // services whose replica count changed
	halted   map[string]bool // scaled services that had already failed

	started bool // see api.RolloutRequest
	healthy bool
}

// newGoal compares an app after a change with the baseline in r.
func newGoal(r api.RolloutRequest, after api.AppView) *goal {
	g := &goal{releases: map[string]int{}, scaled: map[string]bool{}, halted: map[string]bool{}, started: r.Started, healthy: r.Healthy}
	old := map[string]api.ServiceBaseline{}
	for _, s := range r.Before {
		old[s.Name] = s
	}
	for _, s := range after.Services {
		was, existed := old[s.Name]
		resumed := was.Stopped && !s.Stopped && (was.Phase == holdfast.Rolling || was.Phase == holdfast.Monitoring)
		changed := !existed || was.Release != s.Release || !was.Started.Equal(s.Rollout.Started) || resumed
		if changed {
			g.releases[s.Name] = s.Release
		} else if was.Desired != s.Desired {
			g.scaled[s.Name], g.halted[s.Name] = true, was.Phase == holdfast.Halted
		}
	}
	return g
}

// status sets the verdict of each service in v and sums them up.
func (g goal) status(v api.AppView) api.RolloutStatus {
	out := api.RolloutStatus{App: v, Done: true}
	for i := range v.Services {
		s := &v.Services[i]
		switch s.Verdict = g.verdict(s); s.Verdict.State {
		case api.VerdictPending:
			out.Done = false
		case api.VerdictFailed:
			out.Failures = append(out.Failures, api.RolloutFailure{Service: s.Name, Message: s.Verdict.Message})
		case api.VerdictReached:
			if i := slices.IndexFunc(s.Replicas, unhealthy); i >= 0 && g.healthy {
				out.Failures = append(out.Failures, api.RolloutFailure{Service: s.Name, Message: "service " + s.Name + " is " + s.Replicas[i].Status.Reason})
			}
		}
	}
	return out
}

func (g goal) verdict(s *api.ServiceView) api.Verdict {
	var v api.Verdict
	if v.State, v.Reason = g.judge(s); v.State == api.VerdictFailed {
		v.Message = failureText(s, v.Reason)
	}
	return v
}

// judge returns the state of s relative to g, and the reason if s failed, is delayed or is left as it is.
func (g goal) judge(s *api.ServiceView) (api.VerdictState, string) {
	target, changed := g.releases[s.Name]
	switch {
	case s.Removing:
		return api.VerdictPending, ""
	case s.Mode == holdfast.Job:
		return api.VerdictReached, ""
	case s.Stopped && s.CountActive() == 0:
		return api.VerdictReached, "" // its rollout continues when it is started
	case s.Paused:
		return api.VerdictReached, "paused: holdfast service resume " + s.Name + " continues the rollout"
	case s.Rollout.Canary != nil && s.Rollout.Phase == holdfast.Rolling && s.Updated > 0:
		return api.VerdictReached, "running as a canary: finish with holdfast service promote or rollback " + s.Name
	case s.Backoff.Lost && (changed || g.scaled[s.Name]):
		return api.VerdictFailed, s.Backoff.Reason
	case g.scaled[s.Name] && !g.halted[s.Name] && s.Rollout.Phase == holdfast.Halted:
		return api.VerdictFailed, s.Rollout.Reason
	case s.Fleet != nil && s.Fleet.Allocated+s.Fleet.Reserved >= s.Fleet.Size.Max && s.Rollout.Phase == holdfast.Rolling:
		return api.VerdictReached, "it has not run yet, because all servers are in use: the rollout continues when one is released"
	case g.started && hasStarted(s):
		return api.VerdictReached, ""
	case changed:
		return judgeRollout(s, target)
	case s.Ready+s.Finished < s.Desired && !troubled(s):
		return api.VerdictPending, s.Backoff.Reason
	case s.Ready > s.Desired, s.CountActive() > s.Desired && slices.ContainsFunc(s.Replicas, func(r api.ReplicaView) bool { return surplus(s, r) }):
		return api.VerdictPending, "" // scaled down, and some surplus replicas are still stopping
	case s.Ready+s.Finished < s.Desired:
		return api.VerdictReached, s.Backoff.Reason
	}
	return api.VerdictReached, ""
}

// hasStarted reports whether the service runs only replicas of its current release, all of them have started, and none has failed.
// The next command of a script can then rely on them.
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
	return started == s.Desired
}

// surplus reports whether r is stopping and no other release takes its place.
func surplus(s *api.ServiceView, r api.ReplicaView) bool {
	if s.Database != nil && r.Status.State == holdfast.Unknown && s.Desired > 0 { // a standby that was rebuilt elsewhere
		return false
	}
	if r.WaitsForClients() { // that may take hours
		return false
	}
	return r.Desired == holdfast.Stop && !r.Status.State.Ended() && (r.Release == s.Release || s.Desired == 0)
}

// troubled reports whether the service has failures that waiting alone will not fix.
func troubled(s *api.ServiceView) bool {
	return s.Backoff.Failures > 0 || s.Backoff.Lost || s.Rollout.Phase == holdfast.Halted
}

func judgeRollout(s *api.ServiceView, target int) (api.VerdictState, string) {
	inUse := s.Fleet != nil && s.Fleet.Allocated+s.Fleet.Reserved > 0 // those servers keep their release
	full := s.Release == target && (s.Updated+s.Finished >= s.Desired || inUse)
	switch s.Rollout.Phase {
	case holdfast.RolledBack, holdfast.Halted:
		return api.VerdictFailed, s.Rollout.Reason
	case holdfast.RollingBack:
		return api.VerdictPending, s.Rollout.Reason
	case holdfast.Done, "":
		if full {
			return api.VerdictReached, ""
		}
	}
	if s.Release > target {
		return api.VerdictFailed, fmt.Sprintf("superseded by release %d", s.Release)
	}
	return api.VerdictPending, s.Backoff.Reason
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
