package plan

import (
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/store"
)

// Conditions of a dependency.
const (
	started   = "started"
	healthy   = "healthy"
	completed = "completed"
)

// obstacle is why something cannot be done now. The zero value is none.
type obstacle struct {
	why  string
	lost bool // it does not go away by itself
	room bool // no node has room
}

// waits reports whether the first replica of release, or the first after a stop, has to wait, and notes for what. Later ones wait for nothing.
func (w *work) waits(release int) bool {
	if slices.ContainsFunc(w.all, func(r *replica) bool { return r.Release == release && w.sinceStop(r) }) {
		return false
	}
	rel := w.release(&w.svc, release)
	if rel == nil {
		w.blocked = obstacle{why: fmt.Sprintf("release %d is gone", release), lost: true}
		return true
	}
	return w.lacks(rel.Spec.DependsOn)
}

// sinceStop reports whether r is not one of those that were left behind when the service was stopped. A job is not run again for that.
func (w *work) sinceStop(r *replica) bool { return r.Stops == w.svc.Stops || r.Desired == holdfast.Run }

// lacks reports whether one of deps does not hold yet, and notes which.
func (w *work) lacks(deps []holdfast.Dependency) bool {
	for _, dep := range deps {
		if o := w.unmet(dep); o != (obstacle{}) {
			w.blocked = o
			return true
		}
	}
	return false
}

// unmet returns why dep does not hold yet. Nobody waits for a service that is to have no replicas.
func (w *work) unmet(dep holdfast.Dependency) obstacle {
	s, ok := w.snap.Services.Get(store.ServiceKey(w.svc.App, dep.Service))
	if !ok || s.Removing {
		if dep.Optional {
			return obstacle{}
		}
		return obstacle{why: "waits for " + dep.Service + ", which does not exist", lost: true}
	}
	other := w.work(s)
	if !other.aim() || other.target.Spec.Mode == holdfast.Replicated && s.Wanted(&other.target.Spec) == 0 {
		return obstacle{}
	}
	if s.Rollout.Phase == holdfast.Rolling && s.Stable != 0 && !s.Paused && s.Rollout.Canary == nil {
		return obstacle{why: fmt.Sprintf("waits for %s to reach release %d", dep.Service, s.Release), lost: s.Backoff.Lost}
	}
	return other.reached(dep.Condition)
}

// reached returns why the service is not yet as others want it.
func (w *work) reached(condition string) obstacle {
	holds := map[string]func(*replica) bool{
		started:   func(r *replica) bool { return !r.st.Started.IsZero() || r.st.State == holdfast.Running },
		healthy:   func(r *replica) bool { return r.ready() && !r.st.Unhealthy },
		completed: func(r *replica) bool { return r.Release == w.svc.Release && r.completed() },
	}[condition]
	var last, unhealthy *replica // that is not replaced any more; whose health check cannot work
	for _, r := range w.all {
		switch {
		case w.svc.Stable == 0 && r.Release != w.svc.Release: // there is nothing that could do in its place
		case !w.sinceStop(r):
		case holds(r):
			return obstacle{}
		case r.Desired == holdfast.Run && r.ended() && w.keepsEnded(r):
			last = r
		case r.alive() && r.st.Unhealthy:
			unhealthy = r
		}
	}
	name := w.svc.Name
	switch {
	case last != nil && condition == completed:
		return obstacle{why: fmt.Sprintf("waits for %s, which didn't complete successfully: %s", name, ending(last.st)), lost: true}
	case last != nil:
		return obstacle{why: fmt.Sprintf("waits for %s, which has ended: %s", name, ending(last.st)), lost: true}
	case w.svc.Rollout.Phase == holdfast.Halted:
		return obstacle{why: fmt.Sprintf("waits for %s, which failed: %s", name, w.svc.Rollout.Reason), lost: true}
	case condition == healthy && unhealthy != nil:
		return obstacle{why: fmt.Sprintf("waits for %s, which is %s", name, unhealthy.st.Reason), lost: true}
	}
	what := map[string]string{started: "start", healthy: "be healthy", completed: "complete"}[condition]
	return obstacle{why: fmt.Sprintf("waits for %s to %s", name, what), lost: w.svc.Backoff.Lost || w.svc.Paused}
}

