package plan

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/plan/place"
	"github.com/holdfast/holdfast/internal/store"
)

// work is the planning of one service.
type work struct {
	*planner
	svc    holdfast.Service  // as this plan has it
	target *holdfast.Release // svc.Release
	all    []*replica        // of the service, oldest first
	slots  []*slot
	policy holdfast.Update // of the rollout that runs

	own, failures map[string]int        // replicas, and recent failures, by node; made when first needed
	searches      map[int]*place.Search // for a node for a replica, by release
	made          map[string]bool       // IDs of new replicas

	moved       map[string]bool // replicas that another one is about to take over from
	blocked     obstacle        // why a replica cannot be created now
	late        string          // why a replica that is left to start ought to be ready by now
	limit, busy int             // slots that may be, and are, worked on by the update
	down        int             // slots with no ready replica
}

// service plans one service.
func (p *planner) service(s *holdfast.Service) {
	w := p.work(s)
	w.plan()
	w.settleHomes()
	if w.blocked.why != "" {
		p.waits[s.App] = true
	}
}

func (p *planner) work(s *holdfast.Service) *work {
	return &work{
		planner: p, svc: *s, all: p.replicas[store.ServiceKey(s.App, s.Name)], searches: make(map[int]*place.Search),
		made: make(map[string]bool),
	}
}

// plan does the planning.
func (w *work) plan() {
	slices.SortStableFunc(w.all, byAge)
	app, ok := w.snap.Apps.Get(w.svc.App)
	if w.svc.Removing || !ok || app.Removing {
		w.remove()
		return
	}
	if !w.aim() {
		return
	}
	if w.target.Spec.Mode == holdfast.Job {
		w.job()
		return
	}
	if w.svc.Stopped && w.needed() {
		return
	}
	w.account()
	w.judge()
	w.fillSlots()
	w.surplus()
	w.giveUp()
	w.roll()
	w.progress()
	w.recover()
	w.spread()
}

// byAge sorts the oldest first; of two made at the same time, the one that was stopped first.
func byAge(a, b *replica) int {
	if c := a.Created.Compare(b.Created); c != 0 {
		return c
	}
	switch {
	case a.StopSince.IsZero() && !b.StopSince.IsZero():
		return 1
	case b.StopSince.IsZero() && !a.StopSince.IsZero():
		return -1
	}
	return a.StopSince.Compare(b.StopSince)
}

// aim looks up the wanted release and the policy by which it is reached.
func (w *work) aim() bool {
	w.target = w.release(&w.svc, w.svc.Release)
	if w.target == nil {
		return false
	}
	w.policy = w.target.Spec.Update
	if w.svc.Rollout.Phase == holdfast.RollingBack {
		w.policy = w.target.Spec.Rollback
		if failed := w.release(&w.svc, w.svc.Rollout.From); failed != nil {
			w.policy = failed.Spec.Rollback
		}
	}
	if exclusive(&w.target.Spec) {
		w.policy.Order = stopFirst
	}
	return true
}

const stopFirst = "stop-first"

// exclusive reports whether two replicas in one slot would fight over something that only one can have.
func exclusive(spec *holdfast.Spec) bool {
	return slices.ContainsFunc(spec.Ports, func(p holdfast.Port) bool { return p.Mode == "host" }) ||
		slices.ContainsFunc(spec.Networks, func(at holdfast.Attachment) bool { return at.IPv4.IsValid() }) ||
		spec.NetworkMode == "host" || spec.Inherits()
}

// slot is a place of the service: at most one replica of the target is meant to run in it.
type slot struct {
	number   int
	pin      string     // node of a global service's slot
	news     []*replica // meant to run, of the target and on a node that may keep them
	olds     []*replica // meant to run, others
	stopping []*replica // not meant to run, not ended
	held     *replica   // ended for good, of the target, not to be replaced
	latest   *replica   // of all records
}

func (s *slot) ready() bool {
	return slices.ContainsFunc(s.news, (*replica).ready) || slices.ContainsFunc(s.olds, (*replica).ready)
}

func (s *slot) empty() bool { return len(s.news) == 0 && len(s.olds) == 0 && s.held == nil }

// satisfied reports whether the slot has what the target wants, and nothing else that is meant to run.
func (s *slot) satisfied() bool {
	completed := s.held != nil && s.held.st.State == holdfast.Stopped
	return len(s.olds) == 0 && (completed || slices.ContainsFunc(s.news, (*replica).ready))
}

