package autoscale_test

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/plan/autoscale"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

var epoch = time.Date(2026, 3, 2, 0, 0, 0, 0, time.UTC) // a Monday

// policy targets 10 in-flight requests per replica at full utilization, which keeps the arithmetic
// simple.
func policy(lowest, most int) *holdfast.Scale {
	p := autoscale.Defaults(lowest, most)
	p.Signals[0].Target, p.Use = 10, 1
	return &p
}

// run feeds one value of the first signal per tick, and returns the replicas after each.
func run(p *holdfast.Scale, current int, loads ...float64) []int {
	var samples []autoscale.Sample
	for _, load := range loads {
		samples = append(samples, autoscale.Sample{Values: []float64{load}})
	}
	return follow(p, current, samples...)
}

// follow feeds one sample per tick, all replicas being ready, and returns the replicas after each.
func follow(p *holdfast.Scale, current int, samples ...autoscale.Sample) []int {
	h := autoscale.NewHistory(p)
	var out []int
	for i, s := range samples {
		now := epoch.Add(time.Duration(i) * autoscale.Tick)
		s.Ready = current
		h.Observe(p, now, s)
		d := autoscale.Decide(p, h, now, current)
		h.Note(now, d)
		current = d.Replicas
		out = append(out, current)
	}
	return out
}

// constant returns n times v.
func constant(v float64, n int) []float64 {
	out := make([]float64, n)
	for i := range out {
		out[i] = v
	}
	return out
}

func seconds(s float64) int { return int(s / autoscale.Tick.Seconds()) }

func TestReplicasFollowLoad(t *testing.T) {
	for _, tt := range []struct {
		name    string
		p       *holdfast.Scale
		current int
		loads   []float64
		want    int // at the end
	}{
		{"what fits stays", policy(1, 10), 3, constant(28, 200), 3},
		{"a little too much is within the tolerance", policy(1, 10), 3, constant(32, 200), 3},
		{"more", policy(1, 10), 3, constant(55, 60), 6},
		{"never above the most", policy(1, 4), 3, constant(900, 60), 4},
		{"never below the fewest", policy(2, 10), 5, constant(0, 600), 2},
		{"nothing asked, none left", policy(0, 10), 3, constant(0, 600), 0},
		{"the first request for none at all", policy(0, 10), 0, []float64{1}, 1},
		{"many first requests at once", policy(0, 100), 0, []float64{500}, 50},
		{"twice what there is, at the first look", policy(1, 100), 1, []float64{50}, 5},
		{"below the fewest when it begins", policy(3, 10), 0, []float64{0}, 3},
		{"above the most when it begins", policy(1, 4), 9, []float64{0}, 4},
	} {
		t.Run(tt.name, func(t *testing.T) {
			got := run(tt.p, tt.current, tt.loads...)
			if last := got[len(got)-1]; last != tt.want {
				t.Errorf("%d replicas at the end, want %d: %v", last, tt.want, got)
			}
		})
	}
}

func TestScaleDownStabilization(t *testing.T) {
	p := policy(1, 10)
	loads := append(constant(80, seconds(40)), constant(10, seconds(120))...)
	got := run(p, 8, loads...)
	for i, n := range got {
		if at := time.Duration(i-seconds(40)) * autoscale.Tick; n < 8 && at < time.Duration(p.Down) {
			t.Fatalf("%d replicas %s after the load fell; %s must pass", n, at, time.Duration(p.Down))
		}
	}
	if last := got[len(got)-1]; last > 2 {
		t.Errorf("%d replicas for the load of one", last)
	}
}

func TestRatesBoundOneStep(t *testing.T) {
	p := policy(1, 100)
	p.UpRate = 2
	if got := run(p, 3, 900); got[0] != 6 {
		t.Errorf("3 became %d; at most twice as many are allowed", got[0])
	}
	before := 64
	for _, n := range run(policy(1, 100), before, constant(0, seconds(60))...) {
		if n < (before+1)/2 {
			t.Fatalf("%d became %d in one step; at least half is to stay", before, n)
		}
		before = n
	}
}

// Idle connections send no new requests, but would be lost with the last replica.
func TestOpenConnectionsKeepTheLastReplica(t *testing.T) {
	for _, kind := range []holdfast.SignalKind{holdfast.Rate, holdfast.Latency, holdfast.CPU, holdfast.External} {
		p := autoscale.Defaults(0, 20)
		p.Signals = []holdfast.Signal{{Kind: kind, Target: 10}}
		open := autoscale.Sample{Values: []float64{0}, Open: 1}
		got := follow(&p, 3, append(slices.Repeat([]autoscale.Sample{open}, seconds(600)), slices.Repeat([]autoscale.Sample{{Values: []float64{0}}}, seconds(120))...)...)
		if connected, after := got[seconds(600)-1], got[len(got)-1]; connected != 1 || after != 0 {
			t.Errorf("%s: %d replicas with a client connected, want 1; %d when it has gone, want 0", kind, connected, after)
		}
	}
}

