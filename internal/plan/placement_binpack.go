package plan

import "slices"

// Consolidate is the reason given for moving a bin-packed replica to a fuller node. A Planner makes
// such moves only in a full pass.
const Consolidate = "packs replicas onto fewer nodes"

// consolidate moves one replica of a bin-packed service to a node that is at least as full as its
// own, if the service stays as evenly spread. Each move makes the fuller node fuller still, so the
// moves end.
func (w *serviceReconciler) consolidate() {
	own, domains := w.spreadNow()
	for _, s := range slices.Backward(slices.SortedStableFunc(slices.Values(w.slots), w.fullerFirst)) {
		from, to := s.news[0].Node, w.place(w.target, s).Node
		crowds := own[to] >= own[from] || w.domain(to) != w.domain(from) && domains[w.domain(to)] >= domains[w.domain(from)]
		if to == "" || crowds || w.clusterView().nodes.CompareUsage(to, from) < 0 || w.holdsClients(s) || w.sharesNetwork() {
			continue
		}
		w.rebalanced++
		w.move(s, Consolidate)
		return
	}
}

// fullerFirst orders the slots of a bin-packed service by the usage of their nodes. The slots of
// other services are all equal.
func (w *serviceReconciler) fullerFirst(a, b *slot) int {
	if !w.target.Spec.Placement.Binpack || w.delegates {
		return 0
	}
	return w.clusterView().nodes.CompareUsage(b.latest.Node, a.latest.Node)
}
