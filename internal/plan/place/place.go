// Package place chooses the node for a replica and explains the choice. It is pure and imports only
// package holdfast, api (for its report types) and a B-tree library.
//
// Choose and Explain examine every node. Index and Search make the same choice but examine only a
// few.
package place

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Node is a candidate node for one service.
type Node struct {
	*holdfast.Node
	Status   *holdfast.NodeStatus
	Only     bool    // the cluster's only node: constraints and reservations are hints, as in Docker Compose
	Stable   bool    // not in a cooldown after flapping
	CPUs     float64 // reserved by replicas on it
	MemBytes int64   // reserved by replicas on it
	// LimitCPUs and LimitMemBytes sum the limits of the replicas on it that have no reservation.
	LimitCPUs     float64
	LimitMemBytes int64
	Replicas      int // of any service
	Own           int // replicas of the service to be placed
	Failures      int // recent failures on it of the service to be placed
	Ports         map[holdfast.Port]int

	packed int // those of Replicas that are bin-packed; counted by Index
}

// Want is a placement request.
type Want struct {
	Spec *holdfast.Spec
	// Pin, if set, is the only acceptable node. PinReason says why.
	Pin       string
	PinReason string
	Remedy    string // advice for when Pin is unavailable; "" or starts with "; "
	// Stays allows Pin even if it is drained, because the replica can run nowhere else.
	Stays bool
	// Among, if not empty and Pin is "", lists the acceptable nodes. PinReason says why.
	Among []string
}

// Allows reports whether Pin and Among allow a node.
func (w *Want) Allows(node string) bool {
	if w.Pin != "" {
		return node == w.Pin
	}
	return len(w.Among) == 0 || slices.Contains(w.Among, node)
}

// Choice is the chosen node, or "" if none fits, with a one-line reason.
type Choice struct {
	Node   string
	Reason string
}

// Choose returns the best of nodes for want. It filters out unusable nodes and ranks the rest by,
// in order: no emulation; no recent flap or memory pressure; fewest replicas of the service in the same spread
// domain (Placement.Spread, or the label zone); fewest recent failures of the service; fewest
// replicas of the service; least reserved; fewest replicas in total. Placement.Binpack reverses
// the last two. Ties are broken by ID, so the choice is deterministic.
func Choose(nodes []Node, want Want) Choice {
	if why := waitsForPin(nodes, want); why != "" {
		return Choice{Reason: why}
	}
	verdicts := judge(nodes, want)
	if len(verdicts) == 0 || len(verdicts[0].Refused) > 0 {
		return Choice{Reason: noneFits(verdicts)}
	}
	return chosen(verdicts[0], want)
}

func chosen(best api.NodeVerdict, want Want) Choice {
	if want.Pin != "" && len(best.Waived) == 0 {
		return Choice{Node: best.Node, Reason: want.PinReason}
	}
	return Choice{Node: best.Node, Reason: summary(best)}
}

// waitsForPin returns a reason if the pinned node is unavailable, or else "".
func waitsForPin(nodes []Node, want Want) string {
	for i := range nodes {
		if n := &nodes[i]; n.ID == want.Pin {
			if why := n.unavailable(want.PinReason); why != "" {
				return why + want.Remedy
			}
		}
	}
	return ""
}

func (n *Node) unavailable(pinned string) string {
	if n.Status.Liveness == "" || n.Status.Liveness == holdfast.Alive {
		return ""
	}
	return fmt.Sprintf("waits for node %s, which is %s (%s): it is %s", n.Name, n.Status.Liveness, n.Status.Reason, pinned)
}

// Eligible reports whether a global service runs on n.
func (n *Node) Eligible(spec *holdfast.Spec) bool {
	return !n.Status.Drained && !n.Status.Dead() && n.Allowed(spec)
}

// Allowed reports whether the images, isolation and constraints of spec let it run on n.
func (n *Node) Allowed(spec *holdfast.Spec) bool {
	return RunsImages(n.Node, spec) && n.supports(spec) && (n.Only || unmet(n.Node, n.Status, spec.Placement.Constraints) == "")
}

// RunsImages reports whether the images of spec exist for n's architecture, or either is unknown. On Kubernetes, the scheduler
// decides that.
func RunsImages(n *holdfast.Node, spec *holdfast.Spec) bool {
	return len(spec.Architectures) == 0 || n.Arch == "" || n.Pod || slices.Contains(spec.Architectures, n.Arch)
}

// supports reports whether n provides the isolation of spec. On Kubernetes, the scheduler decides that.
func (n *Node) supports(spec *holdfast.Spec) bool {
	return spec.Isolation != holdfast.IsolationVM || n.VM != "" || n.Pod
}

// emulates reports whether a replica of spec would run on n under emulation.
func (n *Node) emulates(spec *holdfast.Spec) bool {
	return spec.Isolation == holdfast.IsolationVM && n.VM == holdfast.Emulation
}

