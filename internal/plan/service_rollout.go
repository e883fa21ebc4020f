package plan

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// roll moves the slots towards the target release. It stops replaced replicas, fills empty slots,
// and updates as many other slots as the policy allows.
func (w *serviceReconciler) roll() {
	w.blocked = obstacle{}
	w.stopReplaced()
	w.limit = w.policy.Parallelism
	if w.limit <= 0 || w.db != nil && !w.db.Open {
		w.limit = len(w.slots)
	}
	w.countBusy()
	w.fill()
	w.update()
	w.awaitUnreachable()
	if w.fleet != nil {
		w.blocked = cmp.Or(w.fleet.blocked, w.blocked)
	}
}

// mayUpdate reports whether replicas of another release may be replaced now.
func (w *serviceReconciler) mayUpdate() bool {
	return !w.svc.Paused && (w.svc.Rollout.Phase != holdfast.Halted || w.fallback(w.svc.Release) == 0)
}

// stopReplaced stops the old replicas of slots whose new one is ready.
func (w *serviceReconciler) stopReplaced() {
	if w.canary() {
		return
	}
	for _, s := range w.slots {
		if s.held == nil && !slices.ContainsFunc(s.news, (*replica).ready) {
			continue
		}
		for _, r := range s.olds {
			w.stop(r, w.replacedWhy(r))
		}
		s.olds = nil
	}
}

func (w *serviceReconciler) replacedWhy(r *replica) string {
	switch {
	case r.Release == w.svc.Release && w.moved[r.ID] && w.target.Spec.Placement.Binpack:
		return "moved to another node"
	case r.Release == w.svc.Release && w.moved[r.ID]:
		return "moved to a node with fewer replicas"
	case r.Release == w.svc.Release && r.nodeStatus.IsDegraded():
		return "its node is degraded"
	case r.Release == w.svc.Release:
		return "its node is drained"
	case w.svc.Rollout.Phase == holdfast.RollingBack:
		return fmt.Sprintf("rolled back to release %d", w.svc.Release)
	}
	return fmt.Sprintf("updated to release %d", w.svc.Release)
}

// countBusy counts the slots that the update is working on, and those with no ready replica.
func (w *serviceReconciler) countBusy() {
	w.busy, w.down = 0, 0
	pending := slices.ContainsFunc(w.slots, func(s *slot) bool { return len(s.olds) > 0 })
	for _, s := range w.slots {
		if !s.ready() && s.held == nil {
			w.down++
		}
		switch {
		case len(s.news) > 0 && !s.news[0].ready() && s.news[0].st.ReadyAt.IsZero():
			w.busy++
		case len(s.news) > 0 && pending && s.news[0].ready() && !w.due(w.past(s.news[0].st.ReadyAt).Add(w.policy.Delay.Std())):
			w.busy++
		case s.successorDue():
			w.busy++
		}
	}
}

// successorDue reports whether the slot was emptied for an update.
func (s *slot) successorDue() bool {
	return s.empty() && s.latest != nil && s.latest.Successor != 0
}

// fill creates a replica in each empty slot.
func (w *serviceReconciler) fill() {
	for _, s := range w.slots {
		stable := w.canary() && len(s.news) > 0 && len(s.olds) == 0 // the slot needs a stable replica next to its canary
		if !s.empty() && !stable || w.policy.Order == stopFirst && len(s.stopping) > 0 || !w.due(w.svc.Backoff.Until) {
			continue
		}
		release, counts := w.releaseFor(s)
		if stable {
			release, counts = w.svc.Stable, false
		}
		if w.waits(release) {
			if release = w.fallback(release); release == 0 {
				continue
			}
		}
		if w.db != nil && !w.sameDatabase(release) || w.db == nil && w.release(&w.svc, release).Spec.Database != nil { // it would use the wrong data
			release = w.svc.Release
		}
		if !w.create(s, release, w.emptyWhy(s, release)) {
			if w.db != nil { // each member waits for its own node
				continue
			}
			return
		}
		if counts {
			w.busy++
		}
	}
}

