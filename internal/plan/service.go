package plan

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/plan/place"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// serviceReconciler plans one service.
type serviceReconciler struct {
	*planner
	svc    holdfast.Service  // including this plan's changes
	target *holdfast.Release // svc.Release
	all    []*replica        // of the service, oldest first
	slots  []*slot
	policy holdfast.Update // of the current rollout
	db     *databaseState  // nil unless the service is a replicated database
	fleet  *fleetState     // nil unless the service is a fleet

	own, failures map[string]int        // replicas and recent failures by node; built lazily
	searches      map[int]*place.Search // placement searches by release
	made          map[string]bool       // IDs of new replicas

	moved       map[string]bool // replicas that are being replaced by one on another node
	blocked     obstacle        // why a replica cannot be created now
	late        string          // why a replica that is allowed to keep starting is overdue
	limit, busy int             // slots that the update may work on, and is working on
	down        int             // slots with no ready replica
}

// service plans one service.
func (p *planner) service(s *holdfast.Service) {
	w := p.reconcilerFor(s)
	w.plan()
	w.bindVolumes()
	if w.blocked.reason != "" {
		p.waits[s.App] = true
	}
}

func (p *planner) reconcilerFor(s *holdfast.Service) *serviceReconciler {
	return &serviceReconciler{
		planner: p, svc: *s, all: p.replicas[store.ServiceKey(s.App, s.Name)], searches: make(map[int]*place.Search),
		made: make(map[string]bool),
	}
}

// plan runs the reconciliation steps in order.
func (w *serviceReconciler) plan() {
	slices.SortStableFunc(w.all, byAge)
	app, ok := w.snap.Apps.Get(w.svc.App)
	if w.svc.Removing || !ok || app.Removing {
		w.remove()
		return
	}
	if !w.loadTarget() {
		return
	}
	w.rewind()
	if w.target.Spec.Mode == holdfast.Job {
		w.job()
		return
	}
	if w.svc.Stopped && w.awaitsDependents() {
		return
	}
	w.loadFleet()
	w.endMatches()
	w.handleFailures()
	w.checkFailureRatio()
	if !w.database() {
		w.updateBackoff()
		return
	}
	w.reconcileFleet()
	w.fillSlots()
	w.surplus()
	w.cancelWaits()
	w.giveUp()
	w.roll()
	w.progress()
	w.updateBackoff()
	w.spread()
}

// byAge sorts oldest first. Ties go to the replica that was stopped first.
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

// loadTarget looks up the desired release and its update policy. It reports false if the release is
// missing.
func (w *serviceReconciler) loadTarget() bool {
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
	if w.target.Spec.Database != nil {
		w.policy.Order, w.policy.Parallelism = stopFirst, 1
	}
	if exclusive(&w.target.Spec) {
		w.policy.Order = stopFirst
	}
	return true
}

const stopFirst = "stop-first"

// exclusive reports whether two replicas in one slot would conflict over a resource.
func exclusive(spec *holdfast.Spec) bool {
	return slices.ContainsFunc(spec.Ports, func(p holdfast.Port) bool { return p.Mode == "host" }) ||
		slices.ContainsFunc(spec.Networks, func(at holdfast.Attachment) bool { return at.IPv4.IsValid() }) ||
		spec.NetworkMode == "host" || spec.Inherits()
}

// slot is a numbered position in a service. It should have at most one running replica of the
// target.
type slot struct {
	number   int
	pin      string     // node of a global service's slot
	news     []*replica // desired Run, of the target, and allowed to stay on their node
	olds     []*replica // other replicas with desired state Run
	stopping []*replica // desired Stop, not yet ended
	held     *replica   // of the target, ended, and not to be replaced
	latest   *replica   // newest replica in any state
}

func (s *slot) ready() bool {
	return slices.ContainsFunc(s.news, (*replica).ready) || slices.ContainsFunc(s.olds, (*replica).ready)
}

func (s *slot) empty() bool { return len(s.news) == 0 && len(s.olds) == 0 && s.held == nil }

// satisfied reports whether the slot has a ready or completed replica of the target, and no old
// ones.
func (s *slot) satisfied() bool {
	completed := s.held != nil && s.held.st.State == holdfast.Stopped
	return len(s.olds) == 0 && (completed || slices.ContainsFunc(s.news, (*replica).ready))
}

