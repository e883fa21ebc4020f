package control

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/plan/autoscale"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Loads is the source of the nodes' load reports.
type Loads interface {
	// WatchLoad yields a node's measurements about twice per second, and immediately when requests
	// queue there, until ctx is done or yield returns false. It returns the error that ended the
	// watch.
	WatchLoad(ctx context.Context, node string, yield func([]holdfast.Load) bool) error
}

// scaler runs the autoscaler while this process is the leader. Its measurements are only in memory,
// so a new leader does not scale down until it has measured for long enough.
type scaler struct {
	store    *store.Store
	loads    Loads
	reasons  *Reasons
	log      *slog.Logger
	now      func() time.Time
	external externalMetrics
	services map[string]*scaled // by app/service
}

// scaled is the scaler's state for one service.
type scaled struct {
	app, service string
	policy       *holdfast.Scale
	spec         *holdfast.Spec
	current      int // desired replicas
	ready        int
	history      *autoscale.History
	nodes        map[string]loadReport
	short        alarm // too few replicas for lack of capacity
	unmeasured   alarm // a signal is unavailable
}

// loadReport is one node's latest report on a service.
type loadReport struct {
	at    time.Time
	load  holdfast.Load
	rates rates
}

// rates are a node's counters, per second.
type rates struct{ requests, answers, slow float64 }

// next returns the rates that follow r, given a new report. A node reports early when requests
// queue, so an interval shorter than a tick is padded with the previous rates. Otherwise a few
// simultaneous requests would count as thousands per second.
func (r rates) next(l *holdfast.Load) rates {
	if l.Seconds <= 0 {
		return rates{}
	}
	before := max(autoscale.Tick.Seconds()-l.Seconds, 0)
	rate := func(n uint64, was float64) float64 { return (float64(n) + was*before) / (l.Seconds + before) }
	return rates{rate(l.Requests, r.requests), rate(l.Responses, r.answers), rate(l.Slow, r.slow)}
}

// staleAfter is the age at which a node's report is ignored.
const staleAfter = 3 * time.Second

// nodeLoads is one batch of reports from a node.
type nodeLoads struct {
	node  string
	loads []holdfast.Load
}

// run scales until ctx ends or l is lost.
func (s *scaler) run(ctx context.Context, l *store.Leadership) {
	batches := make(chan nodeLoads)
	go s.listen(ctx, batches)
	tick := time.NewTicker(autoscale.Tick)
	defer tick.Stop()
	s.external.store = s.store
	defer s.external.close()
	defer s.reasons.forget(func(string) bool { return true })
	for {
		var urgent []*scaled
		select {
		case <-ctx.Done():
			return
		case b := <-batches:
			if urgent = s.record(b); len(urgent) == 0 {
				continue
			}
			s.sync(s.store.Snapshot())
		case <-tick.C:
			snap := s.store.Snapshot()
			s.sync(snap)
			s.alert(ctx, l, snap)
			for _, t := range s.services {
				urgent = append(urgent, t)
			}
		}
		if err := s.decide(ctx, l, urgent); err != nil && ctx.Err() == nil {
			s.log.Warn("scale services", slog.Any("err", err))
		}
	}
}

// record stores a node's reports and returns the services that have queued requests.
func (s *scaler) record(b nodeLoads) (urgent []*scaled) {
	now := s.now()
	for _, load := range b.loads {
		t := s.services[store.ServiceKey(load.App, load.Service)]
		if t == nil {
			continue
		}
		t.nodes[b.node] = loadReport{now, load, t.nodes[b.node].rates.next(&load)}
		if load.Waiting > 0 {
			urgent = append(urgent, t)
		}
	}
	return urgent
}

