package plan_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Bin-packed and spread services on unequal nodes stop moving, and no move overcommits a node.
func TestMixedStrategiesConverge(t *testing.T) {
	moves := 0
	for seed := range uint64(40) {
		random := rand.New(rand.NewPCG(seed, 0))
		s := &scripted{world: newWorld(t), specs: map[string]holdfast.Spec{}}
		free := map[string]float64{}
		for i := range 2 + random.IntN(4) {
			n := node(nodeName(i))
			n.CPUs, n.Labels = float64(4+4*random.IntN(3)), map[string]string{"zone": fmt.Sprint(random.IntN(2))}
			free[n.ID] = n.CPUs
			s.put(n)
		}
		for i := range 8 {
			s.do(fmt.Sprintf("service s%d replicas=%d cpus=%g %s", i, 1+random.IntN(2), []float64{0.25, 0.25, 1, 3}[random.IntN(4)],
				[]string{"", "binpack", "binpack"}[random.IntN(3)]))
		}
		s.do("deploy")
		for range 4 {
			s.do(fmt.Sprintf("scale s%d %d", random.IntN(8), random.IntN(3)))
			s.do("after 61s")
			moves += strings.Count(s.do("settle"), plan.Consolidate) // fails if the moves do not end
		}
		for _, r := range s.snap().Replicas.All("") {
			if r.Desired != holdfast.Run {
				continue
			}
			if free[r.Node] -= s.specs[r.Service].Resources.ReservedCPUs; free[r.Node] < 0 {
				t.Fatalf("seed %d: node %s is overcommitted:\n%s", seed, r.Node, s.ps())
			}
		}
	}
	if moves == 0 {
		t.Error("no replica was consolidated")
	}
}
