package autoscale

import (
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Sample is one measurement of a service's load.
type Sample struct {
	// Values has one entry for each of the policy's Signals, summed over replicas and gateways as
	// SignalKind describes. For Latency it is the responses per second that exceeded the target. A
	// negative value is unknown.
	Values []float64
	// Open counts clients' open requests, connections and flows. Waiting counts those queued at
	// gateways for a replica.
	Open, Waiting float64
	// Rate and Answers are requests and responses per second. Ready is the number of ready
	// replicas.
	Rate    float64
	Answers float64
	Ready   int
}

// History is the record of a service's load that Decide needs. The zero value is not usable.
type History struct {
	loads           []window // by signal
	recommendations window   // the recommendation at each tick, before stabilization
	newest          Sample
	requestSeconds  float64   // seconds per request when not overloaded; 0 if unknown
	pace            pace      // for Latency
	periods         []period  // of the policy's schedules
	burst           time.Time // end of burst mode
	since           time.Time // of the first sample
	active          bool      // there is traffic now
	lastActive      time.Time // when there last was traffic
}

// NewHistory returns an empty History for policy p. It cannot be used with other signals or
// windows.
func NewHistory(p *holdfast.Scale) *History {
	longest := time.Duration(max(p.Window, p.Burst))
	h := &History{recommendations: newWindow(time.Duration(p.Down)), pace: pace{responses: newWindow(longest), slow: newWindow(longest)}}
	for range p.Signals {
		h.loads = append(h.loads, newWindow(longest))
	}
	for i := range p.Schedules {
		h.periods = append(h.periods, newPeriod(&p.Schedules[i]))
	}
	return h
}

// Resume restores the pace that a previous leader stored with its last scaling decision.
func (h *History) Resume(a *holdfast.AutoscaleStatus) { h.pace.learned, h.pace.at = a.Pace, a.Changed }

// Observe adds a sample taken at now.
func (h *History) Observe(p *holdfast.Scale, now time.Time, s Sample) {
	if h.since.IsZero() {
		h.since, h.lastActive = now, now
	}
	for i := range h.periods {
		h.periods[i].advance(now)
	}
	h.newest = s
	h.active = s.Open > 0 || s.Waiting > 0 || s.Rate > 0
	for i, v := range s.Values {
		kind := p.Signals[i].Kind
		if !isResource(kind) && (v > 0 || v < 0 && s.Ready > 0) { // an unknown signal keeps a replica running, but does not start one
			h.active = true
		}
		if kind == holdfast.Latency {
			h.pace.learn(p, now, s, v)
			v = s.Rate
		}
		h.loads[i].add(now, v)
	}
	h.learn(p, s)
	if h.active {
		h.lastActive = now
	}
}

// learn estimates the request duration by Little's law, while the replicas are not overloaded.
func (h *History) learn(p *holdfast.Scale, s Sample) {
	for i := range p.Signals {
		if p.Signals[i].Kind != holdfast.InFlight || s.Rate <= 0 || s.Waiting > 0 {
			continue
		}
		if in := s.Values[i]; in > 0 && in <= p.Signals[i].Target*float64(s.Ready) {
			if h.requestSeconds == 0 {
				h.requestSeconds = in / s.Rate
			}
			h.requestSeconds += (in/s.Rate - h.requestSeconds) / 16
		}
	}
}

// Note records a decision for use by later ones.
func (h *History) Note(now time.Time, d Decision) {
	h.recommendations.add(now, float64(d.Recommended))
	if d.Burst.After(h.burst) {
		h.burst = d.Burst
	}
}