// TestUnknownLoad checks that an unavailable metric neither scales a service nor wakes it from
// zero.
func TestUnknownLoad(t *testing.T) {
	external := func(v float64) autoscale.Sample { return autoscale.Sample{Values: []float64{v, 0}} }
	for _, tt := range []struct {
		name    string
		current int
		samples []autoscale.Sample
		want    int
	}{
		{"since the leader began", 12, slices.Repeat([]autoscale.Sample{external(-1)}, seconds(600)), 12},
		{"after it was high", 14, append(slices.Repeat([]autoscale.Sample{external(100)}, seconds(60)), slices.Repeat([]autoscale.Sample{external(-1)}, seconds(600))...), 14},
		{"of a service without replicas", 0, slices.Repeat([]autoscale.Sample{external(-1)}, seconds(10)), 0},
		{"while another signal asks for more", 2, slices.Repeat([]autoscale.Sample{{Values: []float64{-1, 75}}}, seconds(10)), 5},
		{"until it answers again", 12, append(slices.Repeat([]autoscale.Sample{external(-1)}, seconds(60)), slices.Repeat([]autoscale.Sample{external(12)}, seconds(120))...), 2},
	} {
		t.Run(tt.name, func(t *testing.T) {
			p := autoscale.Defaults(0, 20)
			p.Signals = []holdfast.Signal{{Kind: holdfast.External, Target: 10}, {Kind: holdfast.InFlight, Target: 20}}
			if got := follow(&p, tt.current, tt.samples...); got[len(got)-1] != tt.want {
				t.Errorf("%d replicas at the end, want %d: %v", got[len(got)-1], tt.want, got)
			}
		})
	}
}

// TestIdleResourceUse has replicas that use CPU and memory without any traffic.
func TestIdleResourceUse(t *testing.T) {
	for _, tt := range []struct {
		name  string
		kind  holdfast.SignalKind
		each  float64 // usage per replica, regardless of load
		least int
		from  int
		want  int
	}{
		{"cpu keeps no replica", holdfast.CPU, 0.002, 0, 3, 0},
		{"nor does a lot of it", holdfast.CPU, 0.95, 0, 3, 0},
		{"memory keeps no replica", holdfast.Memory, 0.6, 0, 3, 0},
		{"memory below the target asks for no more", holdfast.Memory, 0.6, 1, 1, 1},
		{"cpu at the target asks for no more", holdfast.CPU, 0.7, 1, 4, 4},
		{"work that nobody asked for needs replicas too", holdfast.CPU, 0.95, 1, 4, 20},
	} {
		t.Run(tt.name, func(t *testing.T) {
			p := autoscale.Defaults(tt.least, 20)
			p.Signals = []holdfast.Signal{{Kind: tt.kind, Target: 0.7}}
			h, current := autoscale.NewHistory(&p), tt.from
			for i := range seconds(300) {
				now := epoch.Add(time.Duration(i) * autoscale.Tick)
				h.Observe(&p, now, autoscale.Sample{Values: []float64{tt.each * float64(current)}, Ready: current})
				d := autoscale.Decide(&p, h, now, current)
				h.Note(now, d)
				current = d.Replicas
			}
			if current != tt.want {
				t.Errorf("%d replicas after 5 minutes, want %d", current, tt.want)
			}
		})
	}
}

func TestLargestRecommendationWins(t *testing.T) {
	p := policy(1, 20)
	p.Signals = append(p.Signals,
		holdfast.Signal{Kind: holdfast.CPU, Target: 0.5}, holdfast.Signal{Kind: holdfast.Connections, Target: 100})
	for _, tt := range []struct {
		values []float64
		want   int
		reason string
	}{
		{[]float64{20, 0.5, 90}, 2, "in_flight"},
		{[]float64{20, 3.5, 90}, 7, "cpu"},
		{[]float64{20, 0.5, 1200}, 12, "connections"},
		{[]float64{-1, -1, 300}, 3, "connections"}, // an unknown signal does not count
	} {
		h := autoscale.NewHistory(p)
		h.Observe(p, epoch, autoscale.Sample{Values: tt.values, Ready: 1})
		d := autoscale.Decide(p, h, epoch, 1)
		if d.Replicas != tt.want || !strings.HasPrefix(d.Reason, tt.reason) {
			t.Errorf("%v: %d because of %q, want %d because of %s", tt.values, d.Replicas, d.Reason, tt.want, tt.reason)
		}
	}
}