// sync updates the set of autoscaled services from snap.
func (s *scaler) sync(snap *store.Snapshot) {
	seen := make(map[string]bool, len(s.services))
	for key, svc := range snap.Services.All("") {
		rel, ok := snap.ReleaseOf(svc)
		if !ok || rel.Spec.Scale == nil || svc.Scale != nil || svc.Removing {
			continue
		}
		seen[key] = true
		t := s.services[key]
		if t == nil || t.policy != rel.Spec.Scale && !reflect.DeepEqual(t.policy, rel.Spec.Scale) {
			t = s.start(svc, t, &rel.Spec)
			s.services[key] = t
		}
		t.spec, t.current, t.ready = &rel.Spec, svc.DesiredReplicas(&rel.Spec), 0
	}
	for key := range s.services {
		if !seen[key] {
			delete(s.services, key)
		}
	}
	s.reasons.forget(func(service string) bool { return !seen[service] })
	s.countReady(snap)
	s.external.follow(s.services)
}

// start begins tracking a service under a new policy. It keeps the node reports from old.
func (s *scaler) start(svc *holdfast.Service, old *scaled, spec *holdfast.Spec) *scaled {
	t := &scaled{
		app: svc.App, service: svc.Name, policy: spec.Scale, history: autoscale.NewHistory(spec.Scale), nodes: map[string]loadReport{},
	}
	t.history.Resume(&svc.Auto)
	if old != nil {
		t.nodes = old.nodes
	}
	return t
}

func (s *scaler) countReady(snap *store.Snapshot) {
	if len(s.services) == 0 {
		return
	}
	for id, st := range snap.Statuses.All("") {
		if !st.Ready {
			continue
		}
		if r, ok := snap.Replicas.Get(id); ok && r.Desired == holdfast.Run {
			if t := s.services[store.ServiceKey(r.App, r.Service)]; t != nil {
				t.ready++
			}
		}
	}
}

// change is a scaling decision to be written.
type change struct {
	of *scaled
	to autoscale.Decision
}

// decide evaluates services and writes the changed replica counts.
func (s *scaler) decide(ctx context.Context, l *store.Leadership, services []*scaled) error {
	now := s.now()
	var changes []change
	for _, t := range services {
		t.history.Observe(t.policy, now, t.sample(now, s.external.value))
		d := autoscale.Decide(t.policy, t.history, now, t.current)
		t.history.Note(now, d)
		why := d.Reason
		if err := s.external.lastError(t); err != nil {
			why += "; " + err.Error()
		}
		s.reasons.set(store.ServiceKey(t.app, t.service), why)
		if d.Replicas != t.current {
			changes = append(changes, change{t, d})
		}
	}
	for len(changes) > 0 {
		n := min(len(changes), chunk)
		if err := s.write(ctx, l, now, changes[:n]); err != nil {
			return err
		}
		changes = changes[n:]
	}
	return nil
}