// reservedMem returns the bytes of memory that a replica of spec reserves.
func reservedMem(spec *holdfast.Spec) int64 {
	if spec.Isolation == holdfast.IsolationVM {
		return spec.Resources.ReservedMemBytes + holdfast.VMOverhead
	}
	return spec.Resources.ReservedMemBytes
}

// filter is one reason for which a node cannot take a replica.
type filter struct {
	refuses func(*Node, *Want) bool
	why     func(*Node, *Want) string
	// hint reports whether the filter is advisory when n is the only node; nil means never.
	hint func(n *Node, w *Want) bool
}

func (f *filter) isHint(n *Node, w *Want) bool { return n.Only && f.hint != nil && f.hint(n, w) }

// mustStart reports whether w should run regardless of free capacity. For an autoscaled service,
// only the first replica should.
func mustStart(n *Node, w *Want) bool { return w.Spec.Scale == nil || n.Own == 0 }

// filters lists all filters, most significant first. Those before the constraints do not depend on
// the spec.
var filters = []filter{
	{
		refuses: func(n *Node, w *Want) bool { return !w.Allows(n.ID) },
		why:     func(_ *Node, w *Want) string { return "not " + w.PinReason },
	},
	{
		refuses: func(n *Node, w *Want) bool { return n.unschedulable(w.Stays) != "" },
		why:     func(n *Node, w *Want) string { return n.unschedulable(w.Stays) },
	},
	{
		refuses: func(n *Node, w *Want) bool { return unmet(n.Node, n.Status, w.Spec.Placement.Constraints) != "" },
		why: func(n *Node, w *Want) string {
			return "does not meet " + unmet(n.Node, n.Status, w.Spec.Placement.Constraints)
		},
		hint: func(*Node, *Want) bool { return true },
	},
	{
		refuses: func(n *Node, w *Want) bool { return !RunsImages(n.Node, w.Spec) },
		why: func(n *Node, w *Want) string {
			return fmt.Sprintf("is %s, but the image is for %s", n.Arch, strings.Join(w.Spec.Architectures, ", "))
		},
	},
	{
		refuses: func(n *Node, w *Want) bool { return !n.supports(w.Spec) },
		why: func(*Node, *Want) string {
			return "cannot run virtual machines until you run holdfast node vm setup on it"
		},
	},
	{
		refuses: func(n *Node, w *Want) bool {
			return w.Spec.Placement.MaxPerNode > 0 && n.Own >= w.Spec.Placement.MaxPerNode
		},
		why: func(n *Node, w *Want) string {
			return fmt.Sprintf("has %d of at most %d replicas", n.Own, w.Spec.Placement.MaxPerNode)
		},
	},
	{
		refuses: func(n *Node, w *Want) bool {
			return w.Spec.Resources.ReservedCPUs > 0 && n.freeCPUs() < w.Spec.Resources.ReservedCPUs
		},
		why: func(n *Node, w *Want) string {
			return fmt.Sprintf("has %.2g of %.2g CPUs available to reserve", max(n.freeCPUs(), 0), w.Spec.Resources.ReservedCPUs)
		},
		hint: mustStart,
	},
	{
		refuses: func(n *Node, w *Want) bool {
			return reservedMem(w.Spec) > 0 && n.freeMem() < reservedMem(w.Spec)
		},
		why: func(n *Node, w *Want) string {
			return fmt.Sprintf("has %d of %d MiB memory available to reserve", max(n.freeMem(), 0)>>20, reservedMem(w.Spec)>>20)
		},
		hint: mustStart,
	},
	{
		refuses: func(n *Node, w *Want) bool { return n.taken(w.Spec.Ports) != nil },
		why: func(n *Node, w *Want) string {
			p := n.taken(w.Spec.Ports)
			return fmt.Sprintf("has port %d/%s in use", p.Published, p.Protocol)
		},
	},
}

// fits reports whether n can take want.
func fits(n *Node, want *Want) bool {
	for _, f := range filters {
		if f.refuses(n, want) && !f.isHint(n, want) {
			return false
		}
	}
	return true
}

// FitsAll reports whether n can take a replica of each of wanted, in place of one of each of present.
func (n Node) FitsAll(wanted, present []*holdfast.Spec) bool {
	n.Ports = maps.Clone(n.Ports)
	for _, spec := range present {
		n.reserve(spec, -1)
	}
	for _, spec := range wanted {
		if !fits(&n, &Want{Spec: spec}) {
			return false
		}
		n.reserve(spec, 1)
	}
	return true
}

// refusals returns all reasons why n cannot take want, and those that are waived because n is the
// only node. For a node that Pin or Among excludes, that is the only reason given.
func refusals(n *Node, want *Want) (refused, despite []string) {
	for _, f := range filters {
		switch {
		case !f.refuses(n, want):
		case f.isHint(n, want):
			despite = append(despite, f.why(n, want))
		default:
			refused = append(refused, f.why(n, want))
		}
		if !want.Allows(n.ID) {
			break
		}
	}
	return refused, despite
}

