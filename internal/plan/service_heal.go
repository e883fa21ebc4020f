package plan

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	defaultWindow   = 10 * time.Second
	defaultDelay    = 100 * time.Millisecond
	defaultMaxDelay = 30 * time.Second
	// prepareLimit is how long a replica may wait for its image, volumes and network. It restarts
	// after each pre_start hook.
	prepareLimit = 15 * time.Minute
)

// handleFailures processes, once each, the replicas that exited on their own or will never start.
func (w *serviceReconciler) handleFailures() {
	for _, r := range w.all {
		switch {
		case r.Desired != holdfast.Run, r.unreachable(), w.awaitsNode(r):
		case r.st.Pod.Evicted && r.ended():
			w.retire(r, r.st.Reason, true)
		case r.st.Pod.Evicted:
			w.stop(r, r.st.Reason)
		case r.ended() && w.keepsEnded(r):
		case r.ended() && r.Release != w.svc.Release && r.st.Finished.Before(w.svc.Rollout.Started):
			w.retire(r, "replaced by release "+strconv.Itoa(w.svc.Release), true) // it was retained until now
		case r.ended(), r.st.State == holdfast.Draining, r.st.State == holdfast.Stopping:
			w.failed(r) // includes one that its node is still stopping: the replacement need not wait
		case r.st.Pod.Blocked: // a replacement would be blocked too
			w.late = r.st.Reason
		case w.lostSharedNetwork(r):
			w.stopFailed(r, "the replica whose network it shared is gone")
		default:
			w.stopHung(r)
		}
	}
}

// keepsEnded reports whether the restart policy leaves r, which exited on its own, unreplaced.
func (w *serviceReconciler) keepsEnded(r *replica) bool {
	if r.Release != w.svc.Release || r.lost() && !r.completed() || r.neverRan() {
		return false
	}
	restart := w.target.Spec.Restart
	switch {
	case restart.Condition == "none":
		return true
	case restart.Condition == "on-failure" && r.st.State == holdfast.Stopped:
		return true
	}
	return restart.MaxAttempts > 0 && w.svc.Backoff.Failures >= restart.MaxAttempts*w.width()
}

// width returns the service's desired replica count, and at least 1.
func (w *serviceReconciler) width() int {
	if w.target.Spec.Mode == holdfast.Global {
		return max(1, w.snap.Nodes.Len())
	}
	return max(1, w.svc.DesiredReplicas(&w.target.Spec))
}

// failed frees the slot of r for a replacement and counts the failure.
func (w *serviceReconciler) failed(r *replica) {
	why, verb := exitReason(r.st), "failed"
	if r.st.State == holdfast.Stopped {
		verb = "ended"
	}
	var event holdfast.EventType // the node has already recorded an event
	if r.lost() {
		event = holdfast.ReplicaFailed
	}
	w.countFailure(r, why)
	w.end(r, why, 0)
	r.Restarts++
	a := w.replicaAction(r, event, why, "replica %s of release %d %s", r.ID, r.Release, verb)
	w.withService(&a)
	w.add(a)
	w.reportBackoff()
}

// reportBackoff records an event when the service's backoff starts or grows.
func (w *serviceReconciler) reportBackoff() {
	b := w.svc.Backoff
	if b.Until.After(w.now) && (b.Failures-1)%w.width() == 0 {
		w.add(serviceAction(&w.svc, holdfast.ServiceBackedOff, b.Reason, "service %s is waiting", w.svc.Name))
	}
}

// withService adds a write of the current service record to a.
func (w *serviceReconciler) withService(a *Action) {
	svc := w.svc
	a.puts = append(a.puts, &svc)
}

// stopHung stops a replica that should have been ready by now.
func (w *serviceReconciler) stopHung(r *replica) {
	var since time.Time
	var limit time.Duration
	switch r.st.State {
	case holdfast.Starting:
		if r.copying() {
			return
		}
		since, limit = r.st.Since, w.policy.Deadline.Std()
	case holdfast.Assigned, holdfast.Preparing:
		if r.st.Hook {
			return
		}
		since, limit = r.Created, prepareLimit
		if r.st.Since.After(since) {
			since = r.st.Since
		}
		if w.waitsForVolume(r) {
			if w.due(since.Add(limit)) { // replace it, so that it is not overdue when the volume returns
				w.stopFailed(r, w.late)
			}
			return
		}
	}
	if r.Pinned && r.nodeStatus.Since.After(since) { // its node could not report earlier
		since = r.nodeStatus.Since
	}
	if limit == 0 || since.IsZero() || !w.due(since.Add(limit)) {
		return
	}
	why := fmt.Sprintf("not ready within %v", limit)
	told := strings.HasPrefix(w.svc.Backoff.Reason, why)
	if r.st.Reason != "" {
		why += ": " + r.st.Reason
	}
	if r.st.State == holdfast.Starting && !w.dispensable(r) {
		if w.late = why; told { // keep the recorded reason, as the health check's output varies
			w.late = w.svc.Backoff.Reason
		}
		return
	}
	w.countFailure(r, why)
	w.stopFailed(r, why)
}

