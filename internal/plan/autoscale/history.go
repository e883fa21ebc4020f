package autoscale

import (
	"time"

	"github.com/holdfast/holdfast"
)

// Sample is what was measured of a service at one moment.
type Sample struct {
	// Values are in the order of the policy's Signals, each summed over replicas and gateways as SignalKind says; of Latency
	// it is how many answers a second took longer than its target. One below 0 could not be measured.
	Values []float64
	// Open is how many requests, connections and flows clients have open. Waiting is how many of them wait at gateways because
	// no replica can take them.
	Open, Waiting float64
	// Rate is how many requests came in a second, Answers how many were answered, Ready how many replicas there were for them.
	Rate    float64
	Answers float64
	Ready   int
}

// History is what is remembered of a service's load: enough to decide by. The zero value is not usable.
type History struct {
	loads   []window // by signal
	wishes  window   // what was wished at each tick, before Down
	newest  Sample
	takes   float64   // seconds that a request takes when nothing is overloaded; 0: not known
	pace    pace      // for Latency
	periods []period  // of the policy's schedules
	burst   time.Time // until when the service is in a burst
	since   time.Time // of the first sample
	asking  bool      // somebody asks for something now
	asked   time.Time // when somebody last did
}

// NewHistory returns an empty History for policy p. It is of no use for one with other signals or windows.
func NewHistory(p *holdfast.Scale) *History {
	longest := time.Duration(max(p.Window, p.Burst))
	h := &History{wishes: newWindow(time.Duration(p.Down)), pace: pace{answers: newWindow(longest), slow: newWindow(longest)}}
	for range p.Signals {
		h.loads = append(h.loads, newWindow(longest))
	}
	for i := range p.Schedules {
		h.periods = append(h.periods, newPeriod(&p.Schedules[i]))
	}
	return h
}

// Resume takes over what was learned up to the last change of the service's replicas, by a leader that is no more.
func (h *History) Resume(a *holdfast.Auto) { h.pace.learned, h.pace.at = a.Pace, a.Changed }

// Observe adds what was measured at now.
func (h *History) Observe(p *holdfast.Scale, now time.Time, s Sample) {
	if h.since.IsZero() {
		h.since, h.asked = now, now
	}
	for i := range h.periods {
		h.periods[i].look(now)
	}
	h.newest = s
	h.asking = s.Open > 0 || s.Waiting > 0 || s.Rate > 0
	for i, v := range s.Values {
		kind := p.Signals[i].Kind
		if !uses(kind) && (v > 0 || v < 0 && s.Ready > 0) { // what is not known keeps a replica, and wakes none
			h.asking = true
		}
		if kind == holdfast.Latency {
			h.pace.learn(p, now, s, v)
			v = s.Rate
		}
		h.loads[i].add(now, v)
	}
	h.learn(p, s)
	if h.asking {
		h.asked = now
	}
}

// learn takes in how long requests take, by Little's law, while the replicas are not overloaded.
func (h *History) learn(p *holdfast.Scale, s Sample) {
	for i := range p.Signals {
		if p.Signals[i].Kind != holdfast.InFlight || s.Rate <= 0 || s.Waiting > 0 {
			continue
		}
		if in := s.Values[i]; in > 0 && in <= p.Signals[i].Target*float64(s.Ready) {
			if h.takes == 0 {
				h.takes = in / s.Rate
			}
			h.takes += (in/s.Rate - h.takes) / 16
		}
	}
}

// Note remembers what was decided, which later decisions go by.
func (h *History) Note(now time.Time, d Decision) {
	h.wishes.add(now, float64(d.Wish))
	if d.Burst.After(h.burst) {
		h.burst = d.Burst
	}
}
