package usage

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/plan/autoscale"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Series holds the last hour of each service's load, in memory. Every member polls all nodes and keeps its own copy, so the history
// survives the failures that an operator wants to examine. The zero value is empty.
type Series struct {
	mu      sync.Mutex
	use     []ServiceUse
	samples map[string][]api.Sample // by app/service, oldest first
}

// ServiceUse is what the replicas of a service use on one node.
type ServiceUse struct {
	App         string  `json:"app"`
	Service     string  `json:"service"`
	Cores       float64 `json:"cores"`
	MemoryBytes int64   `json:"memoryBytes"`
}

// Sources are the inputs of a Series.
type Sources struct {
	NodeID   string
	Snapshot func() *store.Snapshot
	Routes   func(context.Context) ([]api.RouteUsage, error)          // the counters of this node's gateway
	Dial     func(ctx context.Context, node string) (net.Conn, error) // opens a SeriesStream
}

// SeriesStream carries one question from a member and its answer, as JSON. The question is a string: "" asks for the node's
// counters, and app/service for that service's samples.
const SeriesStream = "series"

const (
	keepSamples = int(time.Hour / api.SampleInterval)
	askTimeout  = 2 * time.Second
	maxAnswer   = 1 << 20 // bytes: enough for 3,000 routes, and a hostile answer decodes to 60 times its size
	maxCores    = 1 << 16 // so that a false report cannot make a sum infinite
)

// counters is a node's answer to a poll.
type counters struct {
	Use    []ServiceUse     `json:"use"`
	Routes []api.RouteUsage `json:"routes"` // nil if its gateway did not respond
}

// SetCurrent records what this node's replicas use now.
func (s *Series) SetCurrent(use []ServiceUse) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.use = use
}

// Current returns the value of SetCurrent, which the caller must not modify. It is nil on Kubernetes, where pods are not measured.
func (s *Series) Current() []ServiceUse {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.use
}

func (s *Series) counters(ctx context.Context, from Sources) counters {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	c := counters{Use: s.Current()}
	if routes, err := from.Routes(ctx); err == nil {
		c.Routes = append([]api.RouteUsage{}, routes...)
	}
	return c
}

func (s *Series) recorded(service string) []api.Sample {
	s.mu.Lock()
	defer s.mu.Unlock()
	return append([]api.Sample{}, s.samples[service]...)
}

// Serve answers a SeriesStream. The caller checks that the peer is a member.
func (s *Series) Serve(ctx context.Context, conn net.Conn, from Sources) {
	conn.SetDeadline(time.Now().Add(askTimeout)) //nolint:errcheck // the read reports errors
	var service string
	if json.NewDecoder(io.LimitReader(conn, 1024)).Decode(&service) != nil {
		return
	}
	var answer any = s.recorded(service)
	if service == "" {
		answer = s.counters(ctx, from)
	}
	_ = json.NewEncoder(conn).Encode(answer) // the member skips a node that does not answer
}

// askOthers sends question to the other live nodes, or only to the members. It returns the answers that arrive in time, by node.
func askOthers[T any](ctx context.Context, from Sources, membersOnly bool, question string) map[string]T {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var mu sync.Mutex
	var asking sync.WaitGroup
	answers, snap := map[string]T{}, from.Snapshot()
	for node := range snap.Nodes.All("") {
		if st := snap.NodeStatus(node); node == from.NodeID || st.Dead() || membersOnly && st.Role != holdfast.RoleMember {
			continue
		}
		asking.Go(func() {
			conn, err := from.Dial(ctx, node)
			if err != nil {
				return
			}
			context.AfterFunc(ctx, func() { conn.Close() })
			var answer T
			if json.NewEncoder(conn).Encode(question) == nil && json.NewDecoder(io.LimitReader(conn, maxAnswer)).Decode(&answer) == nil {
				mu.Lock()
				defer mu.Unlock()
				answers[node] = answer
			}
		})
	}
	asking.Wait()
	return answers
}

