package autoscale_test

import (
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/plan/autoscale"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// fixed is a rule that always wants n.
type fixed int

func (fixed) Every() time.Duration { return time.Second }

func (n fixed) Replicas(time.Time, autoscale.Seen) int { return int(n) }

func TestSimulatedReplicasAreCounted(t *testing.T) {
	trace := autoscale.Trace{{At: 0, Rate: 150}, {At: 100 * time.Second}} // needs 1.5 replicas
	w := autoscale.World{Each: 10, Takes: 100 * time.Millisecond, Start: time.Second}
	enough := autoscale.Simulate(w, trace, fixed(2))
	if enough.Over > 5*time.Second || math.Abs(enough.Used-200) > 2 || math.Abs(enough.Needed-200) > 1 {
		t.Errorf("with enough replicas: used %.0f, needed %.0f, %s over", enough.Used, enough.Needed, enough.Over)
	}
	if few := autoscale.Simulate(w, trace, fixed(1)); few.Over < 95*time.Second || few.Changes != 0 {
		t.Errorf("with too few replicas: only %s over", few.Over)
	}
}

// TestEveryLoadIsFollowed only checks that the policy works. test/bench/scale compares it with
// others.
func TestEveryLoadIsFollowed(t *testing.T) {
	w := autoscale.World{Each: 10, Takes: 100 * time.Millisecond, Start: 200 * time.Millisecond}
	for _, signal := range []holdfast.Signal{{Kind: holdfast.InFlight, Target: 10}, {Kind: holdfast.Rate, Target: 100}, {Kind: holdfast.Latency, Target: 0.2}} {
		p := autoscale.Defaults(1, 1000)
		p.Signals = []holdfast.Signal{signal}
		for name, trace := range map[string]autoscale.Trace{
			"flat":   {{At: 0, Rate: 950}, {At: time.Hour}},
			"sine":   autoscale.Sine(20, 2000, 20*time.Minute, time.Hour),
			"spikes": autoscale.Spikes(100, 2000, time.Hour, 7),
		} {
			r := autoscale.Simulate(w, trace, autoscale.NewPolicy(&p))
			if share := float64(r.Over) / float64(trace.Length()); share > 0.01 || r.Used > 4*r.Needed {
				t.Errorf("%s, %s: over the target for %.2f %% of the time with %.1f times what was needed", signal.Kind, name, 100*share, r.Used/r.Needed)
			}
			if again := autoscale.Simulate(w, trace, autoscale.NewPolicy(&p)); again.Used != r.Used || again.Over != r.Over {
				t.Errorf("%s, %s: a second run differs", signal.Kind, name)
			}
		}
	}
}

// TestReplicasTurnWithTheLoad uses a noisy load that rises and falls every 20 minutes, and a
// constant one. The count must reverse direction only as often as the load. Latency must also probe
// occasionally for a lower count, which adds two reversals.
func TestReplicasTurnWithTheLoad(t *testing.T) {
	const length, period = 3 * time.Hour, 20 * time.Minute
	w := autoscale.World{Each: 10, Takes: 100 * time.Millisecond, Start: 500 * time.Millisecond}
	turns, tries := int(2*length/period), int(2*length/(10*time.Minute))
	for name, tt := range map[string]struct {
		signal      holdfast.Signal
		steady, way int // maximum reversals for the constant and the varying load
	}{
		"in flight":   {holdfast.Signal{Kind: holdfast.InFlight, Target: 10}, 1, turns},
		"rate":        {holdfast.Signal{Kind: holdfast.Rate, Target: 100}, 1, turns},
		"connections": {holdfast.Signal{Kind: holdfast.Connections, Target: 10}, 1, turns},
		"cpu":         {holdfast.Signal{Kind: holdfast.CPU, Target: 0.8}, 1, turns},
		"latency":     {holdfast.Signal{Kind: holdfast.Latency, Target: 0.2}, 1 + tries, turns + tries},
	} {
		p := autoscale.Defaults(1, 1000)
		p.Signals = []holdfast.Signal{tt.signal}
		for seed := range uint64(5) {
			if r := autoscale.Simulate(w, noisy(autoscale.Trace{{At: 0, Rate: 1000}, {At: length}}, seed), autoscale.NewPolicy(&p)); r.Turns > tt.steady {
				t.Errorf("%s, seed %d: turned %d times under a load that stays, want at most %d", name, seed, r.Turns, tt.steady)
			}
			if r := autoscale.Simulate(w, noisy(autoscale.Sine(100, 2000, period, length), seed), autoscale.NewPolicy(&p)); r.Turns > tt.way {
				t.Errorf("%s, seed %d: turned %d times under a load that rises and falls, want at most %d", name, seed, r.Turns, tt.way)
			}
		}
	}
}

// noisy changes each second of a trace by up to a tenth.
func noisy(t autoscale.Trace, seed uint64) autoscale.Trace {
	random := rand.New(rand.NewPCG(seed, 2))
	var out autoscale.Trace
	for at := time.Duration(0); at <= t.Length(); at += time.Second {
		out = append(out, autoscale.Point{At: at, Rate: t.At(at) * (0.9 + 0.2*random.Float64())})
	}
	return out
}
