package autoscale

import (
	"fmt"
	"math"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Decision is a service's desired replica count and the reason for it.
type Decision struct {
	Replicas int
	Reason   string // one line
	// Recommended is the count for the current load, clamped to the bounds, before stabilization.
	Recommended int
	// Pace is the learned requests per second that one replica serves within the target latency, or
	// 0 if unknown.
	Pace float64
	// Burst, if not zero, is when the service's burst mode ends.
	Burst time.Time
}

// recommendation is the replica count that one signal calls for.
type recommendation struct {
	signal   *holdfast.Signal
	replicas float64       // before rounding
	load     float64       // negative if unknown
	each     float64       // target load per replica
	over     time.Duration // averaging period; 0 for an instantaneous value
	burst    bool
}

// Decide returns the desired replica count at now for a service with policy p and current desired
// replicas. It does not modify h; the caller records the result with Note.
func Decide(p *holdfast.Scale, h *History, now time.Time, current int) Decision {
	bounds := h.bounds(p, now)
	top := h.largest(p, now, current)
	recommended := steady(p, top.replicas, current)
	switch { // idle replicas still use resources, so only traffic decides on scale to zero
	case bounds.min == 0 && h.active:
		recommended = max(recommended, 1)
	case bounds.min == 0:
		recommended, top.burst = 0, false
	}
	d := Decision{Recommended: bounds.clamp(recommended)}
	if pace := h.pace.capacity(now); !math.IsInf(pace, 1) { // infinite if never learned, or learned too long ago
		d.Pace = pace
	}
	if top.burst {
		d.Burst = now.Add(time.Duration(p.Window))
	}
	switch {
	case current < bounds.min || current > bounds.max:
		d.Replicas, d.Reason = bounds.clamp(max(d.Recommended, current)), bounds.why()
	case d.Recommended > current:
		d.Replicas, d.Reason = min(d.Recommended, step(current, p.UpRate)), top.why()
	case d.Recommended < current:
		d.Replicas, d.Reason = h.lower(p, now, current, d.Recommended, top)
	default:
		d.Replicas, d.Reason = current, top.why()
	}
	return d
}

// isResource reports whether kind measures resource usage. Replicas use resources even when idle,
// and such a target is a fraction that already includes headroom.
func isResource(kind holdfast.SignalKind) bool {
	return kind == holdfast.CPU || kind == holdfast.Memory
}

// largest returns the largest recommendation of all signals.
func (h *History) largest(p *holdfast.Scale, now time.Time, current int) recommendation {
	top := h.recommend(p, 0, now, current)
	for i := 1; i < len(p.Signals); i++ {
		if w := h.recommend(p, i, now, current); w.replicas > top.replicas {
			top = w
		}
	}
	return top
}

// recommend returns the replica count at which each replica gets its target share of signal i.
func (h *History) recommend(p *holdfast.Scale, i int, now time.Time, current int) recommendation {
	s, loads := &p.Signals[i], &h.loads[i]
	most := s.Target // per replica
	if s.Kind == holdfast.Latency {
		most = h.pace.capacity(now)
	}
	w := recommendation{signal: s, over: time.Duration(p.Window), each: most}
	if !isResource(s.Kind) {
		w.each *= p.Use
	}
	if w.load = loads.mean(w.over); w.load < 0 {
		w.replicas = float64(current) // hold steady while the signal is unknown
		return w
	}
	capacity := most * float64(current)
	if short := h.unqueued(s, loads.mean(time.Duration(p.Burst))); short > max(capacity, w.load) {
		w.load, w.over, w.burst = short, time.Duration(p.Burst), true
	}
	if s.Kind == holdfast.InFlight { // for this signal, twice the target cannot be noise
		if peak := h.unqueued(s, max(h.newest.Values[i], h.newest.Waiting)); peak > max(2*capacity, w.load) {
			w.load, w.over, w.burst = peak, 0, true
		}
	}
	w.replicas = w.load / w.each
	return w
}

// drainWithin is the target time for draining a backlog.
const drainWithin = 1.0 // seconds

// unqueued returns how many of the in-flight requests to provision for during an overload.
// Otherwise the backlog would be mistaken for sustained load: with 0.1 s requests, a one-second
// backlog looks like ten times the load. The result is the concurrency of the current arrival rate,
// by Little's law, plus enough to drain the backlog in drainWithin.
func (h *History) unqueued(s *holdfast.Signal, inFlight float64) float64 {
	if s.Kind != holdfast.InFlight || h.requestSeconds == 0 || h.newest.Rate == 0 {
		return inFlight
	}
	steady := h.newest.Rate * h.requestSeconds
	queue := max(inFlight-steady, 0)
	return min(inFlight, steady+queue*h.requestSeconds/drainWithin)
}

// steady rounds a recommendation to whole replicas. It returns current if the two are within the
// tolerance.
func steady(p *holdfast.Scale, recommended float64, current int) int {
	n := float64(current)
	switch {
	case recommended <= 0:
		return 0
	case recommended > n*(1+p.Tolerance), current == 0:
		return int(math.Ceil(recommended))
	case recommended > n:
		return current
	}
	return min(current, int(math.Ceil(recommended*(1+p.Tolerance))))
}

// lower returns the count that a service may scale down to, and the reason.
func (h *History) lower(p *holdfast.Scale, now time.Time, current, recommended int, top recommendation) (int, string) {
	down := time.Duration(p.Down)
	switch {
	case now.Before(h.burst):
		return current, fmt.Sprintf("the last burst was less than %s ago", time.Duration(p.Window))
	case now.Sub(h.since) < down:
		return current, fmt.Sprintf("measured for less than %s", down)
	}
	n := max(recommended, int(h.recommendations.peak(down)))
	n = max(n, int(math.Ceil(float64(current)/p.DownRate)))
	if current == 1 && n == 1 && recommended == 0 {
		n = 0 // DownRate alone would never reach zero
	}
	if idle := time.Duration(p.Idle); n == 0 && now.Sub(h.lastActive) < idle {
		return min(1, current), fmt.Sprintf("the last request was less than %s ago", idle)
	}
	if n >= current {
		return current, fmt.Sprintf("%d replicas were needed within the last %s", current, down)
	}
	if n == 0 {
		return 0, fmt.Sprintf("no requests for %s", time.Duration(p.Idle))
	}
	return n, top.why()
}

// step returns the highest count that one decision may scale up to.
func step(current int, rate float64) int {
	return int(math.Ceil(float64(max(current, 1)) * rate))
}

func (w recommendation) why() string {
	over := "now"
	if w.over != 0 {
		over = "over " + w.over.String()
	}
	what := string(w.signal.Kind)
	switch {
	case w.load < 0:
		return what + " is unknown"
	case math.IsInf(w.each, 1):
		return what + " is below its target"
	case w.signal.Kind == holdfast.Latency:
		what += ": rate"
	}
	return fmt.Sprintf("%s of %s %s, %s per replica", what, figure(w.load), over, figure(w.each))
}

// figure formats v with three significant digits, and without an exponent for large values.
func figure(v float64) string {
	if v >= 100 {
		return fmt.Sprintf("%.0f", v)
	}
	return fmt.Sprintf("%.3g", v)
}