func TestLatency(t *testing.T) {
	sample := func(rate, slow float64) autoscale.Sample {
		return autoscale.Sample{Values: []float64{slow}, Rate: rate, Answers: rate, Open: rate / 100}
	}
	quiet := autoscale.Sample{Values: []float64{0}}
	for _, tt := range []struct {
		name    string
		least   int
		current int
		samples []autoscale.Sample
		want    int
	}{
		{"quick answers need no more than one", 1, 10, slices.Repeat([]autoscale.Sample{sample(100, 0)}, seconds(300)), 1},
		{"a few slow ones are allowed", 1, 4, slices.Repeat([]autoscale.Sample{sample(400, 16)}, seconds(20)), 4},
		{"too many slow ones are not", 1, 4, slices.Repeat([]autoscale.Sample{sample(400, 40)}, seconds(1.5)), 6},
		{"one slow answer proves nothing", 1, 1, slices.Repeat([]autoscale.Sample{sample(1, 1)}, seconds(1)), 1},
		{"a slow second, then silence", 1, 2, append(slices.Repeat([]autoscale.Sample{sample(400, 400)}, seconds(2)), slices.Repeat([]autoscale.Sample{quiet}, seconds(180))...), 1},
		{"the first request for none at all", 0, 0, []autoscale.Sample{{Values: []float64{0}, Open: 1, Waiting: 1}}, 1},
		{"nothing asked, none left", 0, 3, slices.Repeat([]autoscale.Sample{quiet}, seconds(120)), 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			p := autoscale.Defaults(tt.least, 20)
			p.Signals = []holdfast.Signal{{Kind: holdfast.Latency, Target: 0.2}}
			got := follow(&p, tt.current, tt.samples...)
			if last := got[len(got)-1]; last != tt.want {
				t.Errorf("%d replicas at the end, want %d: %v", last, tt.want, got)
			}
		})
	}
}

// A new leader resumes with the learned pace, instead of probing again for the minimum count.
func TestLatencyIsNotLearnedTwice(t *testing.T) {
	p := autoscale.Defaults(1, 20)
	p.Signals = []holdfast.Signal{{Kind: holdfast.Latency, Target: 0.2}}
	h, now := autoscale.NewHistory(&p), epoch
	look := func(slow float64, current int) autoscale.Decision {
		now = now.Add(autoscale.Tick)
		h.Observe(&p, now, autoscale.Sample{Values: []float64{slow}, Rate: 900, Answers: 900, Open: 90, Ready: current})
		d := autoscale.Decide(&p, h, now, current)
		h.Note(now, d)
		return d
	}
	var learned autoscale.Decision
	for learned.Pace == 0 {
		learned = look(900, 9)
	}
	if learned.Pace != 100 || learned.Replicas != 12 {
		t.Fatalf("from 900 slow answers of 9 replicas was learned: %+v", learned)
	}
	h = autoscale.NewHistory(&p)
	h.Resume(&holdfast.AutoscaleStatus{Replicas: 12, Changed: now, Pace: learned.Pace})
	for range seconds(300) {
		if d := look(0, 12); d.Replicas != 12 {
			t.Fatalf("the next leader wants %d replicas, %s", d.Replicas, d.Reason)
		}
	}
}

// The pace learned in a spike is kept when the load drops, and eventually expires.
func TestPaceIsLearnedOnlyInSpikes(t *testing.T) {
	p := autoscale.Defaults(1, 100)
	p.Signals = []holdfast.Signal{{Kind: holdfast.Latency, Target: 0.2}}
	h, now := autoscale.NewHistory(&p), epoch
	look := func(length, rate, slow float64) (d autoscale.Decision) {
		for range seconds(length) {
			now = now.Add(autoscale.Tick)
			h.Observe(&p, now, autoscale.Sample{Values: []float64{slow}, Rate: rate, Answers: rate, Open: rate / 100, Ready: 4})
			d = autoscale.Decide(&p, h, now, 4)
			h.Note(now, d)
		}
		return d
	}
	look(30, 20, 0)
	look(3, 400, 400)
	look(10, 20, 0)
	look(5, 0, 0)
	if d := look(1, 20, 4); d.Pace != 100 {
		t.Errorf("a replica is taken to answer %g a second, want the 100 of the spike", d.Pace)
	}
	now = now.Add(7 * 24 * time.Hour)
	if d := look(1, 20, 0); d.Pace != 0 {
		t.Errorf("after a week a replica is taken to answer %g a second, want that nothing is known", d.Pace)
	}
}

