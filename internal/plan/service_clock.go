package plan

import (
	"time"

	"github.com/holdfast/holdfast/internal/plan/liveness"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// If the cluster's time is set back, stored times lie in the future. They must not hold anything up
// until the clock has caught up with them.

// clockTolerance is how far the clocks of healthy nodes may differ.
const clockTolerance = 2 * time.Minute

// future reports whether a clock that was ahead has recorded t.
func (p *planner) future(t time.Time) bool { return t.After(p.now.Add(clockTolerance)) }

// cooling reports whether a node is in the cooldown after a flap.
func (p *planner) cooling(st *holdfast.NodeStatus) bool {
	return st.CooldownUntil.After(p.now) && !p.future(st.CooldownUntil.Add(-liveness.Cooldown(st.Flaps)))
}

// rewind restarts the service's waits that began in the future.
func (w *serviceReconciler) rewind() {
	changed := false
	for _, t := range []*time.Time{&w.svc.Rollout.Started, &w.svc.Rollout.Changed, &w.svc.Backoff.Since, &w.svc.Run.LastFire} {
		if w.future(*t) {
			*t, changed = w.now, true
		}
	}
	if b, longest := &w.svc.Backoff, w.maxDelay(); w.future(b.Until.Add(-longest)) {
		b.Until, changed = w.now.Add(min(w.delay(b.Failures), longest)), true
	}
	if changed {
		a := serviceAction(&w.svc, "", "the clock was set back", "restart the waits of service %s", w.svc.Name)
		a.Quiet = true
		w.add(a)
	}
}

// past returns a time from a replica's status. The planner cannot correct those, so one in the
// future counts as the last change of the rollout.
func (w *serviceReconciler) past(t time.Time) time.Time {
	if w.future(t) {
		return w.svc.Rollout.Changed
	}
	return t
}
