package place

import (
	"cmp"
	"maps"
	"slices"

	"github.com/tidwall/btree"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Search places the replicas of one release in sequence. It makes the same choice as Choose, but
// examines only the nodes of the best failure domains, in order, until one fits.
type Search struct {
	index    *Index
	spec     *holdfast.Spec
	own      map[string]int // owned by the caller
	failures map[string]int // owned by the caller
	seen     int            // entries of the index's log already applied

	tally  map[string]*int // replicas of the service by domain
	marked map[string]mark // nodes whose order here differs from the index's
	ranks  []*rank
	at     map[*group]*rank
}

// rank is a group ordered for one service.
type rank struct {
	*group
	counts []*int // replicas of the service in each of the group's domains
	order  *btree.BTreeG[entry]
}

// mark is the current entry of a node that has replicas or failures of the service.
type mark struct {
	entry
	in *rank // nil if the node is not usable
}

// Freed describes the resources of a replica that is being replaced. Placement treats them as free.
type Freed struct {
	Node string
	Spec *holdfast.Spec // nil if the release was deleted
}

// Search starts placing replicas of spec. own and failures count the service's replicas and recent
// failures by node. The caller keeps them, and must count in own each replica that it adds to the
// index.
func (x *Index) Search(spec *holdfast.Spec, own, failures map[string]int) *Search {
	s := &Search{
		index: x, spec: spec, own: own, failures: failures,
		tally: make(map[string]*int), marked: make(map[string]mark, len(own)), at: make(map[*group]*rank),
	}
	p := x.poolOf(spec)
	s.seen = len(x.log)
	for _, g := range p.groups {
		r := &rank{group: g, order: g.order.Copy()}
		for _, d := range g.domains {
			r.counts = append(r.counts, s.count(d))
		}
		s.ranks, s.at[g] = append(s.ranks, r), r
	}
	for id := range own {
		s.reorder(id, entry{})
	}
	for id := range failures {
		s.reorder(id, entry{})
	}
	return s
}

func (s *Search) count(domain string) *int {
	c := s.tally[domain]
	if c == nil {
		c = new(int)
		s.tally[domain] = c
	}
	return c
}

// reorder repositions a node for its current counts. If the node is not marked yet, its old entry
// is was, or the index's entry if was is zero.
func (s *Search) reorder(id string, was entry) {
	n := s.index.nodes[id]
	if n == nil {
		return
	}
	m, known := s.marked[id]
	now := entryOf(n, s.failures[id], s.own[id])
	if !known {
		m.entry, m.in = was, s.rankOf(n)
		if was.node == nil {
			m.entry = entryOf(n, 0, 0)
		}
	}
	for _, label := range spreadOver(s.spec) {
		*s.count(domain(n, label)) += int(now.own - m.own)
	}
	if m.in != nil {
		m.in.order.Delete(m.entry)
		m.in.order.Set(now)
	}
	s.marked[id] = mark{now, m.in}
}

// rankOf returns the rank that contains n, or nil.
func (s *Search) rankOf(n *Node) *rank {
	for _, g := range s.index.groupsOf[n.ID] {
		if r := s.at[g]; r != nil {
			return r
		}
	}
	return nil
}

// Choose returns the best node for want, which must have the Search's spec. The resources in freed
// count as free. If no node fits, it gives no reason; call the function Choose for one.
func (s *Search) Choose(want Want, freed []Freed) Choice {
	for _, was := range s.index.log[s.seen:] {
		s.reorder(was.node.ID, was)
	}
	s.seen = len(s.index.log)
	apart := s.setApart(freed)
	defer s.putBack(freed)
	if want.Pin != "" {
		return s.pinned(want, apart)
	}
	best := s.bestOf(&want, apart)
	for _, n := range apart {
		if c := s.candidate(n); fits(n, &want) && (best.node == nil || c.compare(best, s.spec.Placement.Binpack) < 0) {
			best = c
		}
	}
	if best.node == nil {
		return Choice{}
	}
	_, despite := refusals(best.node, &want)
	return chosen(api.NodeVerdict{Node: best.node.ID, Waived: despite, Score: s.score(best)}, want)
}

// setApart returns copies of the nodes in freed with those resources released, and subtracts the
// replicas from their domains' counts.
func (s *Search) setApart(freed []Freed) map[string]*Node {
	if len(freed) == 0 {
		return nil
	}
	apart := make(map[string]*Node, len(freed))
	for _, f := range freed {
		n := apart[f.Node]
		if n == nil {
			shared := s.index.nodes[f.Node]
			if shared == nil {
				continue
			}
			n = s.withCounts(shared)
			apart[f.Node] = n
		}
		n.Without(f.Spec)
		s.shift(n, -1)
	}
	return apart
}

func (s *Search) putBack(freed []Freed) {
	for _, f := range freed {
		if n := s.index.nodes[f.Node]; n != nil {
			s.shift(n, 1)
		}
	}
}

func (s *Search) shift(n *Node, by int) {
	for _, label := range spreadOver(s.spec) {
		*s.count(domain(n, label)) += by
	}
}

// withCounts returns a copy of n with the service's counts.
func (s *Search) withCounts(n *Node) *Node {
	c := *n
	c.Own, c.Failures = s.own[n.ID], s.failures[n.ID]
	return &c
}

// Without subtracts one replica of the service from n. spec gives its resources, and may be nil.
func (n *Node) Without(spec *holdfast.Spec) {
	n.Own--
	if spec == nil {
		return
	}
	n.Ports = maps.Clone(n.Ports)
	n.reserve(spec, -1)
}

func (s *Search) pinned(want Want, apart map[string]*Node) Choice {
	n := apart[want.Pin]
	if n == nil {
		shared := s.index.nodes[want.Pin]
		if shared == nil {
			return Choice{}
		}
		n = s.withCounts(shared)
	}
	if n.unavailable(want.PinReason) != "" || !fits(n, &want) {
		return Choice{}
	}
	_, despite := refusals(n, &want)
	return chosen(api.NodeVerdict{Node: n.ID, Waived: despite}, want)
}

// candidate is a node with its complete sort key.
type candidate struct {
	entry
	emulated, last bool
	counts         []int
}

func (c candidate) compare(o candidate, binpack bool) int {
	return cmp.Or(FalseFirst(c.emulated, o.emulated), FalseFirst(c.last, o.last), slices.Compare(c.counts, o.counts), c.entry.compare(o.entry, binpack))
}

func (s *Search) candidate(n *Node) candidate {
	c := candidate{entry: entryOf(n, n.Failures, n.Own), emulated: n.emulates(s.spec), last: n.isLast()}
	for _, label := range spreadOver(s.spec) {
		c.counts = append(c.counts, *s.count(domain(n, label)))
	}
	return c
}

func (s *Search) score(c candidate) api.NodeScore {
	out := api.NodeScore{Emulated: c.emulated, Cooldown: !c.node.Stable, MemoryPressure: c.node.MemoryPressure, Failures: int(c.failures), Own: int(c.own), Load: int(c.load), Replicas: int(c.replicas)}
	out.Binpack = s.spec.Placement.Binpack
	for i, label := range spreadOver(s.spec) {
		out.Domains = append(out.Domains, api.DomainCount{Domain: domain(c.node, label), Own: c.counts[i]})
	}
	return out
}

// bestOf returns the best node that fits and is not in apart, or a candidate with a nil node. It
// compares equally ranked groups with each other, and tries worse groups only if no node fits.
func (s *Search) bestOf(want *Want, apart map[string]*Node) (best candidate) {
	var level *rank
	for {
		next := s.nextLevel(level)
		if next == nil {
			return candidate{}
		}
		for _, r := range s.ranks {
			if r.compare(next) != 0 {
				continue
			}
			if e, ok := r.first(want, apart); ok && (best.node == nil || e.compare(best.entry, s.spec.Placement.Binpack) < 0) {
				best = candidate{entry: e, emulated: r.emulated, last: r.last, counts: r.now()}
			}
		}
		if best.node != nil {
			return best
		}
		level = next
	}
}

// nextLevel returns one of the best groups that rank below after, or of all groups if after is nil.
func (s *Search) nextLevel(after *rank) (next *rank) {
	for _, r := range s.ranks {
		if (after == nil || r.compare(after) > 0) && (next == nil || r.compare(next) < 0) {
			next = r
		}
	}
	return next
}

func (r *rank) compare(o *rank) int {
	return cmp.Or(FalseFirst(r.emulated, o.emulated), FalseFirst(r.last, o.last), slices.CompareFunc(r.counts, o.counts, func(a, b *int) int { return *a - *b }))
}

func (r *rank) now() []int {
	out := make([]int, len(r.counts))
	for i, c := range r.counts {
		out[i] = *c
	}
	return out
}

// first returns the group's best node that fits and is not in apart.
func (r *rank) first(want *Want, apart map[string]*Node) (found entry, ok bool) {
	r.order.Scan(func(e entry) bool {
		if apart[e.node.ID] != nil {
			return true
		}
		n := *e.node
		n.Own, n.Failures = int(e.own), int(e.failures)
		if ok = fits(&n, want); ok {
			found = e
		}
		return !ok
	})
	return found, ok
}