// completed reports whether r ran to its end, and well.
func (r *replica) completed() bool {
	return r.st.State == holdfast.Stopped && r.st.ExitCode == 0 && !r.st.Started.IsZero()
}

// remove takes down a service that is to go, after those that depend on it, and forgets it once nothing of it runs.
func (w *work) remove() {
	if w.needed() {
		return
	}
	left := false
	for _, r := range w.all {
		switch {
		case r.alive():
			w.stop(r, "service removed")
			left = true
		case !r.ended():
			left = true
		}
	}
	if i := slices.IndexFunc(w.all, (*replica).unreachable); i >= 0 {
		w.keepFor(w.all[i].mayStillRun())
	}
	if !left {
		w.forget()
	}
}

// needed reports whether the service, which is stopped or removed, keeps its replicas as they are until it is its turn, and notes why.
func (w *work) needed() bool {
	by := w.dependents(w.svc.Name, map[string]bool{w.svc.Name: true})
	if len(by) == 0 {
		return false
	}
	w.keepFor("waits for " + strings.Join(by, ", ") + " to stop")
	return true
}

// keepFor records why a service that is stopped or removed still has replicas.
func (w *work) keepFor(why string) {
	if w.svc.Backoff.Reason != why {
		w.svc.Backoff.Reason = why
		a := about(&w.svc, "", why, "keep service %s", w.svc.Name)
		a.Quiet = true
		w.add(a)
	}
}

// dependents returns the services with replicas left that are going too and depend on service, also by way of one that has none left,
// as a migration. It passes over those that it has seen.
func (w *work) dependents(service string, seen map[string]bool) (out []string) {
	app, appThere := w.snap.Apps.Get(w.svc.App)
	for key, other := range w.snap.Services.All(w.svc.App + "/") {
		rel := w.release(other, other.Release)
		if seen[other.Name] || rel == nil || !slices.Contains(needs(&rel.Spec), service) {
			continue
		}
		seen[other.Name] = true
		switch {
		case !slices.ContainsFunc(w.replicas[key], func(r *replica) bool { return !r.ended() }):
			out = append(out, w.dependents(other.Name, seen)...)
		case other.Stopped, other.Removing, !appThere, app.Removing:
			out = append(out, other.Name)
		}
	}
	return out
}

// forget deletes the service with all records of it; the app, too, when it was its last and is going.
func (w *work) forget() {
	a := Action{
		App: w.svc.App, Service: w.svc.Name, Text: "remove service " + w.svc.Name, Reason: "all its replicas have stopped",
		deletes: []any{&holdfast.Service{App: w.svc.App, Name: w.svc.Name}}, event: holdfast.ServiceRemoved,
	}
	for _, rel := range w.snap.Releases.All(store.ServiceKey(w.svc.App, w.svc.Name) + "/") {
		a.deletes = append(a.deletes, rel)
	}
	if space, ok := w.snap.Spaces.Get(store.ServiceKey(w.svc.App, w.svc.Name)); ok {
		a.deletes = append(a.deletes, space, &holdfast.SessionSeats{App: w.svc.App, Service: w.svc.Name})
	}
	for _, r := range w.all {
		a.deletes = append(a.deletes, w.records(r)...)
	}
	w.add(a)
}

// records returns what is kept of a replica.
func (p *planner) records(r *replica) []any {
	out := []any{&holdfast.Replica{ID: r.ID}, &holdfast.Status{ID: r.ID}}
	for _, d := range p.snap.Drains.All(r.ID + "/") {
		out = append(out, d)
	}
	return out
}
