package plan

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	// maxPending is how many requests may wait for the servers of one app.
	maxPending = 5000
	// defaultShareTimeout is how long the players of a share are expected in a fleet without a join timeout.
	defaultShareTimeout = holdfast.Duration(time.Minute)
)

// Allocate returns the actions that queue a request for a game server under id, or none if it is already pending or active. The
// leader's next plan serves it. It returns ErrInvalid if no fleet of the app can ever serve it, ErrConflict if id was released
// or belongs to another request, and ErrUnavailable if too many requests are waiting.
func Allocate(snap *store.Snapshot, app, id string, req holdfast.AllocationRequest, now time.Time) ([]Action, error) {
	if a, ok := snap.Allocations.Get(store.AllocationKey(app, id)); ok && a.State != holdfast.AllocationRefused {
		switch {
		case !sameRequest(&a.Request, &req):
			return nil, holdfast.Errorf(holdfast.ErrConflict, "allocation %s exists with other parameters: use a new ID", id)
		case a.State == holdfast.AllocationReleased:
			return nil, AllocationError(a)
		}
		return nil, nil
	}
	pending, total := map[string]int{}, 0
	for _, a := range snap.Allocations.All(app + "/") {
		if a.State == holdfast.AllocationPending {
			pending[a.Service]++
			total++
		}
	}
	if total >= maxPending {
		return nil, holdfast.Errorf(holdfast.ErrUnavailable, "%d requests are already waiting for servers of app %s: try again later", total, app)
	}
	fleets, err := fleetsFor(snap, app, &req)
	if err != nil {
		return nil, err
	}
	svc := bestFleet(snap, fleets, &req, pending, now)
	a := allocationAction(&holdfast.Allocation{App: app, ID: id, Service: svc.Name, Request: req, Requested: now, State: holdfast.AllocationPending},
		"", "requested", "queue allocation %s for fleet %s", id, svc.Name)
	a.depends = []any{svc}
	return []Action{a}, nil
}

// AllocationError returns the ErrConflict that explains a refused or released allocation.
func AllocationError(a *holdfast.Allocation) error {
	if a.State == holdfast.AllocationRefused {
		return holdfast.Errorf(holdfast.ErrConflict, "fleet %s has no server for allocation %s: %s", a.Service, a.ID, a.Reason)
	}
	return holdfast.Errorf(holdfast.ErrConflict, "allocation %s was released (%s): use a new ID", a.ID, a.Reason)
}

func sameRequest(a, b *holdfast.AllocationRequest) bool {
	return a.Service == b.Service && a.Counter == b.Counter && a.Amount == b.Amount && maps.Equal(a.Labels, b.Labels) && maps.Equal(a.Annotations, b.Annotations)
}

// fleetsFor returns the fleets of app that could serve req. If there is none, the error says why not.
func fleetsFor(snap *store.Snapshot, app string, req *holdfast.AllocationRequest) (fleets []*holdfast.Service, _ error) {
	if _, ok := snap.Apps.Get(app); !ok {
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "app %s does not exist", app)
	}
	var names, reasons []string
	for _, s := range snap.Services.All(app + "/") {
		rel, ok := snap.ReleaseOf(s)
		if !ok || rel.Spec.Fleet == nil || s.Removing {
			continue
		}
		if names = append(names, s.Name); req.Service != "" && req.Service != s.Name {
			continue
		}
		if why := cannotServe(s, rel.Spec.Fleet, req); why != "" {
			reasons = append(reasons, "fleet "+s.Name+" "+why)
		} else {
			fleets = append(fleets, s)
		}
	}
	switch {
	case len(fleets) > 0:
		return fleets, nil
	case len(names) == 0:
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "app %s has no fleet: give a service x-holdfast.fleet", app)
	case len(reasons) == 0:
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "app %s has no fleet %q: its fleets are %s", app, req.Service, strings.Join(names, ", "))
	}
	return nil, holdfast.Errorf(holdfast.ErrInvalid, "%s", strings.Join(reasons, "; "))
}

