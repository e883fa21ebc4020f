package plan

import (
	"fmt"
	"slices"
	"strings"
	"time"
	_ "time/tzdata" // triggers mean the same on every node

	"github.com/robfig/cron/v3"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// missedAfter is how late a scheduled run may start before it counts as missed.
const missedAfter = time.Minute

// ParseTrigger returns the schedule of t. Times are in UTC unless t names a time zone.
func ParseTrigger(t holdfast.Trigger) (cron.Schedule, error) {
	zone := t.Timezone
	if zone == "" {
		zone = "UTC"
	}
	if _, err := time.LoadLocation(zone); err != nil || zone == "Local" {
		return nil, fmt.Errorf("trigger %q: unknown timezone %q", t.Cron, t.Timezone)
	}
	if strings.Contains(t.Cron, "TZ=") || strings.ContainsAny(t.Timezone, " \t") {
		return nil, fmt.Errorf("trigger %q: set the time zone with the timezone key", t.Cron)
	}
	s, err := cron.ParseStandard("CRON_TZ=" + zone + " " + t.Cron)
	if err != nil {
		return nil, fmt.Errorf("trigger %q: %w", t.Cron, err)
	}
	return s, nil
}

// job plans a service that runs to completion when triggered. Each run is a replica.
func (w *serviceReconciler) job() {
	w.settleRelease()
	if w.removeExpired() {
		return
	}
	if w.svc.Stopped {
		for _, r := range w.all {
			if r.alive() {
				w.stop(r, "service stopped")
			}
		}
		return
	}
	w.retry()
	w.requested()
	for _, t := range w.target.Spec.Triggers {
		w.fire(t)
	}
	if why := w.blocked.reason; w.svc.Backoff.Reason != why {
		w.svc.Backoff.Reason = why
		a := serviceAction(&w.svc, "", why, "job %s is waiting", w.svc.Name)
		a.Quiet = why == ""
		w.add(a)
	}
}

// settleRelease marks a new release stable immediately, because a job has no replicas to update.
func (w *serviceReconciler) settleRelease() {
	if w.svc.Rollout.Phase != holdfast.Rolling {
		return
	}
	w.enter(holdfast.Done)
	w.svc.Stable = w.svc.Release
	release := *w.target
	release.Outcome = holdfast.Done
	a := serviceAction(&w.svc, "", "the next run uses it", "release %d of job %s is active", release.Number, w.svc.Name)
	a.puts, a.Quiet = append(a.puts, &release), true
	w.add(a)
}

// keptOneOff is how long a finished one-off run is retained.
const keptOneOff = time.Minute

// removeExpired removes an auto-remove one-off job keptOneOff after it finished, and reports
// whether it did.
func (w *serviceReconciler) removeExpired() bool {
	once := w.target.Spec.OneOff
	if once == nil || !once.Remove || len(w.all) == 0 || w.active() || !w.due(w.all[len(w.all)-1].st.Finished.Add(keptOneOff)) {
		return false
	}
	w.svc.Removing = true
	w.add(serviceAction(&w.svc, holdfast.ServiceRemoved, "it has finished", "remove service %s", w.svc.Name))
	return true
}

// active reports whether a run is in progress.
func (w *serviceReconciler) active() bool {
	return slices.ContainsFunc(w.all, func(r *replica) bool { return !r.ended() })
}

// retry restarts a failed run after the backoff, as often as the restart policy allows.
func (w *serviceReconciler) retry() {
	restart := w.target.Spec.Restart
	for _, r := range slices.Clone(w.all) {
		if r.Desired != holdfast.Run || r.st.State != holdfast.Failed {
			continue
		}
		failures := w.svc.Backoff.Failures + 1
		spent := restart.Condition == "none" || restart.MaxAttempts > 0 && failures > restart.MaxAttempts
		if spent || r.Release != w.svc.Release || !w.due(w.past(r.st.Finished).Add(w.delay(failures))) {
			continue
		}
		why := exitReason(r.st)
		if !w.run(r.Slot, fmt.Sprintf("attempt %d, after %s: %s", failures+1, r.ID, why)) {
			return
		}
		w.svc.Backoff.Failures = failures
		w.end(r, why, 0)
		a := w.replicaAction(r, "", why, "replica %s of release %d failed", r.ID, r.Release)
		w.withService(&a)
		w.add(a)
	}
}

// requested starts manually requested runs, one at a time.
func (w *serviceReconciler) requested() {
	if w.svc.Run.Requested <= w.svc.Run.Started || w.active() {
		return
	}
	if w.startRun("requested manually") {
		w.svc.Run.Started++
		w.fired("requested manually")
	}
}

// fire starts or skips a run if t is due.
func (w *serviceReconciler) fire(t holdfast.Trigger) {
	schedule, err := ParseTrigger(t)
	if err != nil {
		w.blocked = obstacle{reason: err.Error(), permanent: true}
		return
	}
	first := schedule.Next(w.svc.Run.LastFire)
	if first.IsZero() || !w.due(first) {
		return
	}
	at := first
	if t.Concurrency != "queue" {
		at = lastFire(schedule, first, w.now)
	}
	late := t.Concurrency != "queue" && w.now.Sub(at) > missedAfter
	switch {
	case t.Concurrency == "queue" && w.active():
		return
	case late && t.MissedFires == "skip":
		w.skip(at, "it was missed")
	case t.Concurrency == "forbid" && w.active():
		w.skip(at, "the previous run has not finished")
	case w.startRun("fired by " + t.Cron):
		w.svc.Run.LastFire = at
		w.fired("fired by " + t.Cron + " at " + at.UTC().Format(time.RFC3339))
	}
	w.wake(schedule.Next(w.now))
}

func (w *serviceReconciler) skip(at time.Time, why string) {
	w.svc.Run.LastFire = at
	w.add(serviceAction(&w.svc, holdfast.JobFired, why, "skip the run of job %s at %s", w.svc.Name, at.UTC().Format(time.RFC3339)))
}

func (w *serviceReconciler) fired(why string) {
	w.add(serviceAction(&w.svc, holdfast.JobFired, why, "run job %s", w.svc.Name))
}

// startRun starts a run in the lowest free slot and retires the finished runs.
func (w *serviceReconciler) startRun(why string) bool {
	slot := 1
	for slices.ContainsFunc(w.all, func(r *replica) bool { return !r.ended() && r.Slot == slot }) {
		slot++
	}
	ended := slices.DeleteFunc(slices.Clone(w.all), func(r *replica) bool { return r.Desired != holdfast.Run || !r.ended() })
	if !w.run(slot, why) {
		return false
	}
	w.svc.Backoff.Failures = 0
	for _, r := range ended {
		w.retire(r, "another run started", true)
	}
	return true
}

// run creates the replica for one run, if the job's dependencies are met.
func (w *serviceReconciler) run(slotNumber int, why string) bool {
	if w.blockedOn(w.target.Spec.DependsOn) {
		return false
	}
	return w.create(&slot{number: slotNumber}, w.svc.Release, why)
}

// lastFire returns the latest scheduled time up to now. first must be a scheduled time.
func lastFire(schedule cron.Schedule, first, now time.Time) time.Time {
	const day = 24 * time.Hour
	for _, back := range []time.Duration{time.Minute, time.Hour, day, 31 * day, 366 * day} {
		at := schedule.Next(now.Add(-back))
		if at.IsZero() || at.After(now) || at.Before(first) {
			continue
		}
		for next := schedule.Next(at); !next.IsZero() && !next.After(now); next = schedule.Next(at) {
			at = next
		}
		return at
	}
	return first
}
