package place

import (
	"cmp"
	"math"
	"strconv"
	"strings"

	"github.com/tidwall/btree"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Index keeps a cluster's nodes sorted in placement order. It is not safe for concurrent use.
type Index struct {
	nodes    map[string]*Node
	pools    map[string]*pool
	groupsOf map[string][]*group // the groups that each node is in, by node ID
	log      []entry             // each node's entry before it changed; recorded once a pool exists
}

// pool holds the schedulable nodes that meet one set of constraints, grouped by failure domain.
type pool struct {
	spread []string
	groups []*group
}

// group holds the nodes of a pool that tie on the criteria ranked above per-node counts: they have
// the same failure domains and the same emulates and isLast.
type group struct {
	emulated bool
	last     bool
	domains  []string // one for each spread label
	order    *btree.BTreeG[entry]
}

// entry is a node's sort key within a group. The best node for a service sorts first.
type entry struct {
	failures, own, load, replicas int32
	node                          *Node
}

// entryOf returns the entry of n, given the service's failures and replicas on it.
func entryOf(n *Node, failures, own int) entry {
	return entry{int32(failures), int32(own), int32(n.load()), int32(n.Replicas), n}
}

func (a entry) compare(b entry, binpack bool) int {
	switch {
	case a.failures != b.failures:
		return int(a.failures - b.failures)
	case a.own != b.own:
		return int(a.own - b.own)
	case a.load != b.load:
		return byStrategy(int(a.load-b.load), binpack)
	case a.replicas != b.replicas:
		return byStrategy(int(a.replicas-b.replicas), binpack)
	}
	return strings.Compare(a.node.ID, b.node.ID)
}

// NewIndex returns an index that takes ownership of nodes. It ignores their Own and Failures, which
// a Search tracks.
func NewIndex(nodes []Node) *Index {
	x := &Index{
		nodes: make(map[string]*Node, len(nodes)), pools: make(map[string]*pool), groupsOf: make(map[string][]*group, len(nodes)),
	}
	for i := range nodes {
		x.nodes[nodes[i].ID] = &nodes[i]
	}
	return x
}

// Add counts by more replicas of spec on a node, or fewer if by is negative. It ignores unknown
// nodes.
func (x *Index) Add(node string, spec *holdfast.Spec, by int) {
	n := x.nodes[node]
	if n == nil {
		return
	}
	was := entryOf(n, 0, 0)
	n.Replicas += by
	if spec.Placement.Binpack {
		n.packed += by
	}
	n.reserve(spec, by)
	if len(x.pools) == 0 {
		return
	}
	x.log = append(x.log, was)
	now := entryOf(n, 0, 0)
	for _, g := range x.groupsOf[node] {
		g.order.Delete(was)
		g.order.Set(now)
	}
}

// CompareUsage orders two nodes by load and then by replicas, the emptier first. An unknown node is empty.
func (x *Index) CompareUsage(a, b string) int {
	m, n := x.nodes[a], x.nodes[b]
	if m == nil || n == nil {
		return FalseFirst(m != nil, n != nil)
	}
	return cmp.Or(m.load()-n.load(), m.Replicas-n.Replicas)
}

// Replicas returns the number of replicas on a node, or 0 if the node is unknown. It leaves out
// bin-packed replicas: they would follow a replica that rebalancing moved away from them, forever.
func (x *Index) Replicas(node string) int {
	if n := x.nodes[node]; n != nil {
		return n.Replicas - n.packed
	}
	return 0
}

// Fewest returns the lowest Replicas of any schedulable node that is not a last resort.
func (x *Index) Fewest() int {
	fewest := math.MaxInt32
	for _, n := range x.nodes {
		if !n.isLast() && n.unschedulable(false) == "" {
			fewest = min(fewest, n.Replicas-n.packed)
		}
	}
	return fewest
}

// Settle invalidates all Searches.
func (x *Index) Settle() { x.log = nil }

// Key is equal for specs that allow the same nodes and rank them in the same way.
func Key(spec *holdfast.Spec) string {
	p := &spec.Placement
	return strings.Join([]string{
		strings.Join(p.Spread, "\x00"), strings.Join(p.Constraints, "\x00"), strings.Join(spec.Architectures, "\x00"),
		spec.Isolation, strconv.FormatBool(p.Binpack),
	}, "\x01")
}

// poolOf returns the nodes that spec allows. Pools are cached by Key.
func (x *Index) poolOf(spec *holdfast.Spec) *pool {
	key := Key(spec)
	if p := x.pools[key]; p != nil {
		return p
	}
	p := &pool{spread: spreadOver(spec)}
	groups := make(map[string]*group)
	for id, n := range x.nodes {
		if n.unschedulable(false) != "" || !n.Allowed(spec) {
			continue
		}
		g := p.group(groups, n, spec)
		g.order.Set(entryOf(n, 0, 0))
		x.groupsOf[id] = append(x.groupsOf[id], g)
	}
	x.pools[key] = p
	return p
}

// group returns the group of n from groups, creating it if necessary.
func (p *pool) group(groups map[string]*group, n *Node, spec *holdfast.Spec) *group {
	var name strings.Builder
	domains := make([]string, len(p.spread))
	for i, label := range p.spread {
		domains[i] = domain(n, label)
		name.WriteString(domains[i] + "\x00")
	}
	if n.emulates(spec) {
		name.WriteString("emulated")
	}
	if n.isLast() {
		name.WriteString("last")
	}
	g := groups[name.String()]
	if g == nil {
		g = &group{emulated: n.emulates(spec), last: n.isLast(), domains: domains, order: newOrder(spec.Placement.Binpack)}
		groups[name.String()] = g
		p.groups = append(p.groups, g)
	}
	return g
}

// newOrder returns a B-tree with small nodes, because each Search modifies a copy-on-write clone.
func newOrder(binpack bool) *btree.BTreeG[entry] {
	return btree.NewBTreeGOptions(func(a, b entry) bool { return a.compare(b, binpack) < 0 }, btree.Options{NoLocks: true, Degree: 8})
}
