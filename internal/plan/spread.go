package plan

import (
	"math"
	"slices"
	"strings"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/plan/place"
)

// spread moves one replica of a stateless service at rest to a node that has fewer, when one joined or came back. The
// new replica is ready before the old one goes, and the next move waits for that.
func (w *work) spread() {
	if !w.mayMove() {
		return
	}
	own, domains := w.spreadNow()
	crowded := w.mostCrowded(own, domains)
	if crowded == nil || !w.uneven(own, domains) {
		w.level()
		return
	}
	choice := w.place(w.target, crowded)
	if choice.Node == "" || !w.betters(crowded.news[0].Node, choice.Node, own, domains) || w.sharesNetwork() {
		return
	}
	w.move(crowded, "spreads the service over nodes")
}

// move makes a replica that takes over from the one in s, on the node that its placement chooses now.
func (w *work) move(s *slot, why string) {
	from, was := s.news[0], w.blocked
	if w.create(s, w.svc.Release, why) {
		moved := s.news[len(s.news)-1]
		moved.Replaces = from.ID
		s.news, s.olds = []*replica{moved}, []*replica{from}
	}
	w.blocked = was
}

// Levelling is the reason of a move for the sake of a node that is empty. A Planner makes those only when it looks at all.
const Levelling = "its node has more than twice as many replicas"

// levelAtOnce is how many services move with one look at all for the sake of a node that is empty: one that came back is not to start
// everything at one time.
const levelAtOnce = 4

// level moves one replica of a service that is spread well to a node that has less than half as many replicas of any service: one that
// joined or came back. Services of one replica would never go there.
func (w *work) level() {
	sessions := w.target.Spec.Sessions
	if !w.whole || w.leveled == levelAtOnce || sessions != nil && sessions.Mode == holdfast.StickySessions {
		return
	}
	nodes, most := w.seen().nodes, 0
	var from *slot
	for _, s := range w.slots {
		if len(s.news) != 1 || s.held != nil {
			return
		}
		if n := nodes.Replicas(s.news[0].Node); n > most {
			from, most = s, n
		}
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
	w.leveled++
	w.move(from, Levelling)
}

// mayMove reports whether the service is at rest and a replica of it may run anywhere.
func (w *work) mayMove() bool {
	spec, ro := &w.target.Spec, w.svc.Rollout.Phase
	free := spec.Kind != holdfast.Stateful && spec.Mode == holdfast.Replicated && spec.NetworkMode == "" &&
		w.policy.Order != stopFirst && localData(w.snap, w.svc.App, spec).Empty()
	rests := ro != holdfast.Rolling && ro != holdfast.RollingBack && ro != holdfast.Monitoring && !w.svc.Paused
	return free && rests && w.snap.Nodes.Len() > 1 && w.svc.Backoff == holdfast.Backoff{} && w.allSatisfied()
}

// sharesNetwork reports whether replicas of others are in the network of the service's: they would lose it.
func (w *work) sharesNetwork() bool {
	for _, other := range w.snap.Services.All(w.svc.App + "/") {
		if rel := w.release(other, other.Release); rel != nil && rel.Spec.NetworkMode == "service:"+w.svc.Name {
			return true
		}
	}
	return false
}

// mostCrowded returns the slot whose node, or whose spread domain, has most of the service; nil when none has two.
func (w *work) mostCrowded(own, domains map[string]int) *slot {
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

// uneven reports whether a move could better the spread at all: without a look at the nodes.
func (w *work) uneven(own, domains map[string]int) bool {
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
	key := strings.Join(spec.Placement.Spread, "\x00") + "\x01" + strings.Join(spec.Placement.Constraints, "\x00")
	if known := p.domains[key]; known != nil {
		return known
	}
	out := make(map[string]bool)
	for _, n := range p.snap.Nodes.All("") {
		if c := p.candidate(n); c.Eligible(spec) {
			out[place.Domain(n, c.Standing, spec)] = true
		}
	}
	p.domains[key] = out
	return out
}

// spreadNow counts the service's slots by node and by spread domain.
func (w *work) spreadNow() (own, domains map[string]int) {
	own, domains = make(map[string]int, len(w.slots)), make(map[string]int)
	for _, s := range w.slots {
		if len(s.news) > 0 {
			own[s.news[0].Node]++
			domains[w.domain(s.news[0].Node)]++
		}
	}
	return own, domains
}

func (w *work) domain(node string) string {
	at := w.at(node)
	if at.node == nil {
		return ""
	}
	return place.Domain(at.node, at.standing, &w.target.Spec)
}

// betters reports whether a move makes the service's spread more even, and not only otherwise uneven.
func (w *work) betters(from, to string, own, domains map[string]int) bool {
	if gap := domains[w.domain(from)] - domains[w.domain(to)]; w.domain(from) != w.domain(to) && gap != 1 {
		return gap > 1
	}
	return own[from]-own[to] > 1
}