// fillSlots groups the replicas by slot and adds the slots that are wanted.
func (w *work) fillSlots() {
	for _, r := range w.all {
		if r.alive() && r.Replaces != "" {
			if w.moved == nil {
				w.moved = make(map[string]bool)
			}
			w.moved[r.Replaces] = true
		}
	}
	byNumber := make(map[int]*slot, len(w.all))
	for _, r := range w.all {
		s := byNumber[r.Slot]
		if s == nil {
			s = &slot{number: r.Slot}
			byNumber[r.Slot] = s
		}
		w.put(s, r)
	}
	for _, s := range byNumber {
		w.slots = append(w.slots, s)
	}
	slices.SortFunc(w.slots, func(a, b *slot) int { return cmp.Compare(a.number, b.number) })
	if w.target.Spec.Mode == holdfast.Global && !w.svc.Stopped {
		w.wantGlobal()
	} else {
		w.wantReplicated(w.svc.Wanted(&w.target.Spec))
	}
}

func (w *work) put(s *slot, r *replica) {
	s.latest = r
	switch {
	case r.alive() && r.Release == w.svc.Release && !w.evicted(r, s) && !w.moved[r.ID]:
		s.news = append(s.news, r)
	case r.alive():
		s.olds = append(s.olds, r)
	case !r.ended():
		s.stopping = append(s.stopping, r)
	case r.Desired == holdfast.Run && r.Release == w.svc.Release:
		s.held = r
	case r.Desired == holdfast.Run:
		w.retire(r, "replaced by release "+fmt.Sprint(w.svc.Release), true)
	}
}

// wantReplicated keeps n slots: those in use, the worst dropped when there are too many, the lowest added when there are
// too few.
func (w *work) wantReplicated(n int) {
	known := make(map[int]*slot, len(w.slots))
	for _, s := range w.slots {
		known[s.number] = s
	}
	kept := w.drop(slices.DeleteFunc(slices.Clone(w.slots), (*slot).empty), n)
	wanted := make(map[int]bool, n)
	for _, s := range kept {
		wanted[s.number] = true
	}
	for number := 1; len(kept) < n; number++ {
		if wanted[number] {
			continue
		}
		s := known[number]
		if s == nil {
			s = &slot{number: number}
		}
		kept = append(kept, s)
	}
	slices.SortFunc(kept, func(a, b *slot) int { return cmp.Compare(a.number, b.number) })
	w.slots = kept
}

// Why a slot is emptied.
const (
	scaledDown = "scaled down"
	stopAsked  = "stop asked for"
)

// drop stops all replicas of some of the slots in use, so that n are left, which it returns. Those that are not ready go
// first, then those whose spread domain or node has most of them, then those that the autoscaler found to cost least, then the
// highest. Of a stateful service with data, whose slots have an identity, it is always the highest.
func (w *work) drop(used []*slot, n int) []*slot {
	identity := w.target.Spec.Kind == holdfast.Stateful && w.target.Spec.Persists()
	slices.SortStableFunc(used, func(a, b *slot) int {
		if identity {
			return cmp.Compare(a.number, b.number)
		}
		if a.ready() != b.ready() {
			if a.ready() {
				return -1
			}
			return 1
		}
		return cmp.Or(cmp.Compare(w.spare(b), w.spare(a)), cmp.Compare(a.number, b.number))
	})
	if len(used) > n && !identity {
		w.evenly(used, n)
	}
	why := scaledDown
	if w.svc.Stopped {
		why = stopAsked
	}
	for i := len(used) - 1; i >= n; i-- {
		w.stopSlot(used[i], why)
	}
	return used[:min(n, len(used))]
}

// evenly puts n slots first that are spread over domains and nodes as well as they can be; of equal ones those that are in front. Slots
// that are ready stay before the others.
func (w *work) evenly(used []*slot, n int) {
	type place struct {
		*slot
		unready      int
		domain, node *int // how many of the slots put first are there
	}
	counts := make(map[string]*int)
	count := func(of string) *int {
		if counts[of] == nil {
			counts[of] = new(int)
		}
		return counts[of]
	}
	places := make([]place, len(used))
	for i, s := range used {
		places[i] = place{slot: s, domain: count("domain " + w.domain(s.latest.Node)), node: count("node " + s.latest.Node)}
		if !s.ready() {
			places[i].unready = 1
		}
	}
	for i := range n {
		best := i
		for j := i + 1; j < len(places); j++ {
			if p, b := &places[j], &places[best]; cmp.Or(p.unready-b.unready, *p.domain-*b.domain, *p.node-*b.node) < 0 {
				best = j
			}
		}
		first := places[best]
		copy(places[i+1:best+1], places[i:best])
		places[i] = first
		*first.domain++
		*first.node++
	}
	for i := range places {
		used[i] = places[i].slot
	}
}

// spare returns the slot's place among those that cost least to lose; one that is not among them comes last.
func (w *work) spare(s *slot) int {
	list := w.svc.Auto.Spare
	for i, id := range list {
		if slices.ContainsFunc(slices.Concat(s.news, s.olds), func(r *replica) bool { return r.ID == id }) {
			return i
		}
	}
	return len(list)
}

