package plan

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// How long allocations are remembered, so that a repeated request gets the same answer.
const (
	keptAllocation = 5 * time.Minute  // one that was released, or that shares a server
	keptRefusal    = 10 * time.Second // long enough for its request to read it
)

// recountTime is enough for every gateway to report its clients.
const recountTime = 5 * time.Second

// fleetState holds a service's allocations during one plan. The slots of allocated and reserved servers are left out of
// serviceReconciler.slots, so updates, scaling and drains never see them.
type fleetState struct {
	allocations []*holdfast.Allocation       // copies with this plan's changes, oldest request first
	holders     map[int]*holdfast.Allocation // by slot
	reserved    map[int]bool                 // by slot
	replicas    map[string]*replica          // by ID
	wanted      int                          // servers that the pending requests need
	blocked     obstacle                     // why a match cannot resume now
}

// busy reports whether the server in slot is allocated or reserved. f may be nil.
func (f *fleetState) busy(slot int) bool {
	return f != nil && (f.holders[slot] != nil || f.reserved[slot])
}

// inUse reports whether any server is allocated or reserved. f may be nil.
func (f *fleetState) inUse() bool { return f != nil && len(f.holders)+len(f.reserved) > 0 }

// portAllocated reports whether a port that the target has in slot belongs to an allocated server of a release with another range.
func (w *serviceReconciler) portAllocated(slot int) bool {
	if w.fleet == nil {
		return false
	}
	for _, a := range w.fleet.holders {
		if a.Release == w.svc.Release {
			continue
		}
		for _, p := range holdfast.PortsInSlot(w.target.Spec.Ports, slot) {
			if w.specOf(a.Release).Publishes(a.Slot, p) {
				return true
			}
		}
	}
	return false
}

// loadFleet sets w.fleet if the service is a fleet, or still has the allocations of one.
func (w *serviceReconciler) loadFleet() {
	var allocations []*holdfast.Allocation
	for _, a := range w.snap.Allocations.All(w.svc.App + "/") {
		if a.Service == w.svc.Name {
			allocations = append(allocations, new(*a))
		}
	}
	if w.target.Spec.Fleet == nil && len(allocations) == 0 {
		return
	}
	slices.SortStableFunc(allocations, func(a, b *holdfast.Allocation) int { return a.Requested.Compare(b.Requested) })
	w.fleet = &fleetState{allocations: allocations, holders: map[int]*holdfast.Allocation{}, reserved: map[int]bool{}, replicas: map[string]*replica{}}
	for _, a := range allocations {
		if a.Holds() {
			w.fleet.holders[a.Slot] = a
		}
	}
	for _, r := range w.all {
		w.fleet.replicas[r.ID] = r
	}
}

// specOf returns the spec of a release, or that of the target if the release was deleted.
func (w *serviceReconciler) specOf(release int) *holdfast.Spec {
	return &cmp.Or(w.release(&w.svc, release), w.target).Spec
}

// fleetOf returns the fleet settings of a release. They are zero if it is no fleet.
func (w *serviceReconciler) fleetOf(release int) *holdfast.Fleet {
	return cmp.Or(w.specOf(release).Fleet, new(holdfast.Fleet))
}

var noGameStatus holdfast.GameStatus

// game returns what r has reported through the SDK. r may be nil.
func (r *replica) game() *holdfast.GameStatus {
	if r == nil || r.st.Game == nil {
		return &noGameStatus
	}
	return r.st.Game
}

// endMatches releases the servers whose match is over. It runs before handleFailures, because their exit is not a failure.
func (w *serviceReconciler) endMatches() {
	if w.fleet == nil {
		return
	}
	for _, a := range w.fleet.allocations {
		switch r := w.fleet.replicas[a.Replica]; {
		case !a.Holds():
		case w.svc.Stopped:
			w.releaseServer(a, "the service was stopped", nil)
		case r == nil || r.Desired != holdfast.Run:
		case r.st.State == holdfast.Stopped:
			w.releaseServer(a, "the server has exited", r)
		case r.game().State == holdfast.GameShutdown:
			w.releaseServer(a, "the server has shut down", r)
		case r.game().Reuses > a.Reuses:
			w.releaseServer(a, "the server is ready for another match", nil)
		}
	}
	for _, r := range w.all {
		if r.alive() && r.game().State == holdfast.GameShutdown {
			const why = "shut down without a match"
			w.countFailure(r, why) // so that a server that always does so backs off
			w.stopFailed(r, why)
		}
	}
}

