package plan

import (
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Promote returns the actions that extend a canary rollout to all replicas. It returns ErrConflict
// if there is no canary.
func Promote(snap *store.Snapshot, app, service string, now time.Time) ([]Action, error) {
	s, _, err := find(snap, app, service)
	if err != nil {
		return nil, err
	}
	if s.Rollout.Canary == nil {
		return nil, holdfast.Errorf(holdfast.ErrConflict, "promote %s: no canary is running", service)
	}
	on := *s
	on.Rollout.Canary, on.Rollout.Changed, on.Paused = nil, now, false
	return []Action{serviceAction(&on, holdfast.RolloutPromoted, "requested", "promote release %d of service %s from canary to all", s.Release, service)}, nil
}

// startCanary makes the new rollout of s a canary, if spec asks for one and a stable release can
// serve the other clients.
func startCanary(s *holdfast.Service, spec *holdfast.Spec) {
	if spec.Update.Canary != nil && spec.Mode == holdfast.Replicated && s.Stable != 0 && s.Stable != s.Release {
		s.Rollout.Canary = spec.Update.Canary
	}
}

// canary reports whether the rollout is in its canary stage. Canary replicas run in addition to all
// those of the stable release.
func (w *serviceReconciler) canary() bool {
	return w.svc.Rollout.Canary != nil && w.svc.Rollout.Phase == holdfast.Rolling && w.fallback(w.svc.Release) != 0
}

// canarySlots returns how many slots get a canary replica: the canary's percentage, and at least
// one.
func (w *serviceReconciler) canarySlots() int {
	return max(1, (len(w.slots)*w.svc.Rollout.Canary.Percent+99)/100)
}

// canaryFull reports whether the canary has all of its slots.
func (w *serviceReconciler) canaryFull() bool {
	n := 0
	for _, s := range w.slots {
		if len(s.news) > 0 || s.held != nil {
			n++
		}
	}
	return n >= w.canarySlots()
}