// stopFailed stops r, which is running but unusable, so that it is replaced.
func (w *serviceReconciler) stopFailed(r *replica, why string) {
	w.end(r, why, 0)
	r.Restarts++
	a := w.replicaAction(r, "", why, "stop replica %s of release %d", r.ID, r.Release)
	w.withService(&a)
	w.add(a)
}

// lostSharedNetwork reports whether r shares the network namespace of a replica that is gone, while
// another one is available.
func (w *serviceReconciler) lostSharedNetwork(r *replica) bool {
	other, ok := strings.CutPrefix(w.target.Spec.NetworkMode, "service:")
	if !ok || r.st.Started.IsZero() {
		return false
	}
	var owners, own []*replica // own: those in r's slot, which its node prefers
	for _, o := range w.replicas[store.ServiceKey(w.svc.App, other)] {
		if o.Node == r.Node && !o.ended() && !o.st.Started.IsZero() {
			owners = append(owners, o)
			if o.Slot == r.Slot {
				own = append(own, o)
			}
		}
	}
	if len(own) > 0 {
		owners = own
	}
	former := func(o *replica) bool { return !o.st.Started.After(r.st.Started) }
	return slices.ContainsFunc(owners, (*replica).ready) && !slices.ContainsFunc(owners, former)
}

// dispensable reports whether a stable release or another replica can stand in for r, which is
// still starting. If not, r keeps running, as under Docker. It may be a database that is
// initializing or replaying its log, and would never finish if restarted.
func (w *serviceReconciler) dispensable(r *replica) bool {
	if r.st.Database != nil { // it may be waiting for another member; its manager fails it if it cannot work
		return false
	}
	return w.fallback(r.Release) != 0 || w.target.Spec.Kind != holdfast.Stateful && slices.ContainsFunc(w.all, (*replica).ready)
}

// countFailure counts a failure towards the backoff and the rollout. Losing the node does not
// count. Neither does an external kill of a ready replica, unless it repeats within the restart
// window or monitor period, since some programs kill themselves. Platform faults count only towards
// the backoff.
func (w *serviceReconciler) countFailure(r *replica, why string) {
	within := max(w.window(), w.policy.Monitor.Std())
	again := func(o *replica) bool {
		return o.Slot == r.Slot && o.st.Finished.Before(r.st.Finished) && r.st.Finished.Sub(o.st.Finished) < within && killedFromOutside(o.st)
	}
	if r.lost() || killedFromOutside(r.st) && !slices.ContainsFunc(w.all, again) {
		return
	}
	up := time.Duration(-1)
	if !r.st.ReadyAt.IsZero() {
		up = cmp.Or(r.st.Finished, w.now).Sub(r.st.ReadyAt)
	}
	ro := &w.svc.Rollout
	if inProgress(ro) && r.Release == ro.To && r.st.Fault == "" && up < w.policy.Monitor.Std() {
		ro.Failed++
		ro.Reason = why
	}
	if up >= w.window() {
		w.svc.Backoff = holdfast.Backoff{}
		return
	}
	b := &w.svc.Backoff
	if b.Failures == 0 {
		b.Since = r.Created
	}
	b.Failures++
	delay := w.delay(b.Failures)
	b.Until = w.now.Add(delay)
	b.Reason = why
	if delay > 0 {
		b.Reason = fmt.Sprintf("%s; %d failures in a row, next try after %v", why, b.Failures, delay)
	}
}

// neverRan reports whether the platform failed before r's program was started.
func (r *replica) neverRan() bool {
	return r.st.Fault == holdfast.PlatformFault && r.st.Started.IsZero()
}

func killedFromOutside(st *holdfast.Status) bool {
	byItself := st.Reason == "" || strings.HasPrefix(st.Reason, "killed by")
	return st.ExitCode == 128+9 && !st.OOM && !st.ReadyAt.IsZero() && byItself
}

// inProgress reports whether the rollout is in a phase that failures can still abort.
func inProgress(ro *holdfast.Rollout) bool {
	return ro.Phase == holdfast.Rolling || ro.Phase == holdfast.Monitoring
}

func (w *serviceReconciler) window() time.Duration {
	return cmp.Or(w.target.Spec.Restart.Window.Std(), defaultWindow)
}

// delay returns the backoff after the given number of consecutive failures. The first round, one
// failure per replica, has no delay. The delay doubles with each later round.
func (w *serviceReconciler) delay(failures int) time.Duration {
	restart, limit := w.target.Spec.Restart, w.maxDelay()
	round := (failures - 1) / w.width()
	if round == 0 {
		return 0
	}
	delay := cmp.Or(restart.Delay.Std(), defaultDelay)
	for range round - 1 {
		if delay *= 2; delay >= limit {
			return limit
		}
	}
	return min(delay, limit)
}

func (w *serviceReconciler) maxDelay() time.Duration {
	restart := w.target.Spec.Restart
	return max(cmp.Or(restart.MaxDelay.Std(), defaultMaxDelay), restart.Delay.Std())
}