// releaseServer ends a, which holds a server. It stops r unless that is nil.
func (w *serviceReconciler) releaseServer(a *holdfast.Allocation, why string, r *replica) {
	delete(w.fleet.holders, a.Slot)
	action := releaseAction(a, why, w.now)
	if r != nil {
		w.end(r, why, 0)
		if r.game().State == holdfast.GameShutdown {
			r.DrainUntil = w.now
		}
		action.puts = append(action.puts, r.Replica)
	}
	w.add(action)
}

// releaseAction marks a as released, and returns the action that writes it.
func releaseAction(a *holdfast.Allocation, why string, now time.Time) Action {
	a.State, a.Since, a.Reason, a.Deadline, a.Expects = holdfast.AllocationReleased, now, why, time.Time{}, 0
	if a.Slot == 0 || a.Shares != "" {
		return allocationAction(a, "", why, "release allocation %s", a.ID)
	}
	return allocationAction(a, holdfast.ServerReleased, why, "release server %d of fleet %s from allocation %s", a.Slot, a.Service, a.ID)
}

// allocationAction returns an action that writes a copy of a.
func allocationAction(a *holdfast.Allocation, event holdfast.EventType, why, format string, args ...any) Action {
	return Action{
		App: a.App, Service: a.Service, Replica: a.Replica, Release: a.Release, Reason: why, Text: fmt.Sprintf(format, args...),
		puts: []any{new(*a)}, event: event,
	}
}

// updateAllocation writes a change of a that users need not see.
func (w *serviceReconciler) updateAllocation(a *holdfast.Allocation, why string) {
	action := allocationAction(a, "", why, "update allocation %s", a.ID)
	action.Quiet = true
	w.add(action)
}

// reconcileFleet follows the matches in progress, and then serves the pending requests.
func (w *serviceReconciler) reconcileFleet() {
	if w.fleet == nil {
		return
	}
	shared := w.followShares()
	for _, a := range w.fleet.allocations {
		switch r := w.fleet.replicas[a.Replica]; {
		case !a.Holds(), w.awaitsNode(r):
		case r != nil && r.alive():
			w.followClients(a, r, shared[a.ID])
		default:
			w.resumeMatch(a, r)
		}
	}
	w.holdOccupied()
	w.serveRequests()
	w.reapAllocations()
}

// awaitsNode reports whether r is an allocated server whose node was declared dead a short while ago. If only the agent is down, its
// match goes on. A match that can resume elsewhere does not wait. r may be nil.
func (w *serviceReconciler) awaitsNode(r *replica) bool {
	if w.fleet == nil || r == nil || r.Desired != holdfast.Run || !r.silent() {
		return false
	}
	holder, spec := w.fleet.holders[r.Slot], w.specOf(r.Release)
	return holder != nil && holder.Replica == r.ID && !resumes(spec) && !r.Fenced(spec) && !w.due(r.nodeStatus.Since.Add(agentOutage))
}

func resumes(spec *holdfast.Spec) bool {
	return spec.Sessions != nil && spec.Sessions.Mode == holdfast.OwnedSessions
}

// followShares stops expecting the players that have arrived or are overdue, and releases the shares of released servers. It
// returns the IDs of the allocations whose server still expects players.
func (w *serviceReconciler) followShares() (expecting map[string]bool) {
	expecting = map[string]bool{}
	for _, a := range w.fleet.allocations {
		switch holder := w.fleet.holders[a.Slot]; {
		case a.State != holdfast.AllocationActive || a.Shares == "":
		case holder == nil || holder.ID != a.Shares:
			w.add(releaseAction(a, "its server was released", w.now))
		case a.Expects == 0:
		case w.counterOf(w.fleet.replicas[holder.Replica], a.Request.Counter).Count >= a.Expects || w.due(a.Deadline):
			a.Expects, a.Deadline = 0, time.Time{}
			w.updateAllocation(a, "its players are no longer expected")
		default:
			expecting[a.Shares], w.planner.waits[a.App] = true, true // a Planner does not follow every count of clients
		}
	}
	return expecting
}