// fillSlots groups the replicas by slot and adds missing slots.
func (w *serviceReconciler) fillSlots() {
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
		if w.isFormerMember(r) || w.fleet.busy(r.Slot) {
			continue
		}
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
	switch {
	case w.target.Spec.Mode == holdfast.Global && !w.svc.Stopped:
		w.wantGlobal()
	case w.db != nil && w.db.wanted > 0:
		w.wantMembers()
	default:
		w.wantReplicated(w.desiredSlots())
	}
}

func (w *serviceReconciler) put(s *slot, r *replica) {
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

// wantReplicated keeps exactly n slots. It drops surplus slots, or adds the lowest free numbers.
func (w *serviceReconciler) wantReplicated(n int) {
	known := make(map[int]*slot, len(w.slots))
	for _, s := range w.slots {
		known[s.number] = s
	}
	used := slices.DeleteFunc(slices.Clone(w.slots), (*slot).empty)
	last := cmp.Or(w.target.Spec.PortSlots(), math.MaxInt)
	if volumes := volumeSlots(w.snap, w.svc.App, &w.target.Spec); volumes < math.MaxInt && n > 0 {
		n = min(n, volumes)
		used = slices.DeleteFunc(used, func(s *slot) bool { // slots are not interchangeable, so the last ones go
			if s.number > n {
				w.stopSlot(s, scaledDown)
			}
			return s.number > n
		})
	}
	kept := w.drop(w.dropPortless(used, last), n)
	wanted := make(map[int]bool, n)
	for _, s := range kept {
		wanted[s.number] = true
	}
	var delayed []*slot // a fleet's slots that are free only once their replica has stopped
	for number := 1; len(kept) < n && number <= last; number++ {
		switch s := cmp.Or(known[number], &slot{number: number}); {
		case wanted[number] || w.fleet.busy(number) || w.portAllocated(number):
		case w.fleet != nil && w.policy.Order == stopFirst && len(s.stopping) > 0 && !s.successorDue():
			delayed = append(delayed, s)
		default:
			kept = append(kept, s)
		}
	}
	kept = append(kept, delayed[:min(len(delayed), max(0, n-len(kept)))]...)
	slices.SortFunc(kept, func(a, b *slot) int { return cmp.Compare(a.number, b.number) })
	w.slots = kept
}

// dropPortless stops the slots for which the port range, which ends at slot last, has no free port. It returns the others.
func (w *serviceReconciler) dropPortless(used []*slot, last int) []*slot {
	return slices.DeleteFunc(used, func(s *slot) bool {
		portless := s.number > last || w.portAllocated(s.number)
		if portless {
			w.stopSlot(s, "the port range has no port for its slot")
		}
		return portless
	})
}

// Reasons for emptying a slot.
const (
	scaledDown = "scaled down"
	stopAsked  = "stop requested"
)

// drop stops the replicas of all but n of the used slots, and returns those n. It drops unready
// slots first, then those with the fewest clients, then those in the most crowded spread domain or
// node, then those on the emptiest node if the service is bin-packed,
// then those that the autoscaler found cheapest to stop, then the highest numbers. A stateful
// service with persistent data always drops the highest numbers, because its slots have identities.
func (w *serviceReconciler) drop(used []*slot, n int) []*slot {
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
		return cmp.Or(w.fullerFirst(a, b), cmp.Compare(w.spare(b), w.spare(a)), cmp.Compare(a.number, b.number))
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

// evenly moves to the front the n slots that are best spread over domains and nodes. Ready slots
// and those with more clients take precedence, and ties keep their order.
func (w *serviceReconciler) evenly(used []*slot, n int) {
	type place struct {
		*slot
		unready      int
		clients      int
		domain, node *int // number of slots already chosen there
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
		places[i] = place{slot: s, clients: w.clientsOf(s), domain: count("domain " + w.domain(s.latest.Node)), node: count("node " + s.latest.Node)}
		if !s.ready() {
			places[i].unready = 1
		}
	}
	for i := range n {
		best := i
		for j := i + 1; j < len(places); j++ {
			if p, b := &places[j], &places[best]; cmp.Or(p.unready-b.unready, b.clients-p.clients, *p.domain-*b.domain, *p.node-*b.node) < 0 {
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

// spare returns the slot's rank in the autoscaler's Spare list. Slots that are not listed rank
// last.
func (w *serviceReconciler) spare(s *slot) int {
	list := w.svc.Auto.Spare
	for i, id := range list {
		if slices.ContainsFunc(slices.Concat(s.news, s.olds), func(r *replica) bool { return r.ID == id }) {
			return i
		}
	}
	return len(list)
}

func (w *serviceReconciler) stopSlot(s *slot, why string) {
	for _, r := range slices.Concat(s.news, s.olds) {
		w.stop(r, why)
	}
	if s.held != nil {
		w.retire(s.held, why, true)
	}
}

// eligible reports whether a global service with spec should run on n.
func (w *serviceReconciler) eligible(n *holdfast.Node, spec *holdfast.Spec) bool {
	c := w.candidate(n)
	return c.Eligible(spec)
}

// wantGlobal keeps one slot per node that the service may run on.
func (w *serviceReconciler) wantGlobal() {
	byNode := make(map[string]*slot)
	for _, s := range w.slots {
		if s.empty() || s.latest.unreachable() {
			continue
		}
		node := s.latest.Node
		n, there := w.snap.Nodes.Get(node)
		if !there || !w.eligible(n, asContainer(&w.target.Spec)) || byNode[node] != nil {
			w.stopSlot(s, "its node is no longer eligible for this service")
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
		if byNode[id] == nil && !w.eligible(n, &w.target.Spec) {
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

// surplus stops a slot's extra replicas, keeping only the best new one and the best old one.
func (w *serviceReconciler) surplus() {
	for _, s := range w.slots {
		s.news = w.keepBest(s.news)
		s.olds = w.keepBest(s.olds)
		if s.held != nil && len(s.news) > 0 {
			w.retire(s.held, "its slot has another replica", true)
			s.held = nil
		}
	}
}

func (w *serviceReconciler) keepBest(replicas []*replica) []*replica {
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

func (w *serviceReconciler) worth(r *replica) int {
	worth := 0
	if r.ready() {
		worth += 2
	}
	if r.Release == w.svc.Stable {
		worth++
	}
	return worth
}

// stop stops r gracefully. Its node records the event when the stop begins.
func (w *serviceReconciler) stop(r *replica, why string) { w.stopFor(r, why, 0) }

func (w *serviceReconciler) stopFor(r *replica, why string, successor int) {
	w.end(r, why, successor)
	w.add(w.replicaAction(r, "", why, "stop replica %s of release %d", r.ID, r.Release))
}

// end sets the desired state of r to Stop.
func (w *serviceReconciler) end(r *replica, why string, successor int) {
	ended := *r.Replica
	ended.Desired, ended.StopReason, ended.StopSince, ended.Successor = holdfast.Stop, why, w.now, successor
	ended.Grace, ended.DrainUntil = w.graceOf(r), w.drainDeadline(r)
	r.Replica = &ended
}

// graceOf returns the grace period override if r stops because of the latest user request.
// Otherwise it returns nil, and the release's grace period applies.
func (w *serviceReconciler) graceOf(r *replica) *holdfast.Duration {
	if w.svc.Stopped || w.svc.Removing || w.svc.Rollout.Phase == holdfast.Rolling && r.Release != w.svc.Release {
		return w.svc.Grace
	}
	return nil
}

// retire sets the desired state of r, which has already ended, to Stop.
func (w *serviceReconciler) retire(r *replica, why string, quiet bool) {
	w.end(r, why, 0)
	a := w.replicaAction(r, "", why, "mark replica %s as stopped", r.ID)
	a.Quiet = quiet
	w.add(a)
}

func (w *serviceReconciler) replicaAction(r *replica, event holdfast.EventType, why, format string, args ...any) Action {
	return Action{
		App: r.App, Service: r.Service, Replica: r.ID, Release: r.Release, Reason: why,
		Text: fmt.Sprintf(format, args...), puts: []any{r.Replica}, event: event,
	}
}

// latestReady returns when the newest of the slots' target replicas first became ready.
func (w *serviceReconciler) latestReady() time.Time {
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
