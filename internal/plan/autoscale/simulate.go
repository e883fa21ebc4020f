package autoscale

import (
	"math"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Rule is an autoscaling algorithm, evaluated once per Every.
type Rule interface {
	Every() time.Duration
	// Replicas returns the desired replica count.
	Replicas(now time.Time, seen Seen) int
}

// Seen holds the metrics of the simulated service that a Rule can observe.
type Seen struct {
	InFlight float64       // mean since the last evaluation, including queued requests
	Waiting  float64       // now
	Rate     float64       // requests per second, mean since the last evaluation
	Answers  float64       // responses per second, mean since the last evaluation
	Took     time.Duration // latency of the latest response
	Busy     float64       // replicas' worth of work, mean since the last evaluation
	Current  int           // desired replicas
	Ready    int
}

// World describes the simulated service. Each is a replica's concurrency, Takes is the duration of
// a request, and Start is a replica's startup time.
type World struct {
	Each  float64
	Takes time.Duration
	Start time.Duration
	Begin time.Time // start of the trace, for schedules; default 1970
}

// Moment is the state of a simulation in one second.
type Moment struct {
	At       time.Duration
	Rate     float64 // requests per second
	Replicas int     // ready
	Needed   int     // replicas that the load needs
	Waiting  float64
}

// Result is the outcome of a simulation.
type Result struct {
	Moments []Moment
	// Used and Needed are the replica-seconds provisioned and the minimum that the load required.
	Used, Needed float64
	// Over is the time during which the queueing delay exceeded the request duration.
	Over time.Duration
	// Changes counts changes of the replica count. Turns counts reversals of direction.
	Changes, Turns int
}

// grain is the simulation's time step.
const grain = 100 * time.Millisecond

// Simulate runs rule on a service under trace. It uses a deterministic fluid model in which excess
// requests queue and none is dropped.
func Simulate(w World, trace Trace, rule Rule) Result {
	s := simulation{World: w, rule: rule, replicas: 1, ready: 1}
	begin := w.Begin
	if begin.IsZero() {
		begin = time.Unix(0, 0).UTC()
	}
	for at := time.Duration(0); at < trace.Length(); at += grain {
		s.step(begin, at, trace.At(at))
	}
	return s.result
}

type simulation struct {
	World
	rule     Rule
	replicas int // desired
	ready    int
	starting []time.Duration // when each is ready
	waiting  float64

	evaluated               time.Duration
	inFlight, rate, answers float64 // integrals since the last evaluation
	direction               int
	result                  Result
}

func (s *simulation) step(begin time.Time, at time.Duration, rate float64) {
	for len(s.starting) > 0 && s.starting[0] <= at {
		s.starting, s.ready = s.starting[1:], s.ready+1
	}
	busy := s.flow(rate)
	dt := grain.Seconds()
	s.inFlight += (busy + s.waiting) * dt
	s.rate += rate * dt
	s.answers += busy / s.Takes.Seconds() * dt
	if since := at - s.evaluated; since >= s.rule.Every() || s.ready == 0 && s.waiting > 0 && since >= grain {
		s.evaluate(begin.Add(at), at, since.Seconds())
	}
	s.count(at, rate)
}

// flow advances the requests by one grain and returns how many are being served.
func (s *simulation) flow(rate float64) float64 {
	dt := grain.Seconds()
	capacity := float64(s.ready) * s.Each / s.Takes.Seconds() // requests per second
	s.waiting += rate * dt
	done := min(s.waiting, capacity*dt)
	s.waiting -= done
	return done / dt * s.Takes.Seconds()
}

func (s *simulation) evaluate(now time.Time, at time.Duration, seconds float64) {
	queued := s.waiting / max(float64(s.ready)*s.Each, 1) * s.Takes.Seconds()
	n := s.rule.Replicas(now, Seen{
		InFlight: s.inFlight / seconds, Waiting: s.waiting, Rate: s.rate / seconds, Answers: s.answers / seconds, Busy: s.answers / seconds * s.Takes.Seconds() / s.Each,
		Took: s.Takes + time.Duration(queued*float64(time.Second)), Current: s.replicas, Ready: s.ready,
	})
	s.evaluated, s.inFlight, s.rate, s.answers = at, 0, 0, 0
	s.turn(n - s.replicas)
	for ; s.replicas < n; s.replicas++ {
		s.starting = append(s.starting, at+s.Start)
	}
	for ; s.replicas > n; s.replicas-- {
		if last := len(s.starting) - 1; last >= 0 {
			s.starting = s.starting[:last]
		} else {
			s.ready--
		}
	}
}

func (s *simulation) turn(change int) {
	if change == 0 {
		return
	}
	direction := 1
	if change < 0 {
		direction = -1
	}
	s.result.Changes++
	if s.direction == -direction {
		s.result.Turns++
	}
	s.direction = direction
}

func (s *simulation) count(at time.Duration, rate float64) {
	dt := grain.Seconds()
	needed := int(math.Ceil(rate * s.Takes.Seconds() / s.Each))
	s.result.Used += float64(s.replicas) * dt
	s.result.Needed += float64(needed) * dt
	perSecond := float64(s.ready) * s.Each / s.Takes.Seconds()
	if s.waiting > perSecond*s.Takes.Seconds() && s.waiting > 0 {
		s.result.Over += grain
	}
	if at%time.Second == 0 {
		s.result.Moments = append(s.result.Moments, Moment{At: at, Rate: rate, Replicas: s.ready, Needed: needed, Waiting: s.waiting})
	}
}

// Policy is the Rule that Holdfast uses.
type Policy struct {
	scale   *holdfast.Scale
	history *History
}

// Simulated reports whether the simulation provides signals of a kind. A replica at full
// concurrency is assumed to use all of its CPU.
func Simulated(kind holdfast.SignalKind) bool {
	return kind != holdfast.Memory && kind != holdfast.Live && kind != holdfast.External
}

// NewPolicy returns p as a Rule. Signals that are not Simulated read as zero.
func NewPolicy(p *holdfast.Scale) *Policy { return &Policy{scale: p, history: NewHistory(p)} }

// Every implements Rule.
func (*Policy) Every() time.Duration { return Tick }

// Replicas implements Rule.
func (p *Policy) Replicas(now time.Time, seen Seen) int {
	sample := Sample{
		Open: seen.InFlight, Waiting: seen.Waiting, Rate: seen.Rate, Answers: seen.Answers, Ready: seen.Ready,
		Values: make([]float64, len(p.scale.Signals)),
	}
	for i, s := range p.scale.Signals {
		switch s.Kind {
		case holdfast.InFlight, holdfast.Connections:
			sample.Values[i] = seen.InFlight
		case holdfast.CPU:
			sample.Values[i] = seen.Busy
		case holdfast.Rate:
			sample.Values[i] = seen.Rate
		case holdfast.Latency:
			if seen.Took.Seconds() > s.Target {
				sample.Values[i] = seen.Answers
			}
		}
	}
	p.history.Observe(p.scale, now, sample)
	d := Decide(p.scale, p.history, now, seen.Current)
	p.history.Note(now, d)
	return d.Replicas
}
