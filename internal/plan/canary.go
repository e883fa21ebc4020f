package plan

import (
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/store"
)

// Promote returns what lets the rollout of a canary go on to all replicas. ErrConflict when none waits for that.
func Promote(snap *store.Snapshot, app, service string, now time.Time) ([]Action, error) {
	s, _, err := find(snap, app, service)
	if err != nil {
		return nil, err
	}
	if s.Rollout.Canary == nil {
		return nil, holdfast.Errorf(holdfast.ErrConflict, "promote %s: no canary of it runs", service)
	}
	on := *s
	on.Rollout.Canary, on.Rollout.Changed, on.Paused = nil, now, false
	return []Action{about(&on, holdfast.RolloutPromoted, "asked for", "promote release %d of service %s from canary to all", s.Release, service)}, nil
}

// tryFirst makes the rollout that s has begun one of a canary, when spec says so and there is a release that serves the
// other clients meanwhile.
func tryFirst(s *holdfast.Service, spec *holdfast.Spec) {
	if spec.Update.Canary != nil && spec.Mode == holdfast.Replicated && s.Stable != 0 && s.Stable != s.Release {
		s.Rollout.Canary = spec.Update.Canary
	}
}

// canary reports whether the rollout waits with a part of the clients. Its replicas run beside the stable release's, which
// keeps all of its own.
func (w *work) canary() bool {
	return w.svc.Rollout.Canary != nil && w.svc.Rollout.Phase == holdfast.Rolling && w.fallback(w.svc.Release) != 0
}

// canarySlots is how many slots get a replica of the canary: its share of them, and one at least.
func (w *work) canarySlots() int {
	return max(1, (len(w.slots)*w.svc.Rollout.Canary.Percent+99)/100)
}

// canaryFull reports whether the canary has all of its slots.
func (w *work) canaryFull() bool {
	n := 0
	for _, s := range w.slots {
		if len(s.news) > 0 || s.held != nil {
			n++
		}
	}
	return n >= w.canarySlots()
}