// unschedulable returns why n accepts no replicas at all, or "". stays is Want.Stays.
func (n *Node) unschedulable(stays bool) string {
	switch {
	case n.Status.IsDegraded() && (n.Status.Evicted || !stays && !n.Only): // a replica that can run nowhere else may try
		return "is degraded: " + n.Status.Degraded.Reason
	case n.Status.Liveness == holdfast.Dead, n.Status.Liveness == holdfast.Suspect:
		return "is " + string(n.Status.Liveness)
	case n.Status.Drained && !stays:
		return "drained"
	case n.Leaving:
		return "is shutting down"
	}
	return ""
}

func (n *Node) freeCPUs() float64 { return n.Node.CPUs - n.CPUs }
func (n *Node) freeMem() int64    { return n.Node.MemBytes - n.MemBytes }

// taken returns the first host-mode port in ports that is already in use on n, or nil.
func (n *Node) taken(ports []holdfast.Port) *holdfast.Port {
	for i := range ports {
		if ports[i].Mode == "host" && !ports[i].PerReplica && n.Ports[HostPort(ports[i])] > 0 {
			return &ports[i]
		}
	}
	return nil
}

// HostPort returns the fields of p that identify a port on a node.
func HostPort(p holdfast.Port) holdfast.Port {
	return holdfast.Port{Published: p.Published, HostIP: p.HostIP, Protocol: p.Protocol}
}

// load returns the higher of n's CPU and memory allocation, in percent. Limits count for replicas
// without reservations.
func (n *Node) load() int {
	var share float64
	if n.Node.CPUs > 0 {
		share = (n.CPUs + n.LimitCPUs) / n.Node.CPUs
	}
	if n.Node.MemBytes > 0 {
		share = max(share, float64(n.MemBytes+n.LimitMemBytes)/float64(n.Node.MemBytes))
	}
	return int(share*100 + 1e-6)
}

// isLast reports whether n is a last resort, used only if no other node fits.
func (n *Node) isLast() bool { return !n.Stable || n.MemoryPressure }

// reserve adds the resources of by replicas of spec.
func (n *Node) reserve(spec *holdfast.Spec, by int) {
	const exact = 1e9 // round, so that subtracting again leaves exactly zero
	more := func(cpus *float64, by float64) { *cpus = math.Round((*cpus+by)*exact) / exact }
	res := &spec.Resources
	more(&n.CPUs, float64(by)*res.ReservedCPUs)
	n.MemBytes += int64(by) * reservedMem(spec)
	if res.ReservedCPUs == 0 {
		more(&n.LimitCPUs, float64(by)*res.CPUs)
	}
	if res.ReservedMemBytes == 0 {
		n.LimitMemBytes += int64(by) * res.MemoryBytes
	}
	for _, p := range spec.Ports {
		if p.Mode != "host" || p.PerReplica { // a range is reserved on every node
			continue
		}
		if n.Ports == nil {
			n.Ports = make(map[holdfast.Port]int)
		}
		if n.Ports[HostPort(p)] += by; n.Ports[HostPort(p)] == 0 {
			delete(n.Ports, HostPort(p))
		}
	}
}

// Domain returns the failure domain of n for spec, from its spread labels or else the label zone.
func Domain(n *holdfast.Node, st *holdfast.NodeStatus, spec *holdfast.Spec) string {
	parts := make([]string, 0, 1)
	for _, label := range spreadOver(spec) {
		parts = append(parts, spreadValue(n, st, label))
	}
	return strings.Join(parts, "/")
}

func spreadOver(spec *holdfast.Spec) []string {
	if len(spec.Placement.Spread) > 0 {
		return spec.Placement.Spread
	}
	return defaultSpread
}

var defaultSpread = []string{labelPrefix + "zone"}

// domain returns a spread label with its value, such as "zone=a".
func domain(n *Node, label string) string {
	return strings.TrimPrefix(label, labelPrefix) + "=" + spreadValue(n.Node, n.Status, label)
}

// spreadValue returns a node's value for an entry of Placement.Spread.
func spreadValue(n *holdfast.Node, st *holdfast.NodeStatus, over string) string {
	value, _ := attribute(n, st, over)
	return value
}

// noneFits summarizes the first rejection reason of each node.
func noneFits(verdicts []api.NodeVerdict) string {
	if len(verdicts) == 0 {
		return "there is no node"
	}
	refused := make(map[string]int)
	for _, v := range verdicts {
		refused[v.Refused[0]]++
	}
	whys := make([]string, 0, len(refused))
	for why, n := range refused {
		unit := "node"
		if n > 1 {
			unit = "nodes"
		}
		whys = append(whys, fmt.Sprintf("%d %s: %s", n, unit, why))
	}
	slices.Sort(whys)
	return "no node fits (" + strings.Join(whys, "; ") + ")"
}