// cannotServe returns why no server of a fleet can match req, or "".
func cannotServe(s *holdfast.Service, f *holdfast.Fleet, req *holdfast.AllocationRequest) string {
	for _, key := range sortedKeys(req.Labels) {
		switch has, declared := f.Labels[key]; {
		case f.SDK != "" && strings.HasPrefix(key, holdfast.SDKLabelPrefix):
		case !declared:
			return fmt.Sprintf("has no label %q (it has: %s)", key, cmp.Or(strings.Join(sortedKeys(f.Labels), ", "), "none"))
		case has != req.Labels[key]:
			return fmt.Sprintf("has label %s=%s, not %q", key, has, req.Labels[key])
		}
	}
	switch _, declared := f.Counter(req.Counter); {
	case s.Stopped:
		return "is stopped: run holdfast start " + s.Name
	case len(req.Annotations) > 0 && f.SDK == "":
		return "has no sdk, so its servers cannot read annotations"
	case req.Counter == "":
	case !declared && req.Counter == holdfast.ClientsCounter:
		return "does not say how many clients a server takes: set its capacity"
	case !declared:
		return fmt.Sprintf("has no counter or list %q (it has: %s)", req.Counter, cmp.Or(strings.Join(slices.Concat(sortedKeys(f.Counters), sortedKeys(f.Lists)), ", "), "none"))
	case req.Counter == holdfast.ClientsCounter && req.Amount > f.Capacity:
		return fmt.Sprintf("takes %d clients per server, not %d", f.Capacity, req.Amount)
	}
	return ""
}

// bestFleet prefers the fleet with the most servers that could serve req now, and then the one that may grow most. pending counts
// the requests that come first, by fleet.
func bestFleet(snap *store.Snapshot, fleets []*holdfast.Service, req *holdfast.AllocationRequest, pending map[string]int, now time.Time) *holdfast.Service {
	if len(fleets) == 1 {
		return fleets[0]
	}
	p, room := newPlanner(snap, now, nil), map[string][]int{}
	p.groupApp(fleets[0].App, fleets[0].App+"-")
	for _, s := range fleets {
		w := p.reconcilerFor(s)
		w.loadTarget()
		w.loadFleet()
		servers := slices.DeleteFunc(w.servers(), func(s *server) bool { return !w.fits(s, req) })
		room[s.Name] = []int{max(0, len(servers)-pending[s.Name]), w.target.Spec.Fleet.Size.Max - len(w.fleet.holders) - pending[s.Name]}
	}
	return slices.MaxFunc(fleets, func(a, b *holdfast.Service) int { return slices.Compare(room[a.Name], room[b.Name]) })
}

// ReleaseAllocation returns the actions that end an allocation. If it holds a server, that is stopped without waiting for its
// clients. It returns no actions if the allocation has ended, and ErrNotFound if it does not exist.
func ReleaseAllocation(snap *store.Snapshot, app, id string, now time.Time) ([]Action, error) {
	a, ok := snap.Allocations.Get(store.AllocationKey(app, id))
	switch {
	case !ok:
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "app %s has no allocation %q: see holdfast fleet ls", app, id)
	case a.State == holdfast.AllocationReleased || a.State == holdfast.AllocationRefused:
		return nil, nil
	}
	action := releaseAction(new(*a), "requested", now)
	if r, ok := snap.Replicas.Get(a.Replica); ok && a.Holds() && r.Desired == holdfast.Run {
		stopped := *r
		stopped.Desired, stopped.StopReason, stopped.StopSince, stopped.DrainUntil = holdfast.Stop, "released", now, now
		action.puts = append(action.puts, &stopped)
	}
	return []Action{action}, nil
}

// server is a replica that requests may be given.
type server struct {
	*replica
	expects map[string]int64 // the highest Allocation.Expects of its shares, by counter
}

