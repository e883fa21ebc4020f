package place

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// summary describes the rejection reasons, or else the waived reasons, or else the score.
func summary(v api.NodeVerdict) string {
	if len(v.Refused) > 0 {
		return "no: " + strings.Join(v.Refused, "; ")
	}
	if len(v.Waived) > 0 {
		return "the only node, although it " + strings.Join(v.Waived, " and ")
	}
	return DescribeScore(v.Score)
}

// Explain returns a verdict for each node: those that fit, best first, then the others by ID.
// Choose picks the first that fits.
func Explain(nodes []Node, want Want) []api.NodeVerdict {
	out := judge(nodes, want)
	for i := range out {
		out[i].Summary = summary(out[i])
	}
	return out
}

// judge is Explain without the summaries.
func judge(nodes []Node, want Want) []api.NodeVerdict {
	counts := countDomains(nodes, spreadOver(want.Spec))
	out := make([]api.NodeVerdict, len(nodes))
	for i := range nodes {
		n := &nodes[i]
		out[i] = api.NodeVerdict{Node: n.ID, Score: score(n, want.Spec, counts)}
		out[i].Refused, out[i].Waived = refusals(n, &want)
	}
	slices.SortFunc(out, func(a, b api.NodeVerdict) int {
		refused := cmp.Compare(min(len(a.Refused), 1), min(len(b.Refused), 1))
		if refused == 0 && len(a.Refused) == 0 {
			return cmp.Or(compareScores(a.Score, b.Score), cmp.Compare(a.Node, b.Node))
		}
		return cmp.Or(refused, cmp.Compare(a.Node, b.Node))
	})
	return out
}

func score(n *Node, spec *holdfast.Spec, counts map[string]int) api.NodeScore {
	s := api.NodeScore{Emulated: n.emulates(spec), Cooldown: !n.Stable, MemoryPressure: n.MemoryPressure, Failures: n.Failures, Own: n.Own, Load: n.load(), Replicas: n.Replicas}
	s.Binpack = spec.Placement.Binpack
	for _, label := range spreadOver(spec) {
		d := domain(n, label)
		s.Domains = append(s.Domains, api.DomainCount{Domain: d, Own: counts[d]})
	}
	return s
}

// countDomains counts the service's replicas per value of each spread label.
func countDomains(nodes []Node, spread []string) map[string]int {
	counts := make(map[string]int)
	for i := range nodes {
		for _, label := range spread {
			counts[domain(&nodes[i], label)] += nodes[i].Own
		}
	}
	return counts
}

// compareScores orders scores, the best first.
func compareScores(s, o api.NodeScore) int {
	domains := slices.CompareFunc(s.Domains, o.Domains, func(a, b api.DomainCount) int { return cmp.Compare(a.Own, b.Own) })
	return cmp.Or(
		FalseFirst(s.Emulated, o.Emulated),
		FalseFirst(s.Cooldown || s.MemoryPressure, o.Cooldown || o.MemoryPressure), domains, cmp.Compare(s.Failures, o.Failures), cmp.Compare(s.Own, o.Own),
		byStrategy(cmp.Or(s.Load-o.Load, s.Replicas-o.Replicas), s.Binpack),
	)
}

// byStrategy turns a comparison of two nodes' usage into their placement order.
func byStrategy(usage int, binpack bool) int {
	if binpack {
		return -usage
	}
	return usage
}

// FalseFirst compares for an order in which false comes before true.
func FalseFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case b:
		return -1
	}
	return 1
}

// DescribeScore describes a score, most significant part first. It omits unnamed domains.
func DescribeScore(s api.NodeScore) string {
	var b strings.Builder
	if s.Emulated {
		b.WriteString("uses emulation, ")
	}
	if s.Cooldown {
		b.WriteString("failed recently, ")
	}
	if s.MemoryPressure {
		b.WriteString("low on memory, ")
	}
	for _, d := range s.Domains {
		if !strings.HasSuffix(d.Domain, "=") {
			fmt.Fprintf(&b, "%d of the service in %s, ", d.Own, d.Domain)
		}
	}
	if s.Failures > 0 {
		fmt.Fprintf(&b, "%d recent failures of the service, ", s.Failures)
	}
	fmt.Fprintf(&b, "%d of the service on it, %d %% reserved, %d replicas in total", s.Own, s.Load, s.Replicas)
	if s.Binpack {
		b.WriteString(", fullest first")
	}
	return b.String()
}