func (s *scaler) write(ctx context.Context, l *store.Leadership, now time.Time, changes []change) error {
	var applied []plan.Action
	err := s.store.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		applied = nil
		for _, c := range changes {
			actions, err := plan.Autoscale(snap, c.of.app, c.of.service, holdfast.AutoscaleStatus{
				Replicas: c.to.Replicas, Reason: c.to.Reason, Changed: now, Pace: c.to.Pace, Spare: c.of.spare(),
			})
			if errors.Is(err, holdfast.ErrNotFound) {
				continue // removed meanwhile
			}
			if err != nil {
				return err
			}
			applied = append(applied, actions...)
		}
		if len(applied) > 0 {
			l.Fence(tx)
			plan.Apply(tx, applied)
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, a := range applied {
		s.log.Info(a.Text, slog.String("why", a.Reason))
	}
	return nil
}

// listen watches the loads of all nodes until ctx is done.
func (s *scaler) listen(ctx context.Context, batches chan<- nodeLoads) {
	watched := map[string]context.CancelFunc{}
	for snap := s.store.Snapshot(); ; {
		for id := range snap.Nodes.All("") {
			if watched[id] == nil && !snap.Removed(id) {
				ctx, cancel := context.WithCancel(ctx)
				watched[id] = cancel
				go s.follow(ctx, id, batches)
			}
		}
		for id, cancel := range watched {
			if _, there := snap.Nodes.Get(id); !there || snap.Removed(id) {
				cancel()
				delete(watched, id)
			}
		}
		var err error
		if snap, err = s.store.Wait(ctx, snap.Revision); err != nil {
			return
		}
	}
}

// follow forwards one node's reports, and reconnects when the watch ends.
func (s *scaler) follow(ctx context.Context, node string, batches chan<- nodeLoads) {
	for ctx.Err() == nil {
		err := s.loads.WatchLoad(ctx, node, func(loads []holdfast.Load) bool {
			select {
			case batches <- nodeLoads{node, loads}:
				return true
			case <-ctx.Done():
				return false
			}
		})
		s.log.Debug("watch load", slog.String("node", node), slog.Any("err", err))
		pause.For(ctx, time.Second) //nolint:errcheck // the loop asks ctx
	}
}

// sample aggregates the nodes' recent reports. outside returns the value of an external signal.
func (t *scaled) sample(now time.Time, outside func(app string, s *holdfast.Signal) float64) autoscale.Sample {
	sum := t.sum(now)
	out := autoscale.Sample{
		Open: sum.InFlight, Waiting: sum.Waiting, Rate: sum.requests, Answers: sum.answers, Ready: t.ready,
		Values: make([]float64, len(t.policy.Signals)),
	}
	for i := range t.policy.Signals {
		s := &t.policy.Signals[i]
		switch s.Kind {
		case holdfast.InFlight:
			out.Values[i] = sum.InFlight
		case holdfast.Rate:
			out.Values[i] = out.Rate
		case holdfast.Latency:
			out.Values[i] = sum.slow
		case holdfast.CPU:
			out.Values[i] = sum.CPU / cmp.Or(t.spec.Resources.ReservedCPUs, t.spec.Resources.CPUs, 1)
		case holdfast.Memory:
			out.Values[i] = t.memory(sum.Memory)
		case holdfast.Connections:
			out.Values[i] = sum.Connections
		case holdfast.Live:
			out.Values[i] = 0
			for _, n := range t.sessions() {
				out.Values[i] += n
			}
		case holdfast.External:
			out.Values[i] = outside(t.app, s)
		}
	}
	return out
}

// memory returns bytes as a fraction of one replica's limit or reservation, or -1 if it has
// neither.
func (t *scaled) memory(bytes float64) float64 {
	each := cmp.Or(t.spec.Resources.MemoryBytes, t.spec.Resources.ReservedMemBytes)
	if each == 0 {
		return -1
	}
	return bytes / float64(each)
}

// sessions returns the live sessions by owner. Every node reports the same cluster-wide counts, so
// it uses the newest report.
func (t *scaled) sessions() map[string]float64 {
	all, newest := map[string]float64(nil), time.Time{}
	for _, told := range t.nodes {
		if told.load.Sessions != nil && told.at.After(newest) {
			all, newest = told.load.Sessions, told.at
		}
	}
	return all
}

// spare returns the service's replicas, sorted by fewest sessions and then fewest requests in
// flight.
func (t *scaled) spare() []string {
	load, sessions := map[string]float64{}, t.sessions()
	for id := range sessions {
		if id != "" {
			load[id] = 0
		}
	}
	for _, told := range t.nodes {
		for id, n := range told.load.Replicas {
			load[id] += n
		}
	}
	ids := slices.Collect(maps.Keys(load))
	slices.SortFunc(ids, func(a, b string) int {
		return cmp.Or(cmp.Compare(sessions[a], sessions[b]), cmp.Compare(load[a], load[b]), cmp.Compare(b, a))
	})
	return ids
}

// total is the sum of all nodes' reports.
type total struct {
	holdfast.Load // without its counters
	rates
}

// sum adds up the nodes' loads. It sums rates instead of counters, since each node has its own
// interval.
func (t *scaled) sum(now time.Time) total {
	var sum total
	for node, told := range t.nodes {
		if now.Sub(told.at) > staleAfter {
			delete(t.nodes, node)
			continue
		}
		l := &told.load
		sum.InFlight, sum.Waiting = sum.InFlight+l.InFlight, sum.Waiting+l.Waiting
		sum.requests, sum.answers, sum.slow = sum.requests+told.rates.requests, sum.answers+told.rates.answers, sum.slow+told.rates.slow
		sum.Connections += l.Connections
		sum.CPU, sum.Memory = sum.CPU+l.CPU, sum.Memory+l.Memory
	}
	return sum
}
