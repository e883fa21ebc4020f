package place_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/holdfast/holdfast/internal/plan/place"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// anySpec returns a spec with a random mix of placement settings.
func anySpec(random *rand.Rand) *holdfast.Spec {
	pick := func(n int) bool { return random.IntN(n) == 0 }
	var s holdfast.Spec
	if pick(3) {
		s.Placement.Constraints = []string{"node.labels.disk == ssd"}
	}
	if pick(3) {
		s.Placement.Spread = []string{"node.labels.zone", "node.labels.rack"}
	}
	if pick(4) {
		s.Placement.MaxPerNode = 2
	}
	if pick(2) {
		s.Resources.ReservedCPUs = float64(random.IntN(3)) / 2
	}
	if pick(2) {
		s.Resources.ReservedMemBytes = int64(random.IntN(3)) << 29
	}
	if pick(3) {
		s.Resources.CPUs, s.Resources.MemoryBytes = float64(random.IntN(3))/2, int64(random.IntN(3))<<29
	}
	if pick(3) {
		s.Scale = &holdfast.Scale{}
	}
	if pick(4) {
		s.Ports = []holdfast.Port{{Published: uint16(80 + random.IntN(2)), Protocol: "tcp", Mode: "host"}}
	}
	if pick(3) {
		s.Isolation = holdfast.IsolationVM
	}
	s.Placement.Binpack = pick(3)
	s.Architectures = [][]string{nil, {"amd64"}, {"amd64", "arm64"}}[random.IntN(3)]
	return &s
}

func anyNode(random *rand.Rand, i int) place.Node {
	n := node(fmt.Sprintf("n%02d", i))
	n.Labels["zone"] = string(rune('a' + random.IntN(3)))
	n.Labels["rack"] = string(rune('p' + random.IntN(2)))
	n.Labels["disk"] = []string{"ssd", "hdd"}[random.IntN(2)]
	n.Stable, n.MemoryPressure = random.IntN(6) > 0, random.IntN(6) == 0
	n.VM = []holdfast.Accelerator{"", holdfast.KVM, holdfast.Emulation}[random.IntN(3)]
	n.Arch = []string{"amd64", "arm64"}[random.IntN(2)]
	n.Status.Drained = random.IntN(8) == 0
	n.Status.Liveness = []holdfast.Liveness{"", holdfast.Alive, holdfast.Suspect, holdfast.Dead}[max(random.IntN(16)-12, 0)]
	return n
}

// placed is a replica of the service that is being placed.
type placed struct {
	node string
	spec *holdfast.Spec
}

// Search must make the same choice, with the same reason, as Choose.
func TestSearchChoosesAsChooseDoes(t *testing.T) {
	for seed := range uint64(300) {
		random := rand.New(rand.NewPCG(seed, 1))
		var nodes []place.Node
		for i := range 1 + random.IntN(20) {
			nodes = append(nodes, anyNode(random, i))
		}
		nodes[0].Only = len(nodes) == 1
		index := place.NewIndex(nodes)
		specs := []*holdfast.Spec{anySpec(random), anySpec(random)}
		for range 3 {
			placeService(t, seed, random, index, nodes, specs)
		}
	}
}

// placeService places replicas of two releases of a service, some of which take over from others.
func placeService(t *testing.T, seed uint64, random *rand.Rand, index *place.Index, nodes []place.Node, specs []*holdfast.Spec) {
	own, failures := map[string]int{}, map[string]int{}
	for _, n := range nodes {
		if random.IntN(8) == 0 {
			failures[n.ID] = 1
		}
	}
	var there []placed
	searches := map[*holdfast.Spec]*place.Search{}
	for step := range 15 {
		spec := specs[random.IntN(2)]
		if searches[spec] == nil {
			searches[spec] = index.Search(spec, own, failures)
		}
		want := place.Want{Spec: spec}
		if random.IntN(8) == 0 {
			want.Pin, want.PinReason = nodes[random.IntN(len(nodes))].ID, "the node that has volume data"
		}
		var freed []place.Freed
		if len(there) > 0 && random.IntN(2) == 0 {
			of := there[random.IntN(len(there))]
			freed = append(freed, place.Freed{Node: of.node, Spec: of.spec})
		}
		wanted := place.Choose(seenBy(nodes, own, failures, freed), want)
		got := searches[spec].Choose(want, freed)
		if got.Node != wanted.Node || got.Node != "" && got != wanted {
			t.Fatalf("seed %d, step %d: the search chose %+v, a look at all nodes %+v", seed, step, got, wanted)
		}
		if got.Node != "" {
			index.Add(got.Node, spec, 1)
			own[got.Node]++
			there = append(there, placed{got.Node, spec})
		}
		if len(there) > 0 && random.IntN(6) == 0 {
			i := random.IntN(len(there))
			own[there[i].node]--
			index.Add(there[i].node, there[i].spec, -1)
			there = slices.Delete(there, i, i+1)
		}
	}
}

// seenBy returns the nodes with the service's counts filled in.
func seenBy(nodes []place.Node, own, failures map[string]int, freed []place.Freed) []place.Node {
	out := slices.Clone(nodes)
	for i := range out {
		out[i].Own, out[i].Failures = own[out[i].ID], failures[out[i].ID]
		for _, f := range freed {
			if f.Node == out[i].ID {
				out[i].Without(f.Spec)
			}
		}
	}
	return out
}

func TestExplain(t *testing.T) {
	spec := constrained("node.labels.disk == ssd")
	spec.Resources.ReservedCPUs = 2
	nodes := []place.Node{
		node("a", label("disk", "ssd"), label("zone", "x"), own(1)),
		node("b", func(n *place.Node) { n.Status.Drained, n.CPUs = true, 3 }),
		node("c", label("disk", "ssd"), label("zone", "y"), func(n *place.Node) { n.CPUs = 2 }),
		node("d", label("disk", "ssd"), label("zone", "y"), func(n *place.Node) { n.Stable = false }),
		node("e", label("disk", "ssd"), func(n *place.Node) { n.Status.Liveness = holdfast.Dead }),
	}
	want := []string{
		"c []: 0 of the service in zone=y, 0 of the service on it, 50 % reserved, 0 replicas in total",
		"a []: 1 of the service in zone=x, 1 of the service on it, 0 % reserved, 1 replicas in total",
		"d []: failed recently, 0 of the service in zone=y, 0 of the service on it, 0 % reserved, 0 replicas in total",
		"b [drained does not meet node.labels.disk == ssd has 1 of 2 CPUs available to reserve]: 0 of the service on it, 75 % reserved, 0 replicas in total",
		"e [is dead]: 0 of the service on it, 0 % reserved, 0 replicas in total",
	}
	for i, v := range place.Explain(nodes, place.Want{Spec: &spec}) {
		if got := fmt.Sprintf("%s %v: %s", v.Node, v.Refused, place.DescribeScore(v.Score)); got != want[i] {
			t.Errorf("got  %s\nwant %s", got, want[i])
		}
	}
}
