package place

import (
	"math"
	"strings"

	"github.com/tidwall/btree"

	"github.com/holdfast/holdfast"
)

// Index holds the nodes of a cluster sorted as placements look at them, and keeps that up to date. It is for one
// goroutine.
type Index struct {
	nodes map[string]*Node
	pools map[string]*pool
	homes map[string][]*group // the groups that a node is in, by its ID
	log   []entry             // how nodes stood before they got a replica, since there are pools
}

// pool is the nodes that some constraints allow and that may be used at all, by failure domain.
type pool struct {
	spread []string
	groups []*group
}

// group is the nodes of a pool that are alike for what is weighed before a node's own counts: those of the same failure
// domains that are, or are not, used last.
type group struct {
	last    bool
	domains []string // one for each spread label
	order   *btree.BTreeG[entry]
}

// entry is a node in the order of one group: the best for a service comes first.
type entry struct {
	failures, own, load, replicas int32
	node                          *Node
}

// entryOf is how n stands with so many failures and replicas of the service.
func entryOf(n *Node, failures, own int) entry {
	return entry{int32(failures), int32(own), int32(n.load()), int32(n.Replicas), n}
}

func (a entry) compare(b entry) int {
	switch {
	case a.failures != b.failures:
		return int(a.failures - b.failures)
	case a.own != b.own:
		return int(a.own - b.own)
	case a.load != b.load:
		return int(a.load - b.load)
	case a.replicas != b.replicas:
		return int(a.replicas - b.replicas)
	}
	return strings.Compare(a.node.ID, b.node.ID)
}

// NewIndex returns the index of nodes, which are its own from then on. Their Own and Failures are not looked at: a Search
// knows those.
func NewIndex(nodes []Node) *Index {
	x := &Index{
		nodes: make(map[string]*Node, len(nodes)), pools: make(map[string]*pool), homes: make(map[string][]*group, len(nodes)),
	}
	for i := range nodes {
		x.nodes[nodes[i].ID] = &nodes[i]
	}
	return x
}

// Add counts so many more replicas of spec on a node; fewer, when by is below 0. A node that is not there is no error.
func (x *Index) Add(node string, spec *holdfast.Spec, by int) {
	n := x.nodes[node]
	if n == nil {
		return
	}
	was := entryOf(n, 0, 0)
	n.Replicas += by
	n.reserve(spec, by)
	if len(x.pools) == 0 {
		return
	}
	x.log = append(x.log, was)
	now := entryOf(n, 0, 0)
	for _, g := range x.homes[node] {
		g.order.Delete(was)
		g.order.Set(now)
	}
}

// Replicas is how many there are on a node; 0 when it is not there.
func (x *Index) Replicas(node string) int {
	if n := x.nodes[node]; n != nil {
		return n.Replicas
	}
	return 0
}

// Fewest is how many replicas the node has that has the fewest of those that may be used, and not last.
func (x *Index) Fewest() int {
	fewest := math.MaxInt32
	for _, n := range x.nodes {
		if !n.isLast() && n.closed(false) == "" {
			fewest = min(fewest, n.Replicas)
		}
	}
	return fewest
}

// Settle ends all Searches.
func (x *Index) Settle() { x.log = nil }

// poolOf returns the nodes that spec allows; it is made on the first call for the like of spec.
func (x *Index) poolOf(spec *holdfast.Spec) *pool {
	spread := spreadOver(spec)
	key := strings.Join(spread, "\x00") + "\x01" + strings.Join(spec.Placement.Constraints, "\x00")
	if p := x.pools[key]; p != nil {
		return p
	}
	p := &pool{spread: spread}
	groups := make(map[string]*group)
	for id, n := range x.nodes {
		if n.closed(false) != "" || !n.Allowed(spec) {
			continue
		}
		g := p.group(groups, n)
		g.order.Set(entryOf(n, 0, 0))
		x.homes[id] = append(x.homes[id], g)
	}
	x.pools[key] = p
	return p
}

// group returns the group of n, of those that are there by their names.
func (p *pool) group(groups map[string]*group, n *Node) *group {
	var name strings.Builder
	domains := make([]string, len(p.spread))
	for i, label := range p.spread {
		domains[i] = domain(n, label)
		name.WriteString(domains[i] + "\x00")
	}
	if n.isLast() {
		name.WriteString("last")
	}
	g := groups[name.String()]
	if g == nil {
		g = &group{last: n.isLast(), domains: domains, order: newOrder()}
		groups[name.String()] = g
		p.groups = append(p.groups, g)
	}
	return g
}

// newOrder has small nodes: each Search writes into a copy of its own.
func newOrder() *btree.BTreeG[entry] {
	return btree.NewBTreeGOptions(func(a, b entry) bool { return a.compare(b) < 0 }, btree.Options{NoLocks: true, Degree: 8})
}
