package place_test

import (
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/plan/place"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func node(id string, change ...func(*place.Node)) place.Node {
	n := place.Node{Node: &holdfast.Node{ID: id, Name: "host-" + id, CPUs: 4, MemBytes: 4 << 30, Labels: map[string]string{}}, Status: &holdfast.NodeStatus{Node: id}, Stable: true}
	for _, f := range change {
		f(&n)
	}
	return n
}

func label(key, value string) func(*place.Node) {
	return func(n *place.Node) { n.Labels[key] = value }
}

func own(n int) func(*place.Node) {
	return func(x *place.Node) { x.Own, x.Replicas = n, n }
}

func only(n *place.Node) { n.Only = true }

func TestChoose(t *testing.T) {
	host := holdfast.Port{Published: 443, Protocol: "tcp", Mode: "host"}
	taken := func(n *place.Node) { n.Ports = map[holdfast.Port]int{place.HostPort(host): 1} }
	cases := []struct {
		name  string
		nodes []place.Node
		want  place.Want
		spec  holdfast.Spec
		node  string
		why   string
	}{
		{name: "no node", why: "there is no node"},
		{name: "one node", nodes: []place.Node{node("a")}, node: "a", why: "0 of the service on it"},
		{name: "equal ones", nodes: []place.Node{node("b"), node("a")}, node: "a", why: "0 replicas in total"},
		{name: "fewest of its own", nodes: []place.Node{node("a", own(2)), node("b", own(1))}, node: "b", why: "1 of the service on it"},
		{name: "drained", nodes: []place.Node{node("a", func(n *place.Node) { n.Status.Drained = true }), node("b", own(9))}, node: "b"},
		{
			name: "fewest failures", node: "b",
			nodes: []place.Node{node("a", func(n *place.Node) { n.Failures = 1 }), node("b", own(3))},
		},
		{
			name: "constraint", spec: constrained("node.labels.disk == ssd", "node.hostname != host-a"), node: "c",
			nodes: []place.Node{node("a", label("disk", "ssd")), node("b"), node("c", label("disk", "ssd"))},
		},
		{
			name: "constraint that none meets", spec: constrained("node.labels.disk == ssd"), nodes: []place.Node{node("a"), node("b")},
			why: "no node fits (2 nodes: does not meet node.labels.disk == ssd)",
		},
		{
			name: "short of memory", node: "b", why: "1 of the service on it",
			nodes: []place.Node{node("a", func(n *place.Node) { n.MemoryPressure = true }), node("b", own(1))},
		},
		{
			name: "all short of memory", node: "a", why: "low on memory",
			nodes: []place.Node{node("a", func(n *place.Node) { n.MemoryPressure = true })},
		},
		{
			name: "limits where nothing is reserved", node: "b", why: "25 % reserved",
			nodes: []place.Node{node("a", func(n *place.Node) { n.LimitMemBytes = 3 << 30 }), node("b", func(n *place.Node) { n.MemBytes = 1 << 30 })},
		},
		{
			name: "architecture", spec: constrained("node.platform.arch == riscv64"), node: "b",
			nodes: []place.Node{node("a"), node("b", func(n *place.Node) { n.Arch = "riscv64" })},
		},
		{
			name: "the image's architecture", spec: holdfast.Spec{Architectures: []string{"arm64"}}, node: "b",
			nodes: []place.Node{node("a", func(n *place.Node) { n.Arch = "amd64" }), node("b", own(3), func(n *place.Node) { n.Arch = "arm64" })},
		},
		{
			name: "no node of the image's architecture", spec: holdfast.Spec{Architectures: []string{"arm64", "s390x"}},
			nodes: []place.Node{node("a", only, func(n *place.Node) { n.Arch = "amd64" })}, why: "1 node: is amd64, but the image is for arm64, s390x",
		},
		{name: "role", spec: constrained("node.role == worker", "node.role == manager"), nodes: []place.Node{node("a")}, node: "a"},
		{
			name: "spread before count", spec: holdfast.Spec{Placement: holdfast.Placement{Spread: []string{"node.labels.zone"}}}, node: "c",
			nodes: []place.Node{node("a", label("zone", "x"), own(1)), node("b", label("zone", "x")), node("c", label("zone", "y"))},
		},
		{
			name: "most per node", spec: holdfast.Spec{Placement: holdfast.Placement{MaxPerNode: 2}},
			nodes: []place.Node{node("a", own(2))}, why: "has 2 of at most 2 replicas",
		},
		{
			name: "CPUs", spec: holdfast.Spec{Resources: holdfast.Resources{ReservedCPUs: 2}}, node: "b",
			nodes: []place.Node{node("a", func(n *place.Node) { n.CPUs = 3 }), node("b", own(5))},
		},
		{
			name: "memory", spec: holdfast.Spec{Resources: holdfast.Resources{ReservedMemBytes: 2 << 30}},
			nodes: []place.Node{node("a", func(n *place.Node) { n.MemBytes = 3 << 30 })}, why: "has 1024 of 2048 MiB memory",
		},
		{
			name: "least reserved", spec: holdfast.Spec{Resources: holdfast.Resources{ReservedCPUs: 1}}, node: "b",
			nodes: []place.Node{node("a", func(n *place.Node) { n.CPUs = 2 }), node("b", func(n *place.Node) { n.CPUs = 1 })},
		},
		{
			name: "the only node, whatever is reserved", spec: holdfast.Spec{Resources: holdfast.Resources{ReservedCPUs: 8, ReservedMemBytes: 8 << 30}},
			nodes: []place.Node{node("a", only)}, node: "a",
			why: "the only node, although it has 4 of 8 CPUs available to reserve and has 4096 of 8192 MiB memory available to reserve",
		},
		{
			name: "the only node, whatever the constraints", spec: constrained("node.labels.disk == ssd"), want: place.Want{Pin: "a", PinReason: "the node that has volume data"},
			nodes: []place.Node{node("a", only)}, node: "a", why: "the only node, although it does not meet node.labels.disk == ssd",
		},
		{
			name: "the only node, scaled by load", nodes: []place.Node{node("a", only, own(1))}, why: "has 4 of 8 CPUs available to reserve",
			spec: holdfast.Spec{Resources: holdfast.Resources{ReservedCPUs: 8}, Scale: &holdfast.Scale{}},
		},
		{
			name: "the only node is drained", spec: constrained("node.labels.disk == ssd"), why: "1 node: drained",
			nodes: []place.Node{node("a", only, func(n *place.Node) { n.Status.Drained = true })},
		},
		{
			name: "the only node has the port taken", spec: holdfast.Spec{Ports: []holdfast.Port{host}}, nodes: []place.Node{node("a", only, taken)},
			why: "has port 443/tcp in use",
		},
		{name: "port", spec: holdfast.Spec{Ports: []holdfast.Port{host}}, nodes: []place.Node{node("a", taken), node("b", own(1))}, node: "b"},
		{
			name: "port everywhere", spec: holdfast.Spec{Ports: []holdfast.Port{host}}, nodes: []place.Node{node("a", taken)},
			why: "has port 443/tcp in use",
		},
		{
			name: "pinned", want: place.Want{Pin: "b", PinReason: "the node that has volume data"}, nodes: []place.Node{node("a"), node("b", own(4))},
			node: "b", why: "the node that has volume data",
		},
		{
			name: "pinned to one that is gone", want: place.Want{Pin: "z", PinReason: "the node that has volume data"}, nodes: []place.Node{node("a")},
			why: "1 node: not the node that has volume data",
		},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			c.want.Spec = &c.spec
			got := place.Choose(c.nodes, c.want)
			if got.Node != c.node || !strings.Contains(got.Reason, c.why) {
				t.Errorf("got %q because %q, want %q because %q", got.Node, got.Reason, c.node, c.why)
			}
		})
	}
}

func constrained(constraints ...string) holdfast.Spec {
	return holdfast.Spec{Placement: holdfast.Placement{Constraints: constraints}}
}

func FuzzConstraint(f *testing.F) {
	for _, seed := range []string{"node.id == a", "node.labels.x!=y", "==", "node.role==", "node.labels.==x"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, c string) {
		spec := constrained(c)
		if place.Check(spec.Placement.Constraints) == nil {
			n := node("a")
			n.Eligible(&spec)
		}
	})
}