// servers returns the ready servers that are not about to be replaced, those of the target first and then the oldest.
func (w *serviceReconciler) servers() []*server {
	if w.aboutToMove() {
		return nil
	}
	alive, bySlot := map[int]int{}, map[int]*server{}
	for _, r := range w.all {
		if r.alive() {
			alive[r.Slot]++
		}
	}
	var servers []*server
	for _, r := range w.all {
		leaving := !r.DrainUntil.IsZero() || r.nodeStatus.Drained && !NeedsNode(w.snap, r.Replica) || r.nodeStatus.Liveness == holdfast.Suspect
		if r.ready() && alive[r.Slot] == 1 && !leaving && !w.fleet.reserved[r.Slot] && w.specOf(r.Release).Fleet != nil {
			bySlot[r.Slot] = &server{replica: r, expects: map[string]int64{}}
			servers = append(servers, bySlot[r.Slot])
		}
	}
	for _, a := range w.fleet.allocations {
		if s := bySlot[a.Slot]; s != nil && a.Expects > s.expects[a.Request.Counter] {
			s.expects[a.Request.Counter] = a.Expects
		}
	}
	slices.SortStableFunc(servers, func(a, b *server) int { return cmp.Compare(w.outdated(a.replica), w.outdated(b.replica)) })
	return servers
}

// aboutToMove reports whether a move of the fleet's volume waits only for its matches to end.
func (w *serviceReconciler) aboutToMove() bool {
	m := w.moveOf(w.target)
	return m != nil && m.Report.Copied
}

func (w *serviceReconciler) outdated(r *replica) int {
	if r.Release == w.svc.Release {
		return 0
	}
	return 1
}

// counterOf returns a counter or list of r, or zero if r is nil or has none of that name.
func (w *serviceReconciler) counterOf(r *replica, name string) holdfast.Counter {
	if r == nil {
		return holdfast.Counter{}
	}
	if name == holdfast.ClientsCounter {
		return holdfast.Counter{Count: int64(w.snap.Clients(r.ID)), Capacity: w.fleetOf(r.Release).Capacity}
	}
	return r.game().Counters[name]
}

// room returns how much of a counter of s is free, once the expected players have arrived.
func (w *serviceReconciler) room(s *server, name string) int64 {
	c := w.counterOf(s.replica, name)
	return c.Capacity - max(c.Count, s.expects[name])
}

// fits reports whether s can serve req. A server that was allocated as a whole is never shared. Neither is one of another
// release, which could then stay in use forever, unless the rollout has yet to prove the target.
func (w *serviceReconciler) fits(s *server, req *holdfast.AllocationRequest) bool {
	if holder := w.fleet.holders[s.Slot]; holder != nil {
		if req.Counter == "" || !holder.Shared || s.Release != w.svc.Release && s.Release != w.svc.Stable {
			return false
		}
	}
	for key, want := range req.Labels {
		has, ok := w.fleetOf(s.Release).Labels[key]
		if !ok {
			has, ok = s.game().Labels[key]
		}
		if !ok || has != want {
			return false
		}
	}
	return req.Counter == "" || w.room(s, req.Counter) >= req.Amount
}

// choose returns the server for req, or nil. Shares fill the servers in use, the fullest first.
func (w *serviceReconciler) choose(servers []*server, req *holdfast.AllocationRequest) (best *server) {
	for _, s := range servers {
		switch {
		case !w.fits(s, req):
		case req.Counter == "":
			return s
		case best == nil, w.fleet.busy(s.Slot) && (!w.fleet.busy(best.Slot) || w.room(s, req.Counter) < w.room(best, req.Counter)):
			best = s
		}
	}
	return best
}

