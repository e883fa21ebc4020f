package autoscale

import (
	"fmt"
	"math"
	"time"

	"github.com/holdfast/holdfast"
)

// Decision is how many replicas a service is to have, and why.
type Decision struct {
	Replicas int
	Reason   string // one line
	// Wish is what the load alone asks for now, within the bounds.
	Wish int
	// Pace is how many requests a second one replica answers within the target latency, as far as was learned; 0: not known.
	Pace float64
	// Burst, when not zero, is until when the service counts as being in a burst.
	Burst time.Time
}

// wish is what one signal asks for.
type wish struct {
	signal   *holdfast.Signal
	replicas float64       // before rounding
	load     float64       // below 0: not known
	each     float64       // what one replica is to take of it
	over     time.Duration // that the load is the mean of; 0: it is of this moment
	burst    bool
}

// Decide returns how many replicas a service with policy p is to have at now, where current are meant to run. It changes
// nothing: the caller notes what came of it.
func Decide(p *holdfast.Scale, h *History, now time.Time, current int) Decision {
	bounds := h.bounds(p, now)
	top := h.largest(p, now, current)
	wished := steady(p, top.replicas, current)
	switch { // replicas use something by being there: those who ask decide whether there is to be one
	case bounds.min == 0 && h.asking:
		wished = max(wished, 1)
	case bounds.min == 0:
		wished, top.burst = 0, false
	}
	d := Decision{Wish: bounds.clamp(wished)}
	if pace := h.pace.most(now); !math.IsInf(pace, 1) { // not learned, or so long ago that it says nothing
		d.Pace = pace
	}
	if top.burst {
		d.Burst = now.Add(time.Duration(p.Window))
	}
	switch {
	case current < bounds.min || current > bounds.max:
		d.Replicas, d.Reason = bounds.clamp(max(d.Wish, current)), bounds.why()
	case d.Wish > current:
		d.Replicas, d.Reason = min(d.Wish, step(current, p.UpRate)), top.why()
	case d.Wish < current:
		d.Replicas, d.Reason = h.lower(p, now, current, d.Wish, top)
	default:
		d.Replicas, d.Reason = current, top.why()
	}
	return d
}

// uses reports whether kind measures what replicas use. They use some without anybody asking, and the target is a share of
// what they have, which leaves room itself.
func uses(kind holdfast.SignalKind) bool { return kind == holdfast.CPU || kind == holdfast.Memory }

// largest returns the largest wish of all signals.
func (h *History) largest(p *holdfast.Scale, now time.Time, current int) wish {
	top := h.wish(p, 0, now, current)
	for i := 1; i < len(p.Signals); i++ {
		if w := h.wish(p, i, now, current); w.replicas > top.replicas {
			top = w
		}
	}
	return top
}

// wish returns what signal i asks for: so many replicas that each takes its share of the load.
func (h *History) wish(p *holdfast.Scale, i int, now time.Time, current int) wish {
	s, loads := &p.Signals[i], &h.loads[i]
	most := s.Target // of one replica
	if s.Kind == holdfast.Latency {
		most = h.pace.most(now)
	}
	w := wish{signal: s, over: time.Duration(p.Window), each: most}
	if !uses(s.Kind) {
		w.each *= p.Use
	}
	if w.load = loads.mean(w.over); w.load < 0 {
		w.replicas = float64(current) // neither more nor fewer for what is not known
		return w
	}
	capacity := most * float64(current)
	if short := h.unqueued(s, loads.mean(time.Duration(p.Burst))); short > max(capacity, w.load) {
		w.load, w.over, w.burst = short, time.Duration(p.Burst), true
	}
	if s.Kind == holdfast.InFlight { // the one that cannot be noise once it is twice the target
		if peak := h.unqueued(s, max(h.newest.Values[i], h.newest.Waiting)); peak > max(2*capacity, w.load) {
			w.load, w.over, w.burst = peak, 0, true
		}
	}
	w.replicas = w.load / w.each
	return w
}

// drainWithin is how fast what has queued up is to be worked off.
const drainWithin = 1.0 // seconds

// unqueued returns how much of an overload of requests in flight is to be answered by replicas. What has queued up while
// there were too few would else be taken for load that stays: with a second of it in the queue, for ten times as much
// where requests take a tenth of a second. So it is what the requests that come now keep in flight, by Little's law, and
// what works off the queue in drainWithin.
func (h *History) unqueued(s *holdfast.Signal, inFlight float64) float64 {
	if s.Kind != holdfast.InFlight || h.takes == 0 || h.newest.Rate == 0 {
		return inFlight
	}
	steady := h.newest.Rate * h.takes
	queue := max(inFlight-steady, 0)
	return min(inFlight, steady+queue*h.takes/drainWithin)
}

// steady rounds what is wished to replicas; it stays with current while the two are as near as the tolerance.
func steady(p *holdfast.Scale, wished float64, current int) int {
	n := float64(current)
	switch {
	case wished <= 0:
		return 0
	case wished > n*(1+p.Tolerance), current == 0:
		return int(math.Ceil(wished))
	case wished > n:
		return current
	}
	return min(current, int(math.Ceil(wished*(1+p.Tolerance))))
}

// lower returns how far a service may go down, and why no further.
func (h *History) lower(p *holdfast.Scale, now time.Time, current, wished int, top wish) (int, string) {
	down := time.Duration(p.Down)
	switch {
	case now.Before(h.burst):
		return current, fmt.Sprintf("a burst was less than %s ago", time.Duration(p.Window))
	case now.Sub(h.since) < down:
		return current, fmt.Sprintf("measured for less than %s", down)
	}
	n := max(wished, int(h.wishes.peak(down)))
	n = max(n, int(math.Ceil(float64(current)/p.DownRate)))
	if current == 1 && n == 1 && wished == 0 {
		n = 0 // half of one is none
	}
	if idle := time.Duration(p.Idle); n == 0 && now.Sub(h.asked) < idle {
		return min(1, current), fmt.Sprintf("something was asked less than %s ago", idle)
	}
	if n >= current {
		return current, fmt.Sprintf("%d were wanted within the last %s", current, down)
	}
	if n == 0 {
		return 0, fmt.Sprintf("nothing was asked for %s", time.Duration(p.Idle))
	}
	return n, top.why()
}

// step bounds how far up one decision goes.
func step(current int, rate float64) int {
	return int(math.Ceil(float64(max(current, 1)) * rate))
}

func (w wish) why() string {
	over := "now"
	if w.over != 0 {
		over = "over " + w.over.String()
	}
	what := string(w.signal.Kind)
	switch {
	case w.load < 0:
		return what + " is not known"
	case math.IsInf(w.each, 1):
		return what + " is below its target"
	case w.signal.Kind == holdfast.Latency:
		what += ": rate"
	}
	return fmt.Sprintf("%s of %s %s, %s for each", what, figure(w.load), over, figure(w.each))
}

// figure is a number as people read it: three digits, and no exponent for thousands.
func figure(v float64) string {
	if v >= 100 {
		return fmt.Sprintf("%.0f", v)
	}
	return fmt.Sprintf("%.3g", v)
}
