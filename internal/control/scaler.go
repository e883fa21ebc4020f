package control

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/plan/autoscale"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// Loads tells what services are asked for.
type Loads interface {
	// WatchLoad yields what a node measured, about twice a second and at once when something waits there, until ctx ends
	// or yield returns false. It returns why it could not go on.
	WatchLoad(ctx context.Context, node string, yield func([]holdfast.Load) bool) error
}

// scaler gives services with a Scale as many replicas as their load asks for, while this process leads the cluster. What
// it measured is its own: a new leader begins anew, and takes nothing away until it has measured for long enough.
type scaler struct {
	store    *store.Store
	loads    Loads
	reasons  *Reasons
	log      *slog.Logger
	now      func() time.Time
	outside  outside
	services map[string]*scaled // by app/service
}

// scaled is what the scaler knows of one service.
type scaled struct {
	app, service string
	policy       *holdfast.Scale
	spec         *holdfast.Spec
	current      int // replicas there are to be
	ready        int
	history      *autoscale.History
	nodes        map[string]told
	short        alarm // there are too few for want of room
	unmeasured   alarm // a signal is not known
}

// told is what one node last told of a service.
type told struct {
	at    time.Time
	load  holdfast.Load
	rates rates
}

// rates are what a node counted, a second.
type rates struct{ requests, answers, slow float64 }

// next returns the rates after r, of what a node told now. It tells at once when something waits: what it counted in less than a
// tick is filled up to one with what was before, or a few requests that came together would count as thousands a second.
func (r rates) next(l *holdfast.Load) rates {
	if l.Seconds <= 0 {
		return rates{}
	}
	before := max(autoscale.Tick.Seconds()-l.Seconds, 0)
	rate := func(n uint64, was float64) float64 { return (float64(n) + was*before) / (l.Seconds + before) }
	return rates{rate(l.Requests, r.requests), rate(l.Answers, r.answers), rate(l.Slow, r.slow)}
}

// staleAfter is when what a node told counts no more.
const staleAfter = 3 * time.Second

// nodeLoads is what one node told.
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
	s.outside.store = s.store
	defer s.outside.close()
	defer s.reasons.forget(func(string) bool { return true })
	for {
		var urgent []*scaled
		select {
		case <-ctx.Done():
			return
		case b := <-batches:
			if urgent = s.take(b); len(urgent) == 0 {
				continue
			}
			s.look(s.store.Snapshot())
		case <-tick.C:
			snap := s.store.Snapshot()
			s.look(snap)
			s.tell(ctx, l, snap)
			for _, t := range s.services {
				urgent = append(urgent, t)
			}
		}
		if err := s.decide(ctx, l, urgent); err != nil && ctx.Err() == nil {
			s.log.Warn("scale services", slog.Any("err", err))
		}
	}
}

// take notes what a node told, and returns the services for which something waits.
func (s *scaler) take(b nodeLoads) (urgent []*scaled) {
	now := s.now()
	for _, load := range b.loads {
		t := s.services[store.ServiceKey(load.App, load.Service)]
		if t == nil {
			continue
		}
		t.nodes[b.node] = told{now, load, t.nodes[b.node].rates.next(&load)}
		if load.Waiting > 0 {
			urgent = append(urgent, t)
		}
	}
	return urgent
}

// look brings what is known in line with the state.
func (s *scaler) look(snap *store.Snapshot) {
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
		t.spec, t.current, t.ready = &rel.Spec, svc.Wanted(&rel.Spec), 0
	}
	for key := range s.services {
		if !seen[key] {
			delete(s.services, key)
		}
	}
	s.reasons.forget(func(service string) bool { return !seen[service] })
	s.countReady(snap)
	s.outside.follow(s.services)
}

// start begins to measure a service; what its nodes told before counts on.
func (s *scaler) start(svc *holdfast.Service, old *scaled, spec *holdfast.Spec) *scaled {
	t := &scaled{
		app: svc.App, service: svc.Name, policy: spec.Scale, history: autoscale.NewHistory(spec.Scale), nodes: map[string]told{},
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

// change is what is to be written for one service.
type change struct {
	of *scaled
	to autoscale.Decision
}

// decide decides for services and writes what changes.
func (s *scaler) decide(ctx context.Context, l *store.Leadership, services []*scaled) error {
	now := s.now()
	var changes []change
	for _, t := range services {
		t.history.Observe(t.policy, now, t.sample(now, s.outside.value))
		d := autoscale.Decide(t.policy, t.history, now, t.current)
		t.history.Note(now, d)
		why := d.Reason
		if err := s.outside.trouble(t); err != nil {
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
			actions, err := plan.Autoscale(snap, c.of.app, c.of.service, holdfast.Auto{
				Replicas: c.to.Replicas, Reason: c.to.Reason, Changed: now, Pace: c.to.Pace, Spare: c.of.spare(),
			})
			if holdfast.KindOf(err) == holdfast.ErrNotFound {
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

// listen follows the loads of all nodes until ctx ends.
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

// follow passes on what one node tells, and asks again when that ends.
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

// sample adds up what the nodes told lately. outside gives the value of an external signal.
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

// memory returns bytes as a share of what one replica may have; unknown when it has no bound.
func (t *scaled) memory(bytes float64) float64 {
	each := cmp.Or(t.spec.Resources.MemoryBytes, t.spec.Resources.ReservedMemBytes)
	if each == 0 {
		return -1
	}
	return bytes / float64(each)
}

// sessions returns how many sessions are alive, by their owners: what the nodes tell is the same, of moments that differ.
func (t *scaled) sessions() map[string]float64 {
	all, newest := map[string]float64(nil), time.Time{}
	for _, told := range t.nodes {
		if told.load.Sessions != nil && told.at.After(newest) {
			all, newest = told.load.Sessions, told.at
		}
	}
	return all
}

// spare returns the service's replicas, the one with the fewest sessions and then with least in flight first.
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

// total is what all nodes told together.
type total struct {
	holdfast.Load // but for its counts
	rates
}

// sum adds up the nodes' loads. Each has counted for a time of its own.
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
