package plan

import (
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Conditions of a dependency.
const (
	started   = "started"
	healthy   = "healthy"
	completed = "completed"
)

// obstacle is the reason that something is blocked. The zero value means not blocked.
type obstacle struct {
	reason     string
	permanent  bool // will not clear without intervention
	noCapacity bool // no node has capacity
}

// waits reports whether the first replica of release, or the first after a stop, must wait for
// dependencies, and records the reason. Later replicas never wait.
func (w *serviceReconciler) waits(release int) bool {
	if slices.ContainsFunc(w.all, func(r *replica) bool { return r.Release == release && w.sinceStop(r) }) {
		return false
	}
	rel := w.release(&w.svc, release)
	if rel == nil {
		w.blocked = obstacle{reason: fmt.Sprintf("release %d is gone", release), permanent: true}
		return true
	}
	return w.blockedOn(rel.Spec.DependsOn)
}

// sinceStop reports whether r is not a leftover from before the service's last stop. A stop does
// not cause a job to run again.
func (w *serviceReconciler) sinceStop(r *replica) bool {
	return r.Stops == w.svc.Stops || r.Desired == holdfast.Run
}

// blockedOn reports whether one of deps is unmet, and records the reason.
func (w *serviceReconciler) blockedOn(deps []holdfast.Dependency) bool {
	for _, dep := range deps {
		if o := w.unmet(dep); o != (obstacle{}) {
			w.blocked = o
			return true
		}
	}
	return false
}

// unmet returns why dep is not met yet. A dependency on a service that is scaled to zero is met.
func (w *serviceReconciler) unmet(dep holdfast.Dependency) obstacle {
	s, ok := w.snap.Services.Get(store.ServiceKey(w.svc.App, dep.Service))
	if !ok || s.Removing {
		if dep.Optional {
			return obstacle{}
		}
		return obstacle{reason: "waits for " + dep.Service + ", which does not exist", permanent: true}
	}
	other := w.reconcilerFor(s)
	if !other.loadTarget() || other.target.Spec.Mode == holdfast.Replicated && s.DesiredReplicas(&other.target.Spec) == 0 {
		return obstacle{}
	}
	if s.Rollout.Phase == holdfast.Rolling && s.Stable != 0 && !s.Paused && s.Rollout.Canary == nil {
		return obstacle{reason: fmt.Sprintf("waits for %s to reach release %d", dep.Service, s.Release), permanent: s.Backoff.Lost}
	}
	return other.reached(dep.Condition)
}

// reached returns why the service does not meet a dependency condition yet.
func (w *serviceReconciler) reached(condition string) obstacle {
	holds := map[string]func(*replica) bool{
		started:   func(r *replica) bool { return !r.st.Started.IsZero() || r.st.State == holdfast.Running },
		healthy:   func(r *replica) bool { return r.ready() && !r.st.Unhealthy },
		completed: func(r *replica) bool { return r.Release == w.svc.Release && r.completed() },
	}[condition]
	var last, unhealthy *replica // last ended and will not be replaced; unhealthy fails its health check
	for _, r := range w.all {
		switch {
		case w.svc.Stable == 0 && r.Release != w.svc.Release: // without a stable release, only the desired one counts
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
		return obstacle{reason: fmt.Sprintf("waits for %s, which didn't complete successfully: %s", name, exitReason(last.st)), permanent: true}
	case last != nil:
		return obstacle{reason: fmt.Sprintf("waits for %s, which has exited: %s", name, exitReason(last.st)), permanent: true}
	case w.svc.Rollout.Phase == holdfast.Halted:
		return obstacle{reason: fmt.Sprintf("waits for %s, which failed: %s", name, w.svc.Rollout.Reason), permanent: true}
	case condition == healthy && unhealthy != nil:
		return obstacle{reason: fmt.Sprintf("waits for %s, which is %s", name, unhealthy.st.Reason), permanent: true}
	}
	what := map[string]string{started: "start", healthy: "be healthy", completed: "complete"}[condition]
	return obstacle{reason: fmt.Sprintf("waits for %s to %s", name, what), permanent: w.svc.Backoff.Lost || w.svc.Paused}
}

// completed reports whether r ran to completion successfully.
func (r *replica) completed() bool {
	return r.st.State == holdfast.Stopped && r.st.ExitCode == 0 && !r.st.Started.IsZero()
}

// remove stops a service that is being removed, after its dependents, and deletes it once all its
// replicas have ended.
func (w *serviceReconciler) remove() {
	if w.awaitsDependents() {
		return
	}
	w.closeDatabase()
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
	if left {
		return
	}
	if guest := w.runningGuest(); guest != "" {
		w.keepFor("waits for " + guest + " to stop using its keyspace")
		return
	}
	w.deleteService()
}

// awaitsDependents reports whether a stopped or removed service must keep its replicas until its
// dependents have stopped, and records the reason.
func (w *serviceReconciler) awaitsDependents() bool {
	by := w.dependents(w.svc.Name, map[string]bool{w.svc.Name: true})
	if len(by) == 0 {
		return false
	}
	w.keepFor("waits for " + strings.Join(by, ", ") + " to stop")
	return true
}

// keepFor records why a service that is stopped or removed still has replicas.
func (w *serviceReconciler) keepFor(why string) {
	if w.svc.Backoff.Reason != why {
		w.svc.Backoff.Reason = why
		a := serviceAction(&w.svc, "", why, "keep service %s", w.svc.Name)
		a.Quiet = true
		w.add(a)
	}
}

// dependents returns the services that depend on service, are also stopping, and still have
// replicas. It follows dependencies through services without replicas, such as migrations, and
// skips those in seen.
func (w *serviceReconciler) dependents(service string, seen map[string]bool) (out []string) {
	app, appThere := w.snap.Apps.Get(w.svc.App)
	for key, other := range w.snap.Services.All(w.svc.App + "/") {
		rel := w.release(other, other.Release)
		if seen[other.Name] || rel == nil || !slices.Contains(dependencies(&rel.Spec), service) {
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

// deleteService deletes the service and all its records.
func (w *serviceReconciler) deleteService() {
	a := Action{
		App: w.svc.App, Service: w.svc.Name, Text: "remove service " + w.svc.Name, Reason: "all its replicas have stopped",
		deletes: []any{&holdfast.Service{App: w.svc.App, Name: w.svc.Name}}, event: holdfast.ServiceRemoved,
	}
	for _, rel := range w.snap.Releases.All(store.ServiceKey(w.svc.App, w.svc.Name) + "/") {
		a.deletes = append(a.deletes, rel)
	}
	if space, ok := w.snap.Keyspaces.Get(store.ServiceKey(w.svc.App, w.svc.Name)); ok {
		a.deletes = append(a.deletes, space, &holdfast.Incarnations{App: w.svc.App, Service: w.svc.Name})
	}
	for _, allocation := range w.snap.Allocations.All(w.svc.App + "/") {
		if allocation.Service == w.svc.Name {
			a.deletes = append(a.deletes, allocation)
		}
	}
	if w.db != nil { // the record stays with the data
		released := w.db.Database
		released.Service = ""
		a.puts = append(a.puts, &released)
	}
	for _, r := range w.all {
		a.deletes = append(a.deletes, w.records(r)...)
	}
	w.add(a)
}

// records returns the store records of a replica.
func (p *planner) records(r *replica) []any {
	out := []any{&holdfast.Replica{ID: r.ID}, &holdfast.Status{ID: r.ID}}
	for _, d := range p.snap.Drains.All(r.ID + "/") {
		out = append(out, d)
	}
	return out
}
