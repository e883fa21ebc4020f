package plan

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/plan/place"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// ExplainPlacement reports where the replicas of a service are and why, at time now. It returns
// ErrNotFound if the service does not exist.
func ExplainPlacement(snap *store.Snapshot, app, service string, now time.Time) (api.PlacementReport, error) {
	s, rel, err := find(snap, app, service)
	if err != nil {
		return api.PlacementReport{}, err
	}
	// Run a real plan and discard its actions.
	p := newPlanner(snap, now, rand.New(rand.NewPCG(0, 0)))
	p.judgeNodes()
	p.group()
	w := p.reconcilerFor(s)
	there := slices.Clone(w.all)
	w.plan()
	out := api.PlacementReport{App: app, Service: service, Mode: rel.Spec.Mode, Note: w.note(), Slots: []api.SlotPlacement{}}
	told := make(map[string]bool)
	for _, slot := range w.slots {
		for _, at := range w.slotPlacements(slot, there) {
			out.Slots, told[at.Replica] = append(out.Slots, at), true
		}
	}
	for _, r := range there { // job runs and surplus replicas
		if !r.ended() && !told[r.ID] {
			out.Slots = append(out.Slots, slotPlacement(r))
		}
	}
	if rel.Spec.Mode == holdfast.Global {
		out.Unused = w.unused()
	}
	return out, nil
}

// note describes the state of the service as a whole.
func (w *serviceReconciler) note() string {
	switch app, ok := w.snap.Apps.Get(w.svc.App); {
	case w.svc.Removing || !ok || app.Removing:
		return "it is being removed"
	case w.target == nil:
		return fmt.Sprintf("its release %d is gone", w.svc.Release)
	case w.target.Spec.Mode == holdfast.Job:
		return cmp.Or(w.blocked.reason, "a job is placed when it is triggered")
	case w.target.Spec.Mode == holdfast.Replicated && w.svc.DesiredReplicas(&w.target.Spec) == 0:
		return "it is scaled to zero"
	case w.svc.Backoff.Until.After(w.now):
		return fmt.Sprintf("its next replica starts in %v: %s", w.svc.Backoff.Until.Sub(w.now).Round(time.Millisecond), w.svc.Backoff.Reason)
	}
	return w.svc.Backoff.Reason
}

func slotPlacement(r *replica) api.SlotPlacement {
	return api.SlotPlacement{Slot: r.Slot, Replica: r.ID, Release: r.Release, Node: cmp.Or(r.st.Pod.Node, r.Node), State: r.st.State, Placed: r.Placed, WaitReason: r.StopReason}
}

// slotPlacements describes the replicas that a slot had before planning, or why it has none.
func (w *serviceReconciler) slotPlacements(s *slot, there []*replica) []api.SlotPlacement {
	verdicts, waits := w.verdicts(s)
	var out []api.SlotPlacement
	for _, list := range [][]*replica{s.news, s.olds, s.stopping} {
		for _, r := range list {
			if slices.Contains(there, r) {
				out = append(out, slotPlacement(r))
			}
		}
	}
	if len(out) == 0 {
		out = append(out, api.SlotPlacement{Slot: s.number, WaitReason: cmp.Or(w.waitsIn(s), waits)})
	}
	for i := range out {
		out[i].Nodes = verdicts
	}
	return out
}

// waitsIn returns why an empty slot has no replica, or "" if placement has the reason.
func (w *serviceReconciler) waitsIn(s *slot) string {
	switch {
	case len(s.news) > 0:
		return "about to be created on node " + s.news[0].Node
	case len(s.olds) > 0:
		return "about to be created on node " + s.olds[0].Node
	case s.held != nil && s.held.st.State == holdfast.Stopped:
		return "it has completed"
	case s.held != nil:
		return "it is not restarted: " + exitReason(s.held.st)
	case w.svc.Backoff.Until.After(w.now):
		return w.svc.Backoff.Reason
	}
	return w.blocked.reason
}

// verdicts returns the placement verdict on each node for slot s, and a one-line summary.
func (w *serviceReconciler) verdicts(s *slot) ([]api.NodeVerdict, string) {
	want, waits := w.want(w.target, s)
	if waits != "" || w.delegates {
		return nil, waits
	}
	nodes := w.candidates(s)
	return place.Explain(nodes, want), place.Choose(nodes, want).Reason
}

// unused returns the verdicts on the nodes that have no slot of a global service.
func (w *serviceReconciler) unused() []api.NodeVerdict {
	has := make(map[string]bool)
	for _, s := range w.slots {
		has[s.pin] = true
	}
	verdicts := place.Explain(w.candidates(&slot{}), place.Want{Spec: &w.target.Spec})
	return slices.DeleteFunc(verdicts, func(v api.NodeVerdict) bool { return has[v.Node] })
}
