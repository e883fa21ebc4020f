package usage

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/plan/autoscale"
	"github.com/holdfast/holdfast/internal/server/forward"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// History records what this node's replicas have used over the last one to two weeks. It is saved
// to a file, and survives restarts of the agent.
type History struct {
	state    *store.Store
	readings readings
	file     string
	log      *slog.Logger

	mu       sync.Mutex
	services map[string]*period // by app/service
}

// period is what a service's replicas used from Since on, for at most recordFor.
type period struct {
	Since  time.Time      `json:"since"`
	Used   autoscale.Used `json:"used"`
	Before *period        `json:"before,omitempty"` // the previous period; older ones are dropped
}

const (
	recordEvery = 10 * time.Second // sampling interval
	maxSampled  = 32               // replicas of one service; more would cost CPU time and hardly change its histogram
	saveEvery   = 5 * time.Minute
	recordFor   = 7 * 24 * time.Hour
)

// NewHistory loads the history from file. It starts a new one if the file is missing or damaged.
func NewHistory(node string, state *store.Store, s Stats, file string, log *slog.Logger) *History {
	r := &History{state: state, readings: readings{node: node, stats: s}, file: file, log: log, services: map[string]*period{}}
	data, err := os.ReadFile(file)
	if err == nil {
		err = json.Unmarshal(data, &r.services)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Warn("start a new resource usage history", slog.Any("err", err))
	}
	if err != nil || r.services == nil {
		r.services = map[string]*period{}
	}
	return r
}

// Run samples usage until ctx is done, and returns ctx's cause. It reports the totals of each sample.
func (r *History) Run(ctx context.Context, report func([]ServiceUse)) error {
	tick, save := time.NewTicker(recordEvery), time.NewTicker(saveEvery)
	defer tick.Stop()
	defer save.Stop()
	defer r.save()
	for {
		select {
		case <-tick.C:
			report(r.read(ctx))
		case <-save.C:
			r.save()
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func (r *History) save() {
	r.mu.Lock()
	data, err := json.Marshal(r.services)
	r.mu.Unlock()
	if err == nil {
		err = durable.Write(r.file, data)
	}
	if err != nil {
		r.log.Warn("save resource usage history", slog.Any("err", err))
	}
}

// read adds one sample of each running replica, up to maxSampled, and drops deleted services. It returns each service's
// total, extrapolated from the sampled replicas.
func (r *History) read(ctx context.Context) (totals []ServiceUse) {
	snap := r.state.Snapshot()
	sampled, sums := map[string]int{}, map[string]ServiceUse{}
	want := func(rep *holdfast.Replica) bool {
		service := store.ServiceKey(rep.App, rep.Service)
		sampled[service]++
		return sampled[service] <= maxSampled
	}
	r.readings.read(ctx, snap, want, func(now reading) {
		service := store.ServiceKey(now.App, now.Service)
		sums[service] = ServiceUse{now.App, now.Service, sums[service].Cores + now.cores, sums[service].MemoryBytes + now.Memory}
		if !now.first {
			r.add(service, now.cores, float64(now.Memory), now.Time)
		}
	})
	for service, sum := range sums {
		scale := max(1, float64(sampled[service])/maxSampled)
		totals = append(totals, ServiceUse{sum.App, sum.Service, sum.Cores * scale, int64(float64(sum.MemoryBytes) * scale)})
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for key := range r.services {
		if _, there := snap.Services.Get(key); !there {
			delete(r.services, key)
		}
	}
	return totals
}

func (r *History) add(service string, cores, bytes float64, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.services[service]
	if s == nil || now.Sub(s.Since) > recordFor {
		if s != nil {
			s.Before = nil
		}
		s = &period{Since: now, Before: s}
		r.services[service] = s
	}
	s.Used.CPU.Add(cores)
	s.Used.Memory.Add(bytes)
}

// used returns what this node's replicas used, by service.
func (r *History) used() []api.ServiceAdvice {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := make([]api.ServiceAdvice, 0, len(r.services))
	for key, s := range r.services {
		app, service, _ := strings.Cut(key, "/")
		a := api.ServiceAdvice{App: app, Service: service, Since: s.Since, Used: &api.UsageHistograms{}}
		for ; s != nil; s = s.Before {
			a.Since = s.Since
			mergeUsage(a.Used, &s.Used)
		}
		out = append(out, a)
	}
	return out
}

// Advice returns usage and recommended resources, sorted by app and service. With others it covers
// all nodes that respond. Without, it covers this node and includes the histograms, which the
// calling node merges.
func (r *History) Advice(ctx context.Context, others *forward.Forwarder) ([]api.ServiceAdvice, error) {
	all, err := forward.Gather(ctx, others, r.used(), func(c *api.Client) ([]api.ServiceAdvice, error) { return c.Advice(ctx, "", "") })
	out := adviseAll(r.state.Snapshot(), all)
	if others != nil {
		for i := range out {
			out[i].Used = nil
		}
	}
	return out, err
}

// adviseAll merges the nodes' histograms into one recommendation per service.
func adviseAll(snap *store.Snapshot, nodes []api.ServiceAdvice) []api.ServiceAdvice {
	by := map[string]*api.ServiceAdvice{}
	for _, a := range nodes {
		if a.Used == nil {
			continue // from a node of an older version
		}
		key := store.ServiceKey(a.App, a.Service)
		sum := by[key]
		if sum == nil {
			sum = &api.ServiceAdvice{App: a.App, Service: a.Service, Since: a.Since, Used: &api.UsageHistograms{}}
			by[key] = sum
		}
		if a.Since.Before(sum.Since) {
			sum.Since = a.Since
		}
		mergeUsage(sum.Used, usageOf(a.Used))
	}
	out := make([]api.ServiceAdvice, 0, len(by))
	for key, a := range by {
		svc, ok := snap.Services.Get(key)
		if !ok {
			continue
		}
		if rel, ok := snap.ReleaseOf(svc); ok {
			a.ResourceAdvice = autoscale.Advise(rel.Spec.Resources, usageOf(a.Used))
			out = append(out, *a)
		}
	}
	slices.SortFunc(out, func(a, b api.ServiceAdvice) int {
		return cmp.Or(cmp.Compare(a.App, b.App), cmp.Compare(a.Service, b.Service))
	})
	return out
}

// usageOf converts histograms from their wire type.
func usageOf(h *api.UsageHistograms) *autoscale.Used {
	return &autoscale.Used{CPU: autoscale.Histogram(h.CPU), Memory: autoscale.Histogram(h.Memory)}
}

// mergeUsage adds the counts of u to sum.
func mergeUsage(sum *api.UsageHistograms, u *autoscale.Used) {
	(*autoscale.Histogram)(&sum.CPU).Merge(&u.CPU)
	(*autoscale.Histogram)(&sum.Memory).Merge(&u.Memory)
}