// serveRequests gives the pending requests their servers, oldest first, and counts the servers that the others wait for.
func (w *serviceReconciler) serveRequests() {
	pending := slices.DeleteFunc(slices.Clone(w.fleet.allocations), func(a *holdfast.Allocation) bool { return a.State != holdfast.AllocationPending })
	if len(pending) == 0 {
		return
	}
	servers, spare := w.servers(), map[string]int64{} // room on the servers counted so far, by counter
	for _, a := range pending {
		req := &a.Request
		if w.svc.Stopped || w.target.Spec.Fleet == nil {
			w.refuse(a, "it was stopped")
		} else if s := w.choose(servers, req); s != nil && req.Counter != "" {
			w.share(a, s)
		} else if s != nil {
			w.hold(a, s.replica, "requested")
		} else if w.keepWaiting(a) {
			if spare[req.Counter] < max(req.Amount, 1) {
				initial, _ := w.target.Spec.Fleet.Counter(req.Counter)
				spare[req.Counter] = initial.Capacity - initial.Count
				w.fleet.wanted++
			}
			spare[req.Counter] -= req.Amount
			w.planner.waits[a.App] = true // a Planner does not follow every count of clients
		}
	}
}

// share gives a room on s, and allocates s if necessary.
func (w *serviceReconciler) share(a *holdfast.Allocation, s *server) {
	holder, counter := w.fleet.holders[s.Slot], a.Request.Counter
	if holder == nil {
		holder = w.holdAutomatically(s.replica, "for allocation "+a.ID, holdfast.Allocation{Shared: true})
	}
	s.expects[counter] = max(w.counterOf(s.replica, counter).Count, s.expects[counter]) + a.Request.Amount
	a.State, a.Since, a.Deadline = holdfast.AllocationActive, w.now, w.now.Add(cmp.Or(w.fleetOf(s.Release).JoinTimeout, defaultShareTimeout).Std())
	a.Slot, a.Release, a.Replica, a.Shares, a.Expects = s.Slot, s.Release, s.ID, holder.ID, s.expects[counter]
	action := allocationAction(a, "", "requested", "allocate %d %s on server %d of fleet %s to %s", a.Request.Amount, counter, a.Slot, a.Service, a.ID)
	action.depends = []any{holder}
	w.add(action)
	w.wake(a.Deadline)
}

// keepWaiting reports whether a, for which there is no server, may still wait. It refuses a otherwise.
func (w *serviceReconciler) keepWaiting(a *holdfast.Allocation) bool {
	deadline := cmp.Or(a.Deadline, w.now.Add(a.Request.Timeout()))
	if w.due(deadline) {
		w.refuse(a, w.shortage(a))
		return false
	}
	if a.Deadline.IsZero() {
		a.Deadline = deadline
		w.updateAllocation(a, "it waits for a server")
	}
	return true
}

func (w *serviceReconciler) refuse(a *holdfast.Allocation, why string) {
	a.State, a.Since, a.Reason, a.Deadline = holdfast.AllocationRefused, w.now, why, time.Time{}
	w.add(allocationAction(a, "", why, "refuse allocation %s", a.ID))
}

// shortage explains why there is no server for a.
func (w *serviceReconciler) shortage(a *holdfast.Allocation) string {
	most, busy := w.target.Spec.Fleet.Size.Max, len(w.fleet.holders)+len(w.fleet.reserved)
	switch {
	case busy >= most && most == w.target.Spec.PortSlots():
		return fmt.Sprintf("all %d ports of its range are in use: widen the range", most)
	case busy >= most:
		return fmt.Sprintf("all %d servers are in use: raise its max", most)
	case w.aboutToMove():
		return "its volume moves to another node once its matches have ended: see holdfast volume ls"
	case w.svc.Backoff.Reason != "":
		return "no server can start: " + w.svc.Backoff.Reason
	case slices.ContainsFunc(w.all, func(r *replica) bool { return r.ready() && !w.fleet.busy(r.Slot) }) && (len(a.Request.Labels) > 0 || a.Request.Counter != ""):
		return "no ready server has the requested labels and room"
	}
	return fmt.Sprintf("none was ready within %v: wait longer, or raise its buffer", a.Request.Timeout())
}