// exitReason describes in one line how a replica ended.
func exitReason(st *holdfast.Status) string {
	how := fmt.Sprintf("exited with code %d", st.ExitCode)
	switch {
	case st.OOM:
		how = "out of memory"
	case st.Reason != "":
		return st.Reason
	case st.ExitCode > 128:
		how = fmt.Sprintf("killed by signal %d", st.ExitCode-128)
	}
	return how
}

// checkFailureRatio rolls back or halts the rollout if too many replicas of the new release have
// failed.
func (w *serviceReconciler) checkFailureRatio() {
	ro := &w.svc.Rollout
	if ro.To != w.svc.Release || !inProgress(ro) || w.svc.Paused || w.fallback(ro.To) == 0 {
		return
	}
	failed, why := ro.Failed, ro.Reason
	for _, r := range w.all {
		if r.Desired == holdfast.Run && r.Release == ro.To && r.st.State == holdfast.Failed && r.st.Fault == "" && !r.lost() {
			failed++
			why = exitReason(r.st)
		}
	}
	if failed == 0 || float64(failed) <= math.Floor(w.policy.MaxFailureRatio*float64(w.width())) {
		return
	}
	reason := fmt.Sprintf("%d of %d replicas failed (%s)", failed, w.width(), why)
	switch cmp.Or(w.policy.FailureAction, "rollback") {
	case "rollback":
		w.rollBack(reason)
	case "continue":
	default:
		w.halt(reason)
	}
}

// crashLoopAfter is how long replicas may keep failing before that counts as a crash loop. Until
// then, their dependencies may still be starting.
const crashLoopAfter = 5 * time.Second

// giveUp halts a service whose replicas failed and will not be restarted.
func (w *serviceReconciler) giveUp() {
	if w.svc.Rollout.Phase == holdfast.Halted || w.svc.Paused {
		return
	}
	if r := w.gaveUp(); r != nil && !slices.ContainsFunc(w.slots, func(s *slot) bool { return s.held == nil && !s.satisfied() }) {
		w.halt(exitReason(r.st))
	}
}

func (w *serviceReconciler) rollBack(reason string) {
	failed := *w.target
	failed.Outcome = holdfast.RolledBack
	svc := &w.svc
	svc.Rollout = holdfast.Rollout{
		From: svc.Release, To: svc.Stable, Phase: holdfast.RollingBack, Reason: reason, Started: w.now, Changed: w.now,
		Failed: svc.Rollout.Failed,
	}
	svc.Release, svc.Backoff = svc.Stable, holdfast.Backoff{}
	a := serviceAction(svc, holdfast.RolloutFailed, reason, "roll service %s back from release %d to %d", svc.Name, failed.Number, svc.Stable)
	a.puts = append(a.puts, &failed)
	w.add(a)
	w.loadTarget()
}

func (w *serviceReconciler) halt(reason string) {
	failed := *w.target
	if failed.Outcome != holdfast.Done {
		failed.Outcome = holdfast.Halted
	}
	w.svc.Rollout.Phase, w.svc.Rollout.Reason, w.svc.Rollout.Changed = holdfast.Halted, reason, w.now
	a := serviceAction(&w.svc, holdfast.RolloutFailed, reason, "halt the rollout of release %d of service %s", w.svc.Release, w.svc.Name)
	a.puts = append(a.puts, &failed)
	w.add(a)
}

// updateBackoff resets the backoff once all replicas have stayed up, and records why the service is
// waiting.
func (w *serviceReconciler) updateBackoff() {
	b := &w.svc.Backoff
	was := *b
	b.Lost, b.NoCapacity = b.Failures > w.width() && b.Until.Sub(b.Since) >= crashLoopAfter, w.blocked.noCapacity
	switch {
	case w.blocked.reason != "":
		if b.Failures == 0 && b.Reason != w.blocked.reason {
			b.Since = w.now
		}
		b.Reason, b.Lost = w.blocked.reason, b.Lost || w.blocked.permanent
	case w.late != "":
		b.Reason, b.Lost = w.late, true
	case b.Failures == 0:
		*b = holdfast.Backoff{}
	case w.allSatisfied() && w.due(w.past(w.latestReady()).Add(w.window())) && !w.fleet.inUse(), w.fleetRecovered():
		*b = holdfast.Backoff{}
	case w.gaveUp() != nil:
		b.Until = time.Time{}
		b.Reason = fmt.Sprintf("gave up after %d failures, the last: %s", b.Failures+1, exitReason(w.gaveUp().st))
	}
	if *b == was {
		return
	}
	a := serviceAction(&w.svc, "", b.Reason, "service %s is no longer blocked", w.svc.Name)
	a.Quiet = true
	if b.Reason != "" && b.Reason != was.Reason {
		a = serviceAction(&w.svc, holdfast.ServiceBackedOff, b.Reason, "service %s is waiting", w.svc.Name)
	}
	w.add(a)
}

// gaveUp returns a failed replica that will not be replaced, or nil.
func (w *serviceReconciler) gaveUp() *replica {
	for _, s := range w.slots {
		if s.held != nil && s.held.st.State == holdfast.Failed {
			return s.held
		}
	}
	return nil
}

func (w *serviceReconciler) allSatisfied() bool {
	for _, s := range w.slots {
		if !s.satisfied() {
			return false
		}
	}
	return true
}
