package plan

import (
	"math"
	"slices"

	"github.com/holdfast/holdfast/internal/plan/place"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// spread moves one replica of a settled stateless service to a node that has fewer, for example
// after a node joins or returns. The new replica must be ready before the old one stops and before
// the next move.
func (w *serviceReconciler) spread() {
	if !w.mayMove() {
		return
	}
	own, domains := w.spreadNow()
	crowded := w.mostCrowded(own, domains)
	if crowded == nil || !w.uneven(own, domains) {
		w.rebalance()
		return
	}
	choice := w.place(w.target, crowded)
	if choice.Node == "" || !w.improvesSpread(crowded.news[0].Node, choice.Node, own, domains) || w.sharesNetwork() {
		return
	}
	w.move(crowded, "spreads the service over nodes")
}

// move creates a replacement for the replica in s on the node that placement now chooses.
func (w *serviceReconciler) move(s *slot, why string) {
	from, was := s.news[0], w.blocked
	if w.holdsClients(s) {
		return
	}
	if w.create(s, w.svc.Release, why) {
		moved := s.news[len(s.news)-1]
		moved.Replaces = from.ID
		s.news, s.olds = []*replica{moved}, []*replica{from}
	}
	w.blocked = was
}

// holdsClients reports whether moving the replica in s would disconnect clients. A better placement is not worth that.
func (w *serviceReconciler) holdsClients(s *slot) bool {
	_, waits := w.target.Spec.ClientDrain()
	return waits && w.snap.Clients(s.news[0].ID) > 0
}

// Rebalance is the reason given for moving a replica to an underused node. A Planner makes such
// moves only in a full pass.
const Rebalance = "its node has more than twice as many replicas"

// maxRebalances is how many services one full pass rebalances, so that a returning node does not
// start everything at once.
const maxRebalances = 4

// rebalance moves one replica of an evenly spread service to a node with less than half as many
// replicas in total, such as one that just joined or returned. Otherwise single-replica services
// would never move there. A bin-packed service is consolidated instead.
func (w *serviceReconciler) rebalance() {
	sessions := w.target.Spec.Sessions
	if !w.fullPass || w.rebalanced == maxRebalances || sessions != nil && sessions.Mode == holdfast.StickySessions {
		return
	}
	nodes, most := w.clusterView().nodes, 0
	var from *slot
	for _, s := range w.slots {
		if len(s.news) != 1 || s.held != nil {
			return
		}
		if n := nodes.Replicas(s.news[0].Node); n > most {
			from, most = s, n
		}
	}
	if w.target.Spec.Placement.Binpack {
		w.consolidate()
		return
	}
	fuller := func(than int) bool { return most > 2*than+2 }
	if from == nil {
		return
	}
	if w.fewest == nil {
		w.fewest = new(nodes.Fewest())
	}
	if !fuller(*w.fewest) {
		return
	}
	choice := w.place(w.target, from)
	if choice.Node == "" || choice.Node == from.news[0].Node || !fuller(nodes.Replicas(choice.Node)) || w.sharesNetwork() {
		return
	}
	w.rebalanced++
	w.move(from, Rebalance)
}

// mayMove reports whether the service is settled and its replicas can run on any node.
func (w *serviceReconciler) mayMove() bool {
	spec, ro := &w.target.Spec, w.svc.Rollout.Phase
	free := spec.Kind != holdfast.Stateful && spec.Mode == holdfast.Replicated && spec.NetworkMode == "" && w.fleet == nil &&
		w.policy.Order != stopFirst && localData(w.snap, w.svc.App, spec).Empty()
	rests := ro != holdfast.Rolling && ro != holdfast.RollingBack && ro != holdfast.Monitoring && !w.svc.Paused
	return free && rests && !w.delegates && w.snap.Nodes.Len() > 1 && w.svc.Backoff == holdfast.Backoff{} && w.allSatisfied()
}

// sharesNetwork reports whether other services use this service's network namespace, which a move
// would break.
func (w *serviceReconciler) sharesNetwork() bool {
	for _, other := range w.snap.Services.All(w.svc.App + "/") {
		if rel := w.release(other, other.Release); rel != nil && rel.Spec.NetworkMode == "service:"+w.svc.Name {
			return true
		}
	}
	return false
}

// mostCrowded returns the slot whose spread domain or node has the most replicas of the service, or
// nil if none has two.
func (w *serviceReconciler) mostCrowded(own, domains map[string]int) *slot {
	var worst *slot
	var most [2]int
	for _, s := range w.slots {
		if len(s.news) != 1 || s.held != nil {
			return nil
		}
		node := s.news[0].Node
		if crowd := [2]int{domains[w.domain(node)], own[node]}; worst == nil || slices.Compare(crowd[:], most[:]) > 0 {
			worst, most = s, crowd
		}
	}
	if most[0] < 2 && most[1] < 2 {
		return nil
	}
	return worst
}

// uneven is a cheap check of whether any move could improve the spread.
func (w *serviceReconciler) uneven(own, domains map[string]int) bool {
	for _, n := range own {
		if n > 1 {
			return true
		}
	}
	least, most := math.MaxInt, 0
	for _, n := range domains {
		most = max(most, n)
	}
	for d := range w.openDomains(&w.target.Spec) {
		least = min(least, domains[d])
	}
	return most-least > 1
}

// openDomains returns the spread domains of the nodes that spec may run on.
func (p *planner) openDomains(spec *holdfast.Spec) map[string]bool {
	key := place.Key(spec)
	if known := p.domains[key]; known != nil {
		return known
	}
	out := make(map[string]bool)
	for _, n := range p.snap.Nodes.All("") {
		if c := p.candidate(n); c.Eligible(spec) {
			out[place.Domain(n, c.Status, spec)] = true
		}
	}
	p.domains[key] = out
	return out
}

// spreadNow counts the service's slots by node and by spread domain.
func (w *serviceReconciler) spreadNow() (own, domains map[string]int) {
	own, domains = make(map[string]int, len(w.slots)), make(map[string]int)
	for _, s := range w.slots {
		if len(s.news) > 0 {
			own[s.news[0].Node]++
			domains[w.domain(s.news[0].Node)]++
		}
	}
	return own, domains
}

func (w *serviceReconciler) domain(node string) string {
	at := w.at(node)
	if at.node == nil {
		return ""
	}
	return place.Domain(at.node, at.status, &w.target.Spec)
}

// improvesSpread reports whether a move makes the service's spread strictly more even.
func (w *serviceReconciler) improvesSpread(from, to string, own, domains map[string]int) bool {
	if gap := domains[w.domain(from)] - domains[w.domain(to)]; w.domain(from) != w.domain(to) && gap != 1 {
		return gap > 1
	}
	return own[from]-own[to] > 1
}
