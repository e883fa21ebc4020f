package autoscale_test

import (
	"math"
	"testing"

	"github.com/holdfast/holdfast/internal/plan/autoscale"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestSpread(t *testing.T) {
	var s autoscale.Histogram
	if s.Quantile(0.5) != 0 {
		t.Error("an empty spread has a median")
	}
	for i := 1; i <= 1000; i++ {
		s.Add(float64(i))
	}
	for share, want := range map[float64]float64{0.5: 500, 0.95: 950, 1: 1000} {
		if got := s.Quantile(share); got < want || got > want*1.051 {
			t.Errorf("quantile %g is %g, want %g and at most 5 %% more", share, got, want)
		}
	}
}

func TestAdvice(t *testing.T) {
	var used, elsewhere autoscale.Used
	for range 99 {
		used.CPU.Add(0.1)
		used.Memory.Add(100 << 20)
	}
	elsewhere.CPU.Add(0.8)
	elsewhere.Memory.Add(200 << 20)
	used.Merge(&elsewhere)
	a := autoscale.Advise(holdfast.Resources{ReservedCPUs: 1, MemoryBytes: 1 << 30}, &used)
	near := func(got, want float64) bool { return math.Abs(got-want) <= 0.06*want }
	if !near(a.CPU.Reserve, 0.12) || !near(a.CPU.LimitedTo, 1.6) || a.CPU.Reserved != 1 {
		t.Errorf("CPU: %+v", a.CPU)
	}
	if !near(a.Memory.Reserve, 128<<20) || !near(a.Memory.LimitedTo, 304<<20) || a.Memory.Limit != 1<<30 {
		t.Errorf("memory: %+v", a.Memory)
	}
	idle := autoscale.Advise(holdfast.Resources{}, &autoscale.Used{})
	if idle.CPU.Reserve != 0.01 || idle.Memory.Reserve != 16<<20 {
		t.Errorf("for what used nothing: %+v", idle)
	}
}