func TestBacklogIsNotSustainedLoad(t *testing.T) {
	p := policy(1, 1000)
	h := autoscale.NewHistory(p)
	now := epoch
	for range 20 { // 100 requests per second of 0.1 s each
		h.Observe(p, now, autoscale.Sample{Values: []float64{10}, Rate: 100, Ready: 1})
		h.Note(now, autoscale.Decide(p, h, now, 1))
		now = now.Add(autoscale.Tick)
	}
	h.Observe(p, now, autoscale.Sample{Values: []float64{400}, Waiting: 300, Rate: 500, Ready: 1})
	// 500 requests per second keep 50 in flight. The other 350 need 3.5 replicas to drain within a
	// second.
	if d := autoscale.Decide(p, h, now, 1); d.Replicas != 9 {
		t.Errorf("%d replicas, want 9 (%s)", d.Replicas, d.Reason)
	}
}

func TestSchedulesMoveTheBounds(t *testing.T) {
	p := policy(1, 10)
	five, eight, two := 5, 8, 2
	p.Schedules = []holdfast.ScaleSchedule{
		{Cron: "0 8 * * 1-5", For: holdfast.Duration(10 * time.Hour), Min: &five},
		{Cron: "0 21 * * *", For: holdfast.Duration(2 * time.Hour), Min: &eight}, // the next schedule takes precedence
		{Cron: "0 22 * * *", Timezone: "Europe/Berlin", For: holdfast.Duration(8 * time.Hour), Max: &two},
	}
	h := autoscale.NewHistory(p)
	for _, tt := range []struct {
		at      time.Duration
		current int
		want    int
	}{
		{7 * time.Hour, 1, 1},
		{8 * time.Hour, 1, 5},
		{17*time.Hour + 59*time.Minute, 1, 5},
		{18 * time.Hour, 1, 1},
		{21 * time.Hour, 9, 2}, // 22 o'clock in Berlin
		{5*24*time.Hour + 9*time.Hour, 1, 1},
	} {
		now := epoch.Add(tt.at)
		h.Observe(p, now, autoscale.Sample{Values: []float64{0}, Ready: 1})
		if d := autoscale.Decide(p, h, now, tt.current); d.Replicas != tt.want {
			t.Errorf("after %s: %d replicas, want %d (%s)", tt.at, d.Replicas, tt.want, d.Reason)
		}
	}
}

// TestNeverFlaps uses noisy load around random levels. At a constant level the count must not
// oscillate, or drop below what the last Down needed.
func TestNeverFlaps(t *testing.T) {
	kinds := []holdfast.SignalKind{holdfast.InFlight, holdfast.Rate, holdfast.Connections, holdfast.CPU, holdfast.Memory, holdfast.Live, holdfast.External}
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 1))
		p := policy(1, 1000)
		p.Signals[0].Kind = kinds[seed%uint64(len(kinds))]
		p.Use = 0.5 + random.Float64()/2
		h, current, direction, turns := autoscale.NewHistory(p), 1+random.IntN(20), 0, 0
		level, noise := random.Float64()*500, random.Float64()*0.2
		var loads []float64
		for i := range seconds(600) {
			now := epoch.Add(time.Duration(i) * autoscale.Tick)
			load := level * (1 + noise*(random.Float64()*2-1))
			loads = append(loads, load)
			h.Observe(p, now, autoscale.Sample{Values: []float64{load}, Ready: current})
			d := autoscale.Decide(p, h, now, current)
			h.Note(now, d)
			if d.Replicas < current {
				held := loads[max(0, len(loads)-seconds(time.Duration(p.Down).Seconds())):]
				if most := mean(held) / 10; float64(d.Replicas) < most {
					t.Fatalf("seed %d: %d replicas left after %d, the load of the last %s needed %.1f", seed, d.Replicas, current, time.Duration(p.Down), most)
				}
			}
			if change := d.Replicas - current; change != 0 {
				if way := int(math.Copysign(1, float64(change))); way != direction {
					direction, turns = way, turns+1
				}
			}
			current = d.Replicas
		}
		if turns > 2 {
			t.Errorf("seed %d: changed direction %d times in 10 minutes of load that stayed at %.0f ± %.0f %%", seed, turns, level, noise*100)
		}
	}
}

func mean(values []float64) float64 {
	var sum float64
	for _, v := range values {
		sum += v
	}
	return sum / float64(len(values))
}

func BenchmarkDecide(b *testing.B) {
	p := policy(1, 1000)
	h := autoscale.NewHistory(p)
	now := epoch
	for b.Loop() {
		now = now.Add(autoscale.Tick)
		h.Observe(p, now, autoscale.Sample{Values: []float64{50}, Rate: 500, Ready: 5})
		h.Note(now, autoscale.Decide(p, h, now, 5))
	}
}

func ExampleDecide() {
	p := autoscale.Defaults(1, 20)
	h := autoscale.NewHistory(&p)
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	h.Observe(&p, now, autoscale.Sample{Values: []float64{90}, Ready: 2})
	d := autoscale.Decide(&p, h, now, 2)
	fmt.Println(d.Replicas, "because of", d.Reason)
	// Output: 6 because of in_flight of 90 over 20s, 15 per replica
}
