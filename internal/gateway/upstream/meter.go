package upstream

import (
	"maps"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Meter computes holdfast.Load values from a Set, for one reader. Call Sample several times between
// Reports; the reported in-flight count is the average of the samples.
type Meter struct {
	set     *Set
	since   time.Duration
	samples int
	meters  map[string]*meter // by app/service
}

// meter holds the measurements of one service.
type meter struct {
	app, service string
	inFlight     float64            // sum of the samples
	now, waiting int                // in the latest sample
	before       int                // in flight at the last report
	counts       Counts             // at the last report
	replicas     map[string]float64 // in flight per replica, in the latest sample
}

// NewMeter returns a Meter whose first interval starts now.
func NewMeter(set *Set) *Meter {
	return &Meter{set: set, since: set.Now(), meters: map[string]*meter{}}
}

// Sample records the in-flight and waiting counts of the services for which want returns true.
func (m *Meter) Sample(want func(app, service string) bool) {
	for _, s := range m.meters {
		s.now, s.waiting = 0, 0
		clear(s.replicas)
	}
	m.set.mu.Lock()
	defer m.set.mu.Unlock()
	for _, b := range m.set.backends {
		d := b.Desc()
		if !want(d.App, d.Service) {
			continue
		}
		n := b.Waiting()
		s := m.of(d.App, d.Service)
		s.now, s.waiting = s.now+n, s.waiting+n
	}
	for _, r := range m.set.replicas {
		if want(r.App, r.Service) {
			s, n := m.of(r.App, r.Service), r.InFlight()
			s.now += n
			s.replicas[r.ID] = float64(n)
		}
	}
	for _, s := range m.meters {
		s.inFlight += float64(s.now)
	}
	m.samples++
}

func (m *Meter) of(app, service string) *meter {
	key := app + "/" + service
	s := m.meters[key]
	if s == nil {
		s = &meter{app: app, service: service, replicas: map[string]float64{}}
		m.meters[key] = s
	}
	return s
}

// Report returns the load of each sampled service since the last report. Removed services are
// omitted from the second report on.
func (m *Meter) Report() []holdfast.Load {
	now := m.set.Now()
	seconds := max((now - m.since).Seconds(), 1e-3)
	counts := m.count()
	var out []holdfast.Load
	for key, s := range m.meters {
		c, there := counts[key]
		if !there && s.now == 0 && s.counts.Requests() == 0 && s.inFlight == 0 {
			delete(m.meters, key)
			continue
		}
		out = append(out, s.load(c, seconds, m.samples))
		s.counts, s.before, s.inFlight = c, s.now, 0
	}
	m.since, m.samples = now, 0
	return out
}

// count sums the endpoints' counters per service.
func (m *Meter) count() map[string]Counts {
	out := map[string]Counts{}
	m.set.mu.Lock()
	defer m.set.mu.Unlock()
	for _, ep := range m.set.endpoints {
		key := ep.App + "/" + ep.Service
		if m.meters[key] != nil {
			out[key] = out[key].plus(ep.Traffic.Read())
		}
	}
	return out
}

func (c Counts) plus(o Counts) Counts {
	for i := range c.Classes {
		c.Classes[i] += o.Classes[i]
	}
	for i := range c.Buckets {
		c.Buckets[i] += o.Buckets[i]
	}
	c.Sum, c.In, c.Out, c.Answers, c.Slow = c.Sum+o.Sum, c.In+o.In, c.Out+o.Out, c.Answers+o.Answers, c.Slow+o.Slow
	return c
}

// load returns the load between the last report and c. A removed replica takes its counters with
// it; if the total fell, this report omits request counts.
func (s *meter) load(c Counts, seconds float64, samples int) holdfast.Load {
	l := holdfast.Load{
		App: s.app, Service: s.service, Seconds: seconds, InFlight: s.inFlight / float64(max(samples, 1)),
		Waiting: float64(s.waiting), Connections: float64(s.now - s.waiting),
		Replicas: maps.Clone(s.replicas),
	}
	if c.Requests() < s.counts.Requests() {
		return l
	}
	answered := int64(c.Requests() - s.counts.Requests())
	l.Requests = uint64(max(answered+int64(s.now-s.before), 0)) // arrivals
	if c.Answers >= s.counts.Answers && c.Slow >= s.counts.Slow {
		l.Responses, l.Slow = c.Answers-s.counts.Answers, c.Slow-s.counts.Slow
	}
	return l
}
