package plan

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/plan/place"
	"github.com/holdfast/holdfast/internal/store"
)

// Whereabouts says where the replicas of a service are, and why there.
type Whereabouts struct {
	App     string        `json:"app"`
	Service string        `json:"service"`
	Mode    holdfast.Mode `json:"mode"`
	Note    string        `json:"note,omitempty"` // what holds for the service as a whole: why it has, or gets, no replicas
	Slots   []Whereabout  `json:"slots"`
	// Unused are the nodes that have no replica of a global service, and why.
	Unused []place.Verdict `json:"unused,omitempty"`
}

// Whereabout is one slot of a service.
type Whereabout struct {
	Slot    int            `json:"slot"`
	Replica string         `json:"replica,omitempty"` // empty: there is none
	Release int            `json:"release,omitempty"` // of Replica
	Node    string         `json:"node,omitempty"`    // ID
	State   holdfast.State `json:"state,omitempty"`
	// Placed is why it was put on Node, as it was decided then.
	Placed string `json:"placed,omitempty"`
	// Waits is why there is no replica, or why it is to go.
	Waits string `json:"waits,omitempty"`
	// Nodes is what the choice would make of each node if the slot were placed now: best first.
	Nodes []place.Verdict `json:"nodes,omitempty"`
}

// Why returns where the replicas of a service are and why, at the time now. ErrNotFound when there is no such service.
func Why(snap *store.Snapshot, app, service string, now time.Time) (*Whereabouts, error) {
	s, rel, err := find(snap, app, service)
	if err != nil {
		return nil, err
	}
	// The planning is a real one; what it decided is thrown away.
	p := newPlanner(snap, now, rand.New(rand.NewPCG(0, 0)))
	p.judgeNodes()
	p.group()
	w := p.work(s)
	there := slices.Clone(w.all)
	w.plan()
	out := &Whereabouts{App: app, Service: service, Mode: rel.Spec.Mode, Note: w.note(), Slots: []Whereabout{}}
	told := make(map[string]bool)
	for _, slot := range w.slots {
		for _, at := range w.whereabouts(slot, there) {
			out.Slots, told[at.Replica] = append(out.Slots, at), true
		}
	}
	for _, r := range there { // runs of a job, and what is too much
		if !r.ended() && !told[r.ID] {
			out.Slots = append(out.Slots, whereabout(r))
		}
	}
	if rel.Spec.Mode == holdfast.Global {
		out.Unused = w.unused()
	}
	return out, nil
}

// note says what is so of the service as a whole.
func (w *work) note() string {
	switch app, ok := w.snap.Apps.Get(w.svc.App); {
	case w.svc.Removing || !ok || app.Removing:
		return "it is being removed"
	case w.target == nil:
		return fmt.Sprintf("its release %d is gone", w.svc.Release)
	case w.target.Spec.Mode == holdfast.Job:
		return cmp.Or(w.blocked.why, "a job is placed when it is triggered")
	case w.target.Spec.Mode == holdfast.Replicated && w.svc.Wanted(&w.target.Spec) == 0:
		return "no replica is wanted"
	case w.svc.Backoff.Until.After(w.now):
		return fmt.Sprintf("its next replica starts in %v: %s", w.svc.Backoff.Until.Sub(w.now).Round(time.Millisecond), w.svc.Backoff.Reason)
	}
	return w.svc.Backoff.Reason
}

func whereabout(r *replica) Whereabout {
	return Whereabout{Slot: r.Slot, Replica: r.ID, Release: r.Release, Node: r.Node, State: r.st.State, Placed: r.Placed, Waits: r.StopWhy}
}

// whereabouts tells of the replicas of a slot that were there before the planning, or why there is none.
func (w *work) whereabouts(s *slot, there []*replica) []Whereabout {
	verdicts, waits := w.verdicts(s)
	var out []Whereabout
	for _, list := range [][]*replica{s.news, s.olds, s.stopping} {
		for _, r := range list {
			if slices.Contains(there, r) {
				out = append(out, whereabout(r))
			}
		}
	}
	if len(out) == 0 {
		out = append(out, Whereabout{Slot: s.number, Waits: cmp.Or(w.waitsIn(s), waits)})
	}
	for i := range out {
		out[i].Nodes = verdicts
	}
	return out
}

// waitsIn says why an empty slot has no replica, or "" when it is the placement that says it.
func (w *work) waitsIn(s *slot) string {
	switch {
	case len(s.news) > 0:
		return "about to be created on node " + s.news[0].Node
	case len(s.olds) > 0:
		return "about to be created on node " + s.olds[0].Node
	case s.held != nil && s.held.st.State == holdfast.Stopped:
		return "it has completed"
	case s.held != nil:
		return "it is not started again: " + ending(s.held.st)
	case w.svc.Backoff.Until.After(w.now):
		return w.svc.Backoff.Reason
	}
	return w.blocked.why
}

// verdicts says what the choice makes of the nodes for slot s, and what comes of it in a line.
func (w *work) verdicts(s *slot) ([]place.Verdict, string) {
	want, waits := w.want(w.target, s)
	if waits != "" {
		return nil, waits
	}
	nodes := w.candidates(s)
	return place.Explain(nodes, want), place.Choose(nodes, want).Reason
}

// unused are the nodes that have no slot of a global service.
func (w *work) unused() []place.Verdict {
	has := make(map[string]bool)
	for _, s := range w.slots {
		has[s.pin] = true
	}
	verdicts := place.Explain(w.candidates(&slot{}), place.Want{Spec: &w.target.Spec})
	return slices.DeleteFunc(verdicts, func(v place.Verdict) bool { return has[v.Node] })
}
