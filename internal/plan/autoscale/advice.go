package autoscale

import (
	"math"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Histogram counts values in buckets that are 5% wide. The zero value is empty.
type Histogram api.Histogram

const bucketWidth = 1.05

// Add counts a non-negative value.
func (s *Histogram) Add(v float64) {
	if s.Buckets == nil {
		s.Buckets = map[int]uint64{}
	}
	s.Buckets[int(math.Ceil(math.Log(max(v, 1e-6))/math.Log(bucketWidth)))]++
	s.N++
	s.Max = max(s.Max, v)
}

// Merge adds the counts of o.
func (s *Histogram) Merge(o *Histogram) {
	if s.Buckets == nil {
		s.Buckets = map[int]uint64{}
	}
	for b, n := range o.Buckets {
		s.Buckets[b] += n
	}
	s.N += o.N
	s.Max = max(s.Max, o.Max)
}

// Quantile returns the given quantile, overestimated by up to 5%, or 0 if the histogram is empty.
func (s *Histogram) Quantile(share float64) float64 {
	lowest, highest := math.MaxInt, math.MinInt
	for b := range s.Buckets {
		lowest, highest = min(lowest, b), max(highest, b)
	}
	var below uint64
	for b := lowest; b <= highest; b++ {
		if below += s.Buckets[b]; float64(below) >= share*float64(s.N) {
			return min(math.Pow(bucketWidth, float64(b)), s.Max)
		}
	}
	return s.Max
}

// Used is the distribution of a service's resource usage. Each value is one reading of one replica.
type Used struct {
	CPU    Histogram `json:"cpu"`    // cores
	Memory Histogram `json:"memory"` // bytes
}

// Merge adds the counts of o.
func (u *Used) Merge(o *Used) {
	u.CPU.Merge(&o.CPU)
	u.Memory.Merge(&o.Memory)
}

// Headroom over the observed usage. A reservation covers the 95th percentile. A limit is well above
// the maximum, because reaching it throttles (CPU) or kills (memory) the replica.
const (
	reserveRoom     = 1.15
	cpuLimitRoom    = 2
	memoryLimitRoom = 1.5
	leastCPU        = 0.01
	leastMemory     = 16 << 20
)

// Advise returns recommendations for replicas with resources r and usage u.
func Advise(r holdfast.Resources, u *Used) api.ResourceAdvice {
	a := api.ResourceAdvice{CPU: useOf(&u.CPU), Memory: useOf(&u.Memory)}
	a.CPU.Reserved, a.CPU.Limit = r.ReservedCPUs, r.CPUs
	a.CPU.Reserve = roundUp(max(a.CPU.P95*reserveRoom, leastCPU), leastCPU)
	a.CPU.LimitedTo = roundUp(max(a.CPU.Max*cpuLimitRoom, 10*leastCPU), 10*leastCPU)
	a.Memory.Reserved, a.Memory.Limit = float64(r.ReservedMemBytes), float64(r.MemoryBytes)
	a.Memory.Reserve = roundUp(max(a.Memory.P95*reserveRoom, leastMemory), leastMemory)
	a.Memory.LimitedTo = roundUp(max(a.Memory.Max*memoryLimitRoom, 2*leastMemory), leastMemory)
	return a
}

func useOf(s *Histogram) api.ResourceUse {
	return api.ResourceUse{P50: s.Quantile(0.5), P95: s.Quantile(0.95), Max: s.Max}
}

func roundUp(v, unit float64) float64 { return math.Ceil(v/unit-1e-9) * unit }