// Run records samples until ctx is done, and returns its cause. Only members run it. It records nothing without quorum, because
// the node may then reach only a part of the cluster.
func (s *Series) Run(ctx context.Context, from Sources, hasQuorum func() bool) error {
	var before map[string]counters
	for last := (time.Time{}); ; {
		at := time.Now().Truncate(api.SampleInterval).Add(api.SampleInterval) // the same on all members
		if err := pause.For(ctx, time.Until(at)); err != nil {
			return err
		}
		own := s.counters(ctx, from) // first, so that a silent node does not stretch its interval
		now := askOthers[counters](ctx, from, false, "")
		now[from.NodeID] = own
		if at.Sub(last) == api.SampleInterval && hasQuorum() {
			s.add(sum(from.Snapshot(), before, now, at))
		}
		before, last = now, at
	}
}

// add appends one sample to each service, and forgets the other services.
func (s *Series) add(latest map[string]*total) {
	s.mu.Lock()
	defer s.mu.Unlock()
	next := make(map[string][]api.Sample, len(latest))
	for service, t := range latest {
		old := s.samples[service]
		next[service] = append(slices.Delete(old, 0, max(0, len(old)+1-keepSamples)), t.Sample)
	}
	s.samples = next
}

// Samples returns a service's last hour, oldest first. Other members supply the times that this one missed.
func (s *Series) Samples(ctx context.Context, from Sources, app, service string) []api.Sample {
	key := store.ServiceKey(app, service)
	all := s.recorded(key)
	for _, theirs := range askOthers[[]api.Sample](ctx, from, true, key) {
		all = append(all, theirs...)
	}
	all = slices.DeleteFunc(all, func(p api.Sample) bool { return time.Since(p.Time) > time.Hour })
	slices.SortStableFunc(all, func(a, b api.Sample) int { return a.Time.Compare(b.Time) })
	return slices.CompactFunc(all, func(a, b api.Sample) bool { return a.Time.Equal(b.Time) })
}

// total is a sample with the histogram of its latencies.
type total struct {
	api.Sample
	latency [len(holdfast.LatencyBounds) + 1]uint64
}

// sum returns a sample of each service from two consecutive polls, which are keyed by node.
func sum(snap *store.Snapshot, before, now map[string]counters, at time.Time) map[string]*total {
	totals := map[string]*total{}
	for key := range snap.Services.All("") {
		totals[key] = &total{Sample: api.Sample{Time: at}}
	}
	of := func(app, service string) *total {
		if t := totals[store.ServiceKey(app, service)]; t != nil {
			return t
		}
		return &total{} // discarded
	}
	for id, r := range snap.Replicas.All("") {
		if st, ok := snap.Statuses.Get(id); ok && st.Ready && r.Desired == holdfast.Run && !snap.NodeStatus(r.Node).Dead() {
			of(r.App, r.Service).Ready++
		}
	}
	for node, c := range now {
		for _, u := range c.Use {
			t := of(u.App, u.Service)
			t.Cores += min(max(u.Cores, 0), maxCores)
			t.Memory += float64(max(u.MemoryBytes, 0))
		}
		if before[node].Routes == nil {
			continue // its counters cover an unknown period
		}
		was := map[[3]string]holdfast.RouteLoad{}
		for _, r := range before[node].Routes {
			was[[3]string{r.App, r.Service, r.Route}] = r.RouteLoad
		}
		for _, r := range c.Routes {
			of(r.App, r.Service).addRoute(was[[3]string{r.App, r.Service, r.Route}], r.RouteLoad)
		}
	}
	for _, t := range totals {
		t.P50, t.P99 = max(autoscale.Percentile(t.latency[:], 0.5), 0), max(autoscale.Percentile(t.latency[:], 0.99), 0)
	}
	return totals
}

// addRoute adds the responses between two readings of a route's counters.
func (t *total) addRoute(was, now holdfast.RouteLoad) {
	for class, n := range now.Classes {
		if n < was.Classes[class] { // the gateway restarted
			was = holdfast.RouteLoad{}
		}
	}
	for class, n := range now.Classes {
		t.Requests += float64(n-was.Classes[class]) / api.SampleInterval.Seconds()
	}
	t.Errors += float64(now.Classes[5]-was.Classes[5]) / api.SampleInterval.Seconds()
	for i, n := range now.Latency[:min(len(now.Latency), len(t.latency))] {
		if i < len(was.Latency) {
			n -= min(n, was.Latency[i])
		}
		t.latency[i] += n
	}
}
