package place

import (
	"cmp"
	"maps"
	"slices"

	"github.com/tidwall/btree"

	"github.com/holdfast/holdfast"
)

// Search places the replicas of one release, one after the other. It comes to the choice that Choose makes of all nodes,
// and looks at few of them: those of the best failure domains, in their order, until one fits.
type Search struct {
	index    *Index
	spec     *holdfast.Spec
	own      map[string]int // the caller's
	failures map[string]int // the caller's
	seen     int            // how much of the index's log is in here

	tally  map[string]*int // replicas of the service by domain
	marked map[string]mark // nodes whose order here is not the index's
	ranks  []*rank
	at     map[*group]*rank
}

// rank is a group as the service sees it.
type rank struct {
	*group
	counts []*int // replicas of the service in each of the group's domains
	order  *btree.BTreeG[entry]
}

// mark is a node with replicas or failures of the service, as it stands here.
type mark struct {
	entry
	in *rank // nil: it may not be used
}

// Freed is what a replica holds that the one to be placed takes over from: it does not count.
type Freed struct {
	Node string
	Spec *holdfast.Spec // nil: of a release that is gone
}

// Search begins to place replicas of spec. own and failures are how many replicas of the service, and recent failures of
// it, are on each node; they stay the caller's, who counts in own each replica that it adds to the index.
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
		s.note(id, entry{})
	}
	for id := range failures {
		s.note(id, entry{})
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

// note gives a node the order that its counts ask for now. Where it is not marked yet it stands as was, if that is of a
// node, or as the index has it.
func (s *Search) note(id string, was entry) {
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

// rankOf returns where n is, or nil.
func (s *Search) rankOf(n *Node) *rank {
	for _, g := range s.index.homes[n.ID] {
		if r := s.at[g]; r != nil {
			return r
		}
	}
	return nil
}

// Choose returns the best node for want, which is of the Search's spec. What freed holds does not count. When it returns
// none, the reason is for Choose to tell.
func (s *Search) Choose(want Want, freed []Freed) Choice {
	for _, was := range s.index.log[s.seen:] {
		s.note(was.node.ID, was)
	}
	s.seen = len(s.index.log)
	apart := s.setApart(freed)
	defer s.putBack(freed)
	if want.Pin != "" {
		return s.pinned(want, apart)
	}
	best := s.bestOf(&want, apart)
	for _, n := range apart {
		if c := s.candidate(n); fits(n, &want) && (best.node == nil || c.compare(best) < 0) {
			best = c
		}
	}
	if best.node == nil {
		return Choice{}
	}
	_, despite := refusals(best.node, &want)
	return chosen(Verdict{Node: best.node.ID, Despite: despite, Score: s.score(best)}, want)
}

// setApart returns the nodes of freed, as they are without it, and takes it from the counts of their domains.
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
			n = s.whole(shared)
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

// whole is a copy of n with the service's counts.
func (s *Search) whole(n *Node) *Node {
	c := *n
	c.Own, c.Failures = s.own[n.ID], s.failures[n.ID]
	return &c
}

// Without takes a replica of the service from what n counts. spec is what it holds there, or nil.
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
		n = s.whole(shared)
	}
	if n.away(want.PinReason) != "" || !fits(n, &want) {
		return Choice{}
	}
	_, despite := refusals(n, &want)
	return chosen(Verdict{Node: n.ID, Despite: despite}, want)
}

// candidate is a node with all that it is compared by.
type candidate struct {
	entry
	last   bool
	counts []int
}

func (c candidate) compare(o candidate) int {
	return cmp.Or(FalseFirst(c.last, o.last), slices.Compare(c.counts, o.counts), c.entry.compare(o.entry))
}

func (s *Search) candidate(n *Node) candidate {
	c := candidate{entry: entryOf(n, n.Failures, n.Own), last: n.isLast()}
	for _, label := range spreadOver(s.spec) {
		c.counts = append(c.counts, *s.count(domain(n, label)))
	}
	return c
}

func (s *Search) score(c candidate) Score {
	out := Score{Fell: !c.node.Calm, Short: c.node.MemShort, Failures: int(c.failures), Own: int(c.own), Load: int(c.load), Replicas: int(c.replicas)}
	for i, label := range spreadOver(s.spec) {
		out.Domains = append(out.Domains, Count{domain(c.node, label), c.counts[i]})
	}
	return out
}

// bestOf returns the best node that fits and is not set apart; its node is nil when there is none. Groups that are equal
// compete, and worse ones are looked at when none of the better has a node that fits.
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
			if e, ok := r.first(want, apart); ok && (best.node == nil || e.compare(best.entry) < 0) {
				best = candidate{entry: e, last: r.last, counts: r.now()}
			}
		}
		if best.node != nil {
			return best
		}
		level = next
	}
}

// nextLevel returns one of the best groups that are worse than after, or of all when that is nil.
func (s *Search) nextLevel(after *rank) (next *rank) {
	for _, r := range s.ranks {
		if (after == nil || r.compare(after) > 0) && (next == nil || r.compare(next) < 0) {
			next = r
		}
	}
	return next
}

func (r *rank) compare(o *rank) int {
	return cmp.Or(FalseFirst(r.last, o.last), slices.CompareFunc(r.counts, o.counts, func(a, b *int) int { return *a - *b }))
}

func (r *rank) now() []int {
	out := make([]int, len(r.counts))
	for i, c := range r.counts {
		out[i] = *c
	}
	return out
}

// first returns the best node of the group that fits and is not set apart.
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
