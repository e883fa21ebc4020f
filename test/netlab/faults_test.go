package netlab

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

// drawn describes the first faults of a seed on nodes that are never booted.
func drawn(seed uint64, n int) (out []string) {
	s := &Segment{Nodes: []*Node{{Name: "a"}, {Name: "b"}, {Name: "c"}}}
	kinds := []Kind{CutPower, AgentDies, AgentHangs, ProcessDies("supervisor"), ContainerDies, CutOff, CutLink, CutOneWay, LosePackets}
	for i, f := range s.Faults(seed, kinds...) {
		if out = append(out, fmt.Sprintf("%d: %s for %s", i, f.Text, f.Hold)); i == n {
			return out
		}
	}
	return out
}

func TestFaultsAreDeterministic(t *testing.T) {
	const n = 200
	first := drawn(1, n)
	if again := drawn(1, n); !slices.Equal(first, again) {
		t.Errorf("one seed gives\n%q\nand\n%q", first, again)
	}
	if other := drawn(2, n); slices.Equal(first, other) {
		t.Error("two seeds give the same faults")
	}
	if len(first) != n {
		t.Errorf("%d faults, want %d", len(first), n)
	}
}

func TestFaultsMissNoKind(t *testing.T) {
	var kinds []Kind
	for i := range 20 {
		kinds = append(kinds, func(*Segment, *rand.Rand) Fault { return Fault{Text: fmt.Sprint(i)} })
	}
	seen := map[string]bool{}
	for i, f := range new(Segment).Faults(1, kinds...) {
		if seen[f.Text] = true; i == len(kinds) {
			break
		}
	}
	if len(seen) != len(kinds) {
		t.Errorf("%d faults have only %d kinds", len(kinds), len(seen))
	}
}
