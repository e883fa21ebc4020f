package plan

import (
	"fmt"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// agentOutage is for how long players are assumed to go on playing on or through a dead node. Its containers and its gateway keep
// running if only its agent is down.
const agentOutage = 5 * time.Minute

// drainDeadline returns until when the clients of r may stay if r must leave now. It is zero if its service does not wait for them.
func (w *serviceReconciler) drainDeadline(r *replica) time.Time {
	if w.target == nil || w.svc.Stopped || w.svc.Removing || !r.ready() && !r.silent() {
		return time.Time{}
	}
	if !r.DrainUntil.IsZero() {
		return r.DrainUntil
	}
	wait, ok := w.target.Spec.ClientDrain()
	if !ok {
		return time.Time{}
	}
	if grace := w.graceOf(r); grace != nil {
		wait = min(wait, *grace)
	}
	return w.now.Add(wait.Std())
}

// waitsUntilEmpty reports whether a stop-first update leaves s alone for now, because its replica has clients and no other replica
// serves its port. Draining it would lock new clients out, so it keeps serving until it is empty or its deadline has passed.
func (w *serviceReconciler) waitsUntilEmpty(s *slot) bool {
	r := s.olds[0]
	if w.policy.Order != stopFirst || w.snap.Clients(r.ID) == 0 {
		return false
	}
	if w.target.Spec.PortSlots() == 0 && slices.ContainsFunc(w.slots, func(other *slot) bool { return other != s && other.ready() }) {
		return false
	}
	return w.awaitClients(r, w.replacedWhy(r))
}

// awaitClients reports whether the clients of r, which must leave for the reason why, may still stay. It starts their time.
func (w *serviceReconciler) awaitClients(r *replica, why string) bool {
	until := w.drainDeadline(r)
	if until.IsZero() || w.due(until) {
		return false
	}
	if r.DrainUntil.IsZero() {
		w.setDrainDeadline(r, until, why, "wait for the clients of replica %s to leave")
	}
	return true
}

// cancelWaits clears the deadlines of replicas that no longer have to leave, as after a rollback.
func (w *serviceReconciler) cancelWaits() {
	if w.moveOf(w.target) != nil {
		return
	}
	for _, s := range w.slots {
		for _, r := range s.news {
			if !r.DrainUntil.IsZero() {
				w.setDrainDeadline(r, time.Time{}, "it stays", "stop waiting for the clients of replica %s")
			}
		}
	}
}

func (w *serviceReconciler) setDrainDeadline(r *replica, until time.Time, why, format string) {
	changed := *r.Replica
	changed.DrainUntil = until
	r.Replica = &changed
	w.add(w.replicaAction(r, "", why, format, r.ID))
}

// clientsOf returns the number of clients of the replicas in s.
func (w *serviceReconciler) clientsOf(s *slot) (n int) {
	for _, r := range slices.Concat(s.news, s.olds) {
		n += w.snap.Clients(r.ID)
	}
	return n
}

// Disconnect returns the actions that stop waiting for the clients of a service's outgoing replicas: those that are draining, of
// another release, or on a drained node. They are stopped gracefully. It returns ErrConflict if there are none.
func Disconnect(snap *store.Snapshot, app, service string, now time.Time) ([]Action, error) {
	s, rel, err := find(snap, app, service)
	if err != nil {
		return nil, err
	}
	if snap.OnKubernetes() {
		return nil, holdfast.Errorf(holdfast.ErrUnsupported, "disconnect %s: on Kubernetes, a pod waits for its clients until its grace period ends; holdfast kill stops it now", service)
	}
	var actions []Action
	holders := snap.Holders(app)
	for id, r := range snap.Replicas.All(app + "-" + service + "-") {
		st, reported := snap.Statuses.Get(id)
		if r.App != app || r.Service != service || !reported || !st.State.Before(holdfast.Stopping) || holders[id] != nil {
			continue
		}
		cut := *r
		switch {
		case r.Desired == holdfast.Stop:
			cut.DrainUntil = r.StopSince
		case r.Release != s.Release || snap.NodeStatus(r.Node).Drained || !r.DrainUntil.IsZero():
			cut.DrainUntil = now
		default:
			continue
		}
		actions = append(actions, Action{
			App: app, Service: service, Replica: id, Release: r.Release, Reason: "requested", puts: []any{&cut},
			Text: fmt.Sprintf("stop waiting for the clients of replica %s", id),
		})
	}
	if len(actions) == 0 && rel.Spec.Fleet != nil {
		return nil, holdfast.Errorf(holdfast.ErrConflict, "disconnect %s: no replica is waiting to stop; to stop an allocated server, use holdfast fleet release", service)
	}
	if len(actions) == 0 {
		return nil, holdfast.Errorf(holdfast.ErrConflict, "disconnect %s: no replica is waiting to stop; to replace them all, use holdfast restart first", service)
	}
	return actions, nil
}

// reapOccupancies forgets the clients at the gateways of nodes that have been dead for agentOutage.
func (p *planner) reapOccupancies() {
	var old []any
	for node, o := range p.snap.Occupancies.All("") {
		if st := p.nodeStatus(node); st.Dead() && p.now.Sub(st.Since) > agentOutage {
			old = append(old, o)
		}
	}
	p.deleteRecords(old, "client counts", "their nodes are dead")
}

// occupancyChanges adds to changed the replicas that became empty or occupied at the gateway of node.
func occupancyChanges(old, now *store.Snapshot, node string, changed map[string]bool) {
	var clients [2]map[string]int
	for i, snap := range []*store.Snapshot{old, now} {
		if o, ok := snap.Occupancies.Get(node); ok {
			clients[i] = o.Clients
		}
	}
	for i := range clients {
		for id := range clients[i] {
			if clients[1-i][id] == 0 {
				changed[id] = true
			}
		}
	}
}