func (w *work) stopSlot(s *slot, why string) {
	for _, r := range slices.Concat(s.news, s.olds) {
		w.stop(r, why)
	}
	if s.held != nil {
		w.retire(s.held, why, true)
	}
}

// eligible reports whether the service, which is global, runs on n.
func (w *work) eligible(n *holdfast.Node) bool {
	c := w.candidate(n)
	return c.Eligible(&w.target.Spec)
}

// wantGlobal keeps one slot per node that the service may run on.
func (w *work) wantGlobal() {
	byNode := make(map[string]*slot)
	for _, s := range w.slots {
		if s.empty() || s.latest.unreachable() {
			continue
		}
		node := s.latest.Node
		n, there := w.snap.Nodes.Get(node)
		if !there || !w.eligible(n) || byNode[node] != nil {
			w.stopSlot(s, "its node is not for this service")
			continue
		}
		s.pin, byNode[node] = node, s
	}
	taken := make(map[int]bool)
	for _, s := range byNode {
		taken[s.number] = true
	}
	old := make(map[int]*slot, len(w.slots))
	for _, s := range w.slots {
		old[s.number] = s
	}
	emptied := make(map[string]*slot)
	for _, s := range slices.Backward(w.slots) {
		if s.empty() {
			emptied[s.latest.Node] = s
		}
	}
	w.slots = nil
	free := 1
	for id, n := range w.snap.Nodes.All("") {
		if !w.eligible(n) {
			continue
		}
		s := byNode[id]
		if s == nil && emptied[id] != nil && !taken[emptied[id].number] {
			s = emptied[id]
			s.pin = id
		}
		if s == nil {
			for taken[free] || old[free] != nil {
				free++
			}
			s = &slot{number: free, pin: id}
		}
		taken[s.number] = true
		w.slots = append(w.slots, s)
	}
	slices.SortFunc(w.slots, func(a, b *slot) int { return cmp.Compare(a.number, b.number) })
}

// surplus stops what a slot has too much of: all but one replica of the target, and, of the others, all but the best.
func (w *work) surplus() {
	for _, s := range w.slots {
		s.news = w.keepBest(s.news)
		s.olds = w.keepBest(s.olds)
		if s.held != nil && len(s.news) > 0 {
			w.retire(s.held, "its slot has another replica", true)
			s.held = nil
		}
	}
}

func (w *work) keepBest(replicas []*replica) []*replica {
	if len(replicas) < 2 {
		return replicas
	}
	best := slices.MaxFunc(replicas, func(a, b *replica) int { return cmp.Compare(w.worth(a), w.worth(b)) })
	for _, r := range replicas {
		if r != best {
			w.stop(r, "its slot has another replica")
		}
	}
	return []*replica{best}
}

func (w *work) worth(r *replica) int {
	worth := 0
	if r.ready() {
		worth += 2
	}
	if r.Release == w.svc.Stable {
		worth++
	}
	return worth
}

// stop makes r stop in the orderly way. Its node records the event when it begins.
func (w *work) stop(r *replica, why string) { w.stopFor(r, why, 0) }

func (w *work) stopFor(r *replica, why string, successor int) {
	w.end(r, why, successor)
	w.add(w.replicaAction(r, "", why, "stop replica %s of release %d", r.ID, r.Release))
}

// end gives r a record that says that it is not to run.
func (w *work) end(r *replica, why string, successor int) {
	ended := *r.Replica
	ended.Desired, ended.StopWhy, ended.StopSince, ended.Successor = holdfast.Stop, why, w.now, successor
	ended.Grace = w.graceOf(r)
	r.Replica = &ended
}

// graceOf is how long r has for its end when that comes of what was last asked for: what ends later, or for another reason, has the
// time that its release gives it.
func (w *work) graceOf(r *replica) *holdfast.Duration {
	if w.svc.Stopped || w.svc.Removing || w.svc.Rollout.Phase == holdfast.Rolling && r.Release != w.svc.Release {
		return w.svc.Grace
	}
	return nil
}

// retire notes that r, which has ended, needs no more attention.
func (w *work) retire(r *replica, why string, quiet bool) {
	w.end(r, why, 0)
	a := w.replicaAction(r, "", why, "forget that replica %s is to run", r.ID)
	a.Quiet = quiet
	w.add(a)
}

func (w *work) replicaAction(r *replica, event holdfast.EventType, why, format string, args ...any) Action {
	return Action{
		App: r.App, Service: r.Service, Replica: r.ID, Release: r.Release, Reason: why,
		Text: fmt.Sprintf(format, args...), puts: []any{r.Replica}, event: event,
	}
}

// latestReady returns when the newest of the slots' target replicas first became ready.
func (w *work) latestReady() time.Time {
	var at time.Time
	for _, s := range w.slots {
		for _, r := range s.news {
			if r.ready() && r.st.ReadyAt.After(at) {
				at = r.st.ReadyAt
			}
		}
	}
	return at
}