// releaseFor returns the release for an empty slot, and whether filling it counts as a step of the
// update. During a rollout, a slot that the update has not reached may get the stable release.
// After a halt, every slot does.
func (w *serviceReconciler) releaseFor(s *slot) (release int, counts bool) {
	target := w.svc.Release
	if stable := w.fallback(target); stable != 0 && w.svc.Rollout.Phase == holdfast.Halted {
		return stable, false
	}
	reached := s.successorDue() || s.latest != nil && s.latest.Release == target
	if reached || w.fallback(target) == 0 {
		return target, false
	}
	if w.mayUpdate() && w.busy < w.limit && !w.canary() {
		return target, true
	}
	return w.svc.Stable, false
}

// fallback returns the stable release if it exists and differs from release, or else 0.
func (w *serviceReconciler) fallback(release int) int {
	if w.svc.Stable == release || w.release(&w.svc, w.svc.Stable) == nil {
		return 0
	}
	return w.svc.Stable
}

func (w *serviceReconciler) emptyWhy(s *slot, release int) string {
	switch {
	case s.latest == nil || s.latest.StopReason == scaledDown || s.latest.StopReason == stopAsked:
		if !slices.ContainsFunc(w.all, func(r *replica) bool { return r.Release == release }) {
			return fmt.Sprintf("first replica of release %d", release)
		}
		return fmt.Sprintf("slot %d is empty", s.number)
	case s.latest.Successor != 0:
		return s.latest.StopReason
	}
	return fmt.Sprintf("replaces %s: %s", s.latest.ID, s.latest.StopReason)
}

// update starts replacing the replicas of slots that are not on the target release. Slots without a
// ready replica go first, since that costs no availability.
func (w *serviceReconciler) update() {
	var todo []*slot
	for _, s := range w.slots {
		if len(s.olds) > 0 && len(s.news) == 0 && s.held == nil && (w.mayUpdate() || s.olds[0].Release == w.svc.Release) {
			todo = append(todo, s)
		}
	}
	if len(todo) == 0 {
		return
	}
	if w.waits(w.svc.Release) {
		return
	}
	todo = slices.DeleteFunc(todo, w.waitsUntilEmpty)
	slices.SortStableFunc(todo, func(a, b *slot) int { return cmp.Compare(readiness(a), readiness(b)) })
	for _, s := range todo {
		if w.canary() && w.canaryFull() {
			return
		}
		if w.busy >= w.limit || !w.due(w.svc.Backoff.Until) || !w.updateSlot(s) {
			return
		}
	}
}

func readiness(s *slot) int {
	if s.ready() {
		return 1
	}
	return 0
}

// updateSlot reports whether the update may go on to the next slot.
func (w *serviceReconciler) updateSlot(s *slot) bool {
	old := s.olds[0]
	why := w.replacedWhy(old)
	if w.policy.Order != stopFirst {
		w.busy++
		return w.create(s, w.svc.Release, why)
	}
	if s.ready() && w.down >= w.limit || !w.mayReplaceMember(old) {
		return true
	}
	if w.awaitsVMPlacement(old) {
		return false
	}
	if choice := w.place(w.target, s); choice.Node == "" {
		w.noCapacity(choice.Reason)
		return false
	}
	if s.ready() {
		w.down++
	}
	w.busy++
	w.stopFor(old, why, w.svc.Release)
	s.olds = nil
	return true
}