// followClients releases r, the server that a holds, once it has had no clients for too long.
func (w *serviceReconciler) followClients(a *holdfast.Allocation, r *replica, expecting bool) {
	was, idle := *a, w.fleetOf(a.Release).IdleTimeout.Std()
	switch {
	case w.snap.Clients(r.ID) > 0, !a.Joined && w.reportsPlayers(r):
		a.Joined, a.Deadline = true, time.Time{}
	case a.Joined && a.Deadline.IsZero() && idle > 0:
		a.Deadline = w.now.Add(idle)
		w.wake(a.Deadline)
	case a.Deadline.IsZero() || !w.due(a.Deadline) || expecting:
	case w.now.Sub(a.Deadline) > recountTime: // there was no quorum, so gateways could not report the clients
		a.Deadline = w.now.Add(recountTime)
		w.wake(a.Deadline)
	default:
		w.releaseServer(a, absence(a), r)
		return
	}
	if a.Joined != was.Joined || !a.Deadline.Equal(was.Deadline) {
		w.updateAllocation(a, "its clients have changed")
	}
}

func absence(a *holdfast.Allocation) string {
	if a.Joined {
		return "all players have left"
	}
	return "no player arrived"
}

// reportsPlayers reports whether r has allocated itself, or has raised a counter or added to a list.
func (w *serviceReconciler) reportsPlayers(r *replica) bool {
	for name, c := range r.game().Counters {
		if initial, _ := w.fleetOf(r.Release).Counter(name); c.Count > initial.Count {
			return true
		}
	}
	return r.game().State == holdfast.GameAllocated
}

// resumeMatch replaces r, the server that a holds, if it saves its state as an owned session. Otherwise the match is lost. r has
// failed or was stopped, and is nil if its record is gone.
func (w *serviceReconciler) resumeMatch(a *holdfast.Allocation, r *replica) {
	spec, was := w.specOf(a.Release), *a
	switch {
	case r == nil || w.release(&w.svc, a.Release) == nil:
		w.releaseServer(a, "the server is gone", nil)
		return
	case !resumes(spec):
		w.releaseServer(a, "the server was lost: "+cmp.Or(r.StopReason, exitReason(r.st)), nil)
		return
	case a.Joined: // the players must come back
		a.Joined, a.Deadline = false, w.joinDeadline(a.Release)
	}
	if !a.Deadline.IsZero() && w.due(a.Deadline) {
		w.releaseServer(a, "the server was lost, and did not resume in time", nil)
		return
	}
	if !r.ended() || !w.due(w.svc.Backoff.Until) || !w.create(&slot{number: a.Slot, latest: r}, a.Release, "resumes the match of "+r.ID+": "+r.StopReason) {
		if w.fleet.blocked = cmp.Or(w.blocked, w.fleet.blocked); was.Joined {
			w.updateAllocation(a, "its server was lost")
		}
		return
	}
	next, created := w.all[len(w.all)-1], &w.actions[len(w.actions)-1]
	next.Resumes, a.Replica, a.Reuses = r.ServerID(), next.ID, 0
	w.fleet.replicas[next.ID], created.puts = next, append(created.puts, new(*a))
}

// joinDeadline returns by when a client must arrive at a server of release that is allocated now, or zero for no limit.
func (w *serviceReconciler) joinDeadline(release int) (deadline time.Time) {
	if timeout := w.fleetOf(release).JoinTimeout; timeout > 0 {
		deadline = w.now.Add(timeout.Std())
		w.wake(deadline)
	}
	return deadline
}

