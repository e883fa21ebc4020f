package autoscale

import (
	"math"
	"time"

	"github.com/holdfast/holdfast"
)

// Rule decides as an autoscaler does, once each Every.
type Rule interface {
	Every() time.Duration
	// Replicas returns how many there are to be.
	Replicas(now time.Time, seen Seen) int
}

// Seen is what a Rule may know of the simulated service.
type Seen struct {
	InFlight float64       // mean since the last look, waiting ones included
	Waiting  float64       // now
	Rate     float64       // requests a second, mean since the last look
	Answers  float64       // a second, mean since the last look
	Took     time.Duration // what was answered last
	Busy     float64       // replicas' worth of work, mean since the last look
	Current  int           // replicas meant to run
	Ready    int
}

// World is the simulated service: each replica answers Each requests at a time, a request takes Takes, and a replica is
// ready Start after it was wanted.
type World struct {
	Each  float64
	Takes time.Duration
	Start time.Duration
	Begin time.Time // of the trace, which schedules go by; default 1970
}

// Moment is one line of a simulation's result, one per second.
type Moment struct {
	At       time.Duration
	Rate     float64 // requests a second
	Replicas int     // ready
	Needed   int     // that the load needs
	Waiting  float64
}

// Result is what came of a simulation.
type Result struct {
	Moments []Moment
	// Used and Needed are replica-seconds: of all that were meant to run, and of just as many as the load needed.
	Used, Needed float64
	// Over is for how long requests waited longer than they take.
	Over time.Duration
	// Changes is how often the number of replicas was changed, Turns how often up after down or down after up.
	Changes, Turns int
}

// grain is the simulation's step.
const grain = 100 * time.Millisecond

// Simulate runs rule on a service under trace. Requests beyond what the replicas answer wait and are answered later, as a
// fluid: no request is lost, and none is random.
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
	replicas int // meant to run
	ready    int
	starting []time.Duration // when each is ready
	waiting  float64

	looked                  time.Duration
	inFlight, rate, answers float64 // integrals since the last look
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
	if since := at - s.looked; since >= s.rule.Every() || s.ready == 0 && s.waiting > 0 && since >= grain {
		s.look(begin.Add(at), at, since.Seconds())
	}
	s.count(at, rate)
}

// flow moves requests through the replicas for one grain and returns how many are being answered.
func (s *simulation) flow(rate float64) float64 {
	dt := grain.Seconds()
	capacity := float64(s.ready) * s.Each / s.Takes.Seconds() // requests a second
	s.waiting += rate * dt
	done := min(s.waiting, capacity*dt)
	s.waiting -= done
	return done / dt * s.Takes.Seconds()
}

func (s *simulation) look(now time.Time, at time.Duration, seconds float64) {
	queued := s.waiting / max(float64(s.ready)*s.Each, 1) * s.Takes.Seconds()
	n := s.rule.Replicas(now, Seen{
		InFlight: s.inFlight / seconds, Waiting: s.waiting, Rate: s.rate / seconds, Answers: s.answers / seconds, Busy: s.answers / seconds * s.Takes.Seconds() / s.Each,
		Took: s.Takes + time.Duration(queued*float64(time.Second)), Current: s.replicas, Ready: s.ready,
	})
	s.looked, s.inFlight, s.rate, s.answers = at, 0, 0, 0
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

// Policy is the Rule that Holdfast itself goes by.
type Policy struct {
	scale   *holdfast.Scale
	history *History
}

// Simulated reports whether a Policy sees signals of a kind. A replica that answers as many requests as it can is taken to use all
// of its CPU.
func Simulated(kind holdfast.SignalKind) bool {
	return kind != holdfast.Memory && kind != holdfast.Live && kind != holdfast.External
}

// NewPolicy returns p as a Rule. Signals that are not Simulated show nothing.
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