// progress advances the rollout's phase. A stopped service makes no progress, because nothing tests
// its release.
func (w *serviceReconciler) progress() {
	ro := &w.svc.Rollout
	if ro.To != w.svc.Release || w.svc.Paused || w.svc.Stopped || !w.rolledOut() {
		return
	}
	switch {
	case ro.Phase == holdfast.RollingBack:
		w.enter(holdfast.RolledBack)
		a := serviceAction(&w.svc, holdfast.RolloutRolledBack, ro.Reason, "service %s is back at release %d", w.svc.Name, ro.To)
		if release := *w.target; release.Outcome != holdfast.Done && w.proven() { // a manual rollback from it has failed
			release.Outcome = holdfast.Done
			a.puts = append(a.puts, &release)
		}
		w.add(a)
	case ro.Phase == holdfast.Rolling, ro.Phase == holdfast.Halted && w.fallback(ro.To) == 0:
		if ro.Phase == holdfast.Halted { // its failures have already been handled
			ro.Failed, ro.Reason = 0, ""
		}
		w.enter(holdfast.Monitoring)
		if w.monitored() {
			w.done()
			return
		}
		a := serviceAction(&w.svc, "", "all replicas are ready", "watch release %d of service %s for %v", ro.To, w.svc.Name, w.policy.Monitor)
		a.Quiet = true
		w.add(a)
	case ro.Phase == holdfast.Monitoring && w.monitored():
		w.done()
	}
}

func (w *serviceReconciler) enter(phase holdfast.Phase) {
	w.svc.Rollout.Phase, w.svc.Rollout.Changed = phase, w.now
}

// Monitor periods for a first release without a health check. There is nothing to roll back to, so
// these only catch programs that exit at startup, for example over a missing setting. The period is
// shorter if the replica has already accepted a connection.
const (
	watchRunning   = 3 * time.Second
	watchListening = time.Second
)

// monitored reports whether the newest replica has been ready for the policy's monitor period. For
// a first release, it is enough that the oldest has stayed up for firstWatch.
func (w *serviceReconciler) monitored() bool {
	if w.fleet.inUse() { // it always has a new replica
		return w.due(w.svc.Rollout.Changed.Add(w.policy.Monitor.Std()))
	}
	var oldest, newest time.Time
	for _, s := range w.slots {
		for _, r := range s.news {
			switch at := w.past(r.st.ReadyAt); {
			case !r.ready():
			case oldest.IsZero():
				oldest, newest = at, at
			case at.Before(oldest):
				oldest = at
			case at.After(newest):
				newest = at
			}
		}
	}
	if w.svc.Stable != 0 {
		return newest.IsZero() || w.due(newest.Add(w.policy.Monitor.Std()))
	}
	return oldest.IsZero() || w.due(oldest.Add(min(w.firstWatch(), w.policy.Monitor.Std())))
}

func (w *serviceReconciler) firstWatch() time.Duration {
	switch spec := &w.target.Spec; {
	case spec.Health.Readiness != nil || spec.Health.Liveness != nil || spec.Static != nil || spec.Database != nil:
		return 0
	case len(spec.Ports)+len(spec.Routes) > 0:
		return watchListening
	}
	return watchRunning
}

// proven reports whether a completed rollout counts in favor of its release. One without replicas does not overrule a rollback.
func (w *serviceReconciler) proven() bool {
	return len(w.slots) > 0 || !repeatsRejected(w.snap, w.target)
}

func (w *serviceReconciler) done() {
	ro := &w.svc.Rollout
	took := w.now.Sub(ro.Started).Round(time.Millisecond)
	w.enter(holdfast.Done)
	ro.Reason = ""
	w.svc.Stable = ro.To
	if a := &w.svc.Auto; a.Replicas == 0 && !a.Changed.IsZero() {
		a.Replicas = 1 // clients may have arrived meanwhile; the autoscaler removes it once idle
	}
	release := *w.target
	if w.proven() {
		release.Outcome = holdfast.Done
	}
	a := serviceAction(&w.svc, holdfast.RolloutDone, fmt.Sprintf("all replicas are ready after %v", took), "release %d of service %s is stable", ro.To, w.svc.Name)
	a.puts = append(a.puts, &release)
	w.add(a)
}