// holdOccupied takes the servers out of the buffer that are in use without an allocation. It then stops the replicas that were
// about to replace a busy server.
func (w *serviceReconciler) holdOccupied() {
	if w.svc.Stopped {
		return
	}
	keep := map[string]bool{}
	for _, r := range w.all {
		switch fleet := w.specOf(r.Release).Fleet; {
		case fleet == nil || !r.alive() || w.fleet.busy(r.Slot):
		case r.game().State == holdfast.GameReserved:
			w.fleet.reserved[r.Slot], keep[r.ID] = true, true
		case r.game().State == holdfast.GameAllocated:
			w.holdAutomatically(r, "the server has allocated itself", holdfast.Allocation{Joined: true})
		case fleet.SDK == "" && w.snap.Clients(r.ID) > 0:
			w.holdAutomatically(r, "clients have joined it", holdfast.Allocation{Joined: true, Shared: true})
		}
	}
	for _, r := range w.all {
		if holder := w.fleet.holders[r.Slot]; r.alive() && w.fleet.busy(r.Slot) && !keep[r.ID] && (holder == nil || holder.Replica != r.ID) {
			w.stop(r, "the server in its slot is in use")
		}
	}
}

// holdAutomatically names a, and allocates r to it.
func (w *serviceReconciler) holdAutomatically(r *replica, why string, a holdfast.Allocation) *holdfast.Allocation {
	a.App, a.Service, a.Requested = r.App, r.Service, w.now
	a.ID = fmt.Sprintf("%s%s-%d", holdfast.AutomaticAllocation, r.ID, r.game().Reuses)
	w.hold(&a, r, why)
	return &a
}

// hold allocates the server r to a.
func (w *serviceReconciler) hold(a *holdfast.Allocation, r *replica, why string) {
	a.State, a.Since, a.Deadline = holdfast.AllocationActive, w.now, time.Time{}
	a.Slot, a.Release, a.Replica, a.Reuses = r.Slot, r.Release, r.ID, r.game().Reuses
	if !a.Joined {
		a.Deadline = w.joinDeadline(r.Release)
	}
	w.fleet.holders[r.Slot] = a
	action := allocationAction(a, holdfast.ServerAllocated, why, "allocate server %d of fleet %s to %s", a.Slot, a.Service, a.ID)
	if action.holds = true; r.st.Game != nil { // it may be reserving itself
		action.depends = []any{r.st}
	}
	w.add(action)
}

// reapAllocations deletes the allocations that no repeated request is expected for.
func (w *serviceReconciler) reapAllocations() {
	for _, a := range w.fleet.allocations {
		kept := keptAllocation
		if a.State == holdfast.AllocationRefused || a.Automatic() {
			kept = keptRefusal
		}
		if a.State != holdfast.AllocationPending && !a.Holds() && a.Expects == 0 && w.due(a.Since.Add(kept)) {
			w.add(Action{App: a.App, Service: a.Service, Text: "delete the record of allocation " + a.ID, Quiet: true, deletes: []any{a}})
		}
	}
}

// desiredSlots returns the number of slots to keep. For a fleet that excludes the busy ones. It has a spare server during a
// rollout, so that a release cannot become stable without having run.
func (w *serviceReconciler) desiredSlots() int {
	fleet := w.target.Spec.Fleet
	if fleet == nil || w.fleet == nil || w.svc.Stopped {
		return w.svc.DesiredReplicas(&w.target.Spec)
	}
	size := fleet.Size
	if inProgress(&w.svc.Rollout) {
		size.Buffer = max(size.Buffer, len(w.fleet.reserved)+1)
	}
	return size.Spare(len(w.fleet.holders), len(w.fleet.reserved), w.fleet.wanted)
}

// rolledOut reports whether the rollout has replaced all that it may. A fleet in use always has servers that are starting, so it is
// enough that one of the target has been ready.
func (w *serviceReconciler) rolledOut() bool {
	if !w.fleet.inUse() {
		return w.allSatisfied()
	}
	return !slices.ContainsFunc(w.slots, func(s *slot) bool { return len(s.olds) > 0 }) && (w.svc.Rollout.Phase == holdfast.RollingBack ||
		slices.ContainsFunc(w.all, func(r *replica) bool { return r.Release == w.svc.Release && r.ready() }))
}

// fleetRecovered reports whether a fleet in use has a server that started after its last failure, and has stayed up.
func (w *serviceReconciler) fleetRecovered() bool {
	return w.fleet.inUse() && slices.ContainsFunc(w.all, func(r *replica) bool {
		return r.ready() && r.st.ReadyAt.After(w.svc.Backoff.Until) && w.due(r.st.ReadyAt.Add(w.window()))
	})
}
