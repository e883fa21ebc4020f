package control_test

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/holdfast/holdfast/internal/control"
	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/plan/autoscale"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// clients is a fake gateway with a set number of requests in flight. They queue while the service
// has no replica.
type clients struct {
	store    *store.Store
	inFlight atomic.Int64
	changed  chan struct{}
	reasons  control.Reasons
	nodes    atomic.Pointer[map[string]holdfast.Load] // if set, the load that each node reports instead
}

func (c *clients) WatchLoad(ctx context.Context, node string, yield func([]holdfast.Load) bool) error {
	tick := time.NewTicker(autoscale.Tick)
	defer tick.Stop()
	for {
		l := holdfast.Load{App: "shop", Service: "web", Seconds: 0.5, InFlight: float64(c.inFlight.Load())}
		if svc, ok := c.store.Snapshot().Services.Get("shop/web"); ok && svc.Auto.Replicas == 0 && !svc.Auto.Changed.IsZero() {
			l.Waiting = l.InFlight
		}
		if nodes := c.nodes.Load(); nodes != nil {
			l = (*nodes)[node]
			l.App, l.Service = "shop", "web"
		}
		if !yield([]holdfast.Load{l}) {
			return nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-c.changed:
		case <-tick.C:
		}
	}
}

func (c *clients) ask(n int64) {
	c.inFlight.Store(n)
	c.changed <- struct{}{}
}

// scaling runs a one-node cluster whose service web has the given policy, and calls work.
func scaling(t *testing.T, policy holdfast.Scale, work func(t *testing.T, s *store.Store, c *clients)) {
	web := service("web")
	web.Scale = &policy
	scalingAll(t, []holdfast.Spec{web}, work)
}

func service(name string) holdfast.Spec {
	return holdfast.Spec{
		Name: name, Kind: holdfast.Stateless, Mode: holdfast.Replicated, Replicas: 1, Image: name + ":1",
		Restart: holdfast.Restart{Condition: "any"}, Update: holdfast.Update{Order: "start-first", Parallelism: 1},
	}
}

// scalingAll is scaling with other services.
func scalingAll(t *testing.T, services []holdfast.Spec, work func(t *testing.T, s *store.Store, c *clients)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		s := open(t, ctx, mem.New())
		update(t, s, func(snap *store.Snapshot, tx *store.Tx) error {
			tx.Put(&holdfast.Node{ID: "a", Name: "a"})
			actions, err := plan.Deploy(snap, holdfast.Deployment{Name: "shop", Services: services}, time.Now())
			plan.Apply(tx, actions)
			return err
		})
		c := &clients{store: s, changed: make(chan struct{}, 1)}
		done := make(chan struct{}, 2)
		go func() { (&node{store: s, start: 50 * time.Millisecond}).run(t, ctx); done <- struct{}{} }()
		go func() {
			if err := control.Run(ctx, control.Config{Store: s, Holder: "a", Loads: c, Reasons: &c.reasons}); err != nil {
				t.Error(err)
			}
			done <- struct{}{}
		}()
		work(t, s, c)
		cancel()
		<-done
		<-done
	})
}

// reach waits until web has n replicas that are ready, and returns how long that took.
func reach(t *testing.T, s *store.Store, n int) time.Duration {
	t.Helper()
	begin := time.Now()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	for snap := s.Snapshot(); ; {
		ready := 0
		for id, r := range snap.Replicas.All("") {
			if st, ok := snap.Statuses.Get(id); ok && st.Ready && r.Desired == holdfast.Run {
				ready++
			}
		}
		if ready == n {
			return time.Since(begin)
		}
		next, err := s.Wait(ctx, snap.Revision)
		if err != nil {
			svc, _ := snap.Services.Get("shop/web")
			t.Fatalf("%d replicas are ready, want %d; last decision: %+v", ready, n, svc.Auto)
		}
		snap = next
	}
}

func TestServicesScaleByTheirLoad(t *testing.T) {
	policy := autoscale.Defaults(0, 10)
	scaling(t, policy, func(t *testing.T, s *store.Store, c *clients) {
		reach(t, s, 1)
		c.ask(100)
		if took := reach(t, s, 7); took > 2*time.Second {
			t.Errorf("up after %s", took)
		}
		c.ask(0)
		if took := reach(t, s, 0); took < policy.Idle.Std()-autoscale.Tick {
			t.Errorf("down to none after %s; %s without requests must pass", took, policy.Idle)
		}
		c.ask(1)
		if took := reach(t, s, 1); took > 200*time.Millisecond {
			t.Errorf("from none to the first after %s", took)
		}
	})
}

// The leader, and only the leader, also reports why a service's count is unchanged.
func TestReasonsAreCurrent(t *testing.T) {
	var c *clients
	scaling(t, autoscale.Defaults(1, 10), func(t *testing.T, s *store.Store, clients *clients) {
		c = clients
		why := func() string { return maps.Collect(c.reasons.All())["shop/web"] }
		c.ask(100)
		reach(t, s, 7)
		time.Sleep(time.Minute) // of the bubble, as below
		if got := why(); got != "in_flight of 100 over 20s, 15 per replica" {
			t.Errorf("under load: %q", got)
		}
		c.ask(0)
		time.Sleep(25 * time.Second)
		if got := why(); got != "7 replicas were needed within the last 30s" {
			t.Errorf("when the load has gone: %q", got)
		}
	})
	for service := range c.reasons.All() {
		t.Errorf("there is a reason for %s when nobody leads", service)
	}
}

// Each node reports over its own interval, so rates are summed: twice 1,000 requests per second is
// 2,000.
func TestRatesOfNodesAddUp(t *testing.T) {
	policy := autoscale.Defaults(1, 100)
	policy.Signals, policy.Use = []holdfast.Signal{{Kind: holdfast.Rate, Target: 100}}, 1
	scaling(t, policy, func(t *testing.T, s *store.Store, c *clients) {
		c.nodes.Store(&map[string]holdfast.Load{"a": {Seconds: 1, Requests: 1000}, "b": {Seconds: 0.5, Requests: 500}})
		update(t, s, func(_ *store.Snapshot, tx *store.Tx) error {
			tx.Put(&holdfast.Node{ID: "b", Name: "b"})
			return nil
		})
		reach(t, s, 20)
		time.Sleep(time.Minute) // of the bubble
		reach(t, s, 20)
	})
}

// A few simultaneous requests must not be extrapolated to a sustained rate.
func TestShortReportsAreNotExtrapolated(t *testing.T) {
	policy := autoscale.Defaults(1, 100)
	policy.Signals, policy.Use = []holdfast.Signal{{Kind: holdfast.Rate, Target: 100}}, 1
	scaling(t, policy, func(t *testing.T, s *store.Store, c *clients) {
		reach(t, s, 1)
		time.Sleep(5 * time.Second) // of the bubble: it is measured by now
		c.nodes.Store(&map[string]holdfast.Load{"a": {Seconds: 0.02, Requests: 450, Waiting: 1}})
		c.changed <- struct{}{}
		synctest.Wait()
		c.nodes.Store(&map[string]holdfast.Load{"a": {Seconds: 0.5}})
		if svc, _ := s.Snapshot().Services.Get("shop/web"); svc.Auto.Replicas > 9 {
			t.Errorf("%d replicas for 450 requests: %s", svc.Auto.Replicas, svc.Auto.Reason)
		}
	})
}

// The learned pace survives a change of policy.
func TestAnotherPolicyKeepsThePace(t *testing.T) {
	policy := autoscale.Defaults(1, 100)
	policy.Signals, policy.Use = []holdfast.Signal{{Kind: holdfast.Latency, Target: 0.2}}, 1
	scaling(t, policy, func(t *testing.T, s *store.Store, c *clients) {
		reach(t, s, 1)
		time.Sleep(5 * time.Second) // of the bubble: it is measured by now
		c.nodes.Store(&map[string]holdfast.Load{"a": {Seconds: 0.5, InFlight: 90, Requests: 600, Responses: 600}})
		update(t, s, func(snap *store.Snapshot, tx *store.Tx) error {
			svc, _ := snap.Services.Get("shop/web")
			learned := *svc
			learned.Auto = holdfast.AutoscaleStatus{Replicas: 12, Changed: time.Now(), Pace: 100}
			tx.Put(&learned)
			return nil
		})
		update(t, s, func(snap *store.Snapshot, tx *store.Tx) error {
			web, other := service("web"), policy
			other.Max, web.Scale = 90, &other
			actions, err := plan.Deploy(snap, holdfast.Deployment{Name: "shop", Services: []holdfast.Spec{web}}, time.Now())
			plan.Apply(tx, actions)
			return err
		})
		time.Sleep(2 * time.Minute) // of the bubble
		if took := reach(t, s, 12); took != 0 {
			t.Errorf("its 12 busy replicas were fewer for %s", took)
		}
	})
}

func TestManualScaleOverridesAutoscaler(t *testing.T) {
	scaling(t, autoscale.Defaults(1, 10), func(t *testing.T, s *store.Store, c *clients) {
		reach(t, s, 1)
		update(t, s, func(snap *store.Snapshot, tx *store.Tx) error {
			actions, err := plan.Scale(snap, "shop", map[string]int{"web": 3})
			plan.Apply(tx, actions)
			return err
		})
		c.ask(500)
		reach(t, s, 3)
		time.Sleep(time.Minute) // of the bubble
		reach(t, s, 3)
		update(t, s, func(snap *store.Snapshot, tx *store.Tx) error {
			actions, err := plan.ScaleByLoad(snap, "shop", "web")
			plan.Apply(tx, actions)
			return err
		})
		reach(t, s, 10)
	})
}

func TestExternalSignals(t *testing.T) {
	for _, tt := range []struct {
		name, query, answer string
		want                float64 // below 0: an error
	}{
		{"a number", "", " 42.5\n", 42.5},
		{"no number", "", "many", -1},
		{"scalar", "queue", `{"status":"success","data":{"resultType":"scalar","result":[1,"7"]}}`, 7},
		{"vector", "queue", `{"status":"success","data":{"resultType":"vector","result":[{"metric":{},"value":[1,"2"]},{"metric":{},"value":[1,"3"]}]}}`, 5},
		{"empty vector", "queue", `{"status":"success","data":{"resultType":"vector","result":[]}}`, 0},
		{"matrix", "queue[1m]", `{"status":"success","data":{"resultType":"matrix","result":[]}}`, -1},
		{"refused", "que(ue", `{"status":"error","error":"parse error"}`, -1},
	} {
		t.Run(tt.name, func(t *testing.T) {
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if got := r.FormValue("query"); got != tt.query {
					t.Errorf("asked for %q, want %q", got, tt.query)
				}
				fmt.Fprint(w, tt.answer)
			}))
			defer server.Close()
			got, err := control.Ask(t.Context(), open(t, t.Context(), mem.New()), "shop", server.URL, tt.query)
			if tt.want < 0 {
				if err == nil {
					t.Errorf("%s was taken for %g", tt.answer, got)
				}
			} else if err != nil || got != tt.want {
				t.Errorf("%g, %v; want %g", got, err, tt.want)
			}
		})
	}
}

// An external signal may be served by another service of the same app.
func TestExternalSignalsOfTheAppItself(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, "17") }))
	defer server.Close()
	at := netip.MustParseAddrPort(server.Listener.Addr().String())
	s := open(t, t.Context(), mem.New())
	ask := func(app string) (float64, error) {
		return control.Ask(t.Context(), s, app, fmt.Sprintf("http://queue:%d/length", at.Port()), "")
	}
	put := func(records ...any) {
		update(t, s, func(_ *store.Snapshot, tx *store.Tx) error {
			for _, r := range records {
				tx.Put(r)
			}
			return nil
		})
	}
	put(&holdfast.Service{App: "shop", Name: "queue"}, &holdfast.Status{ID: "r"},
		&holdfast.Replica{ID: "r", App: "shop", Service: "queue", Addresses: map[string]netip.Addr{"default": at.Addr()}})
	if _, err := ask("shop"); err == nil || !strings.Contains(err.Error(), "no replica of service queue is ready") {
		t.Errorf("before a replica is ready: %v", err)
	}
	put(&holdfast.Status{ID: "r", Ready: true})
	if got, err := ask("shop"); err != nil || got != 17 {
		t.Errorf("%g, %v; want 17", got, err)
	}
	if got, err := ask("other"); err == nil {
		t.Errorf("another app is told %g", got)
	}
}

func TestUnavailableSignalRaisesAlert(t *testing.T) {
	policy := autoscale.Defaults(1, 10)
	policy.Signals = []holdfast.Signal{{Kind: holdfast.External, Target: 1, URL: "http://127.0.0.1:1/length?token=secret"}}
	scaling(t, policy, func(t *testing.T, s *store.Store, _ *clients) {
		reach(t, s, 1)
		time.Sleep(5 * time.Minute) // of the bubble
		var told []string
		for _, e := range s.Snapshot().Events.All("") {
			if e.Type == holdfast.ServiceUnmeasured {
				told = append(told, e.Message)
			}
		}
		if len(told) != 1 || !strings.Contains(told[0], "127.0.0.1:1") || strings.Contains(told[0], "secret") {
			t.Errorf("told %q, want the server's name once", told)
		}
	})
}

// A lack of capacity raises an alert and a webhook call with retries. Waiting for a dependency does
// not.
func TestNoCapacityRaisesAlert(t *testing.T) {
	posts := make(chan string, 10)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if posts <- string(body); len(posts) == 1 {
			w.WriteHeader(http.StatusBadGateway)
		}
	}))
	defer server.Close()
	policy := autoscale.Defaults(3, 9)
	policy.Webhook = server.URL
	large, waiting := service("large"), service("waiting")
	large.Scale, waiting.Scale = &policy, &policy
	large.Resources.ReservedMemBytes = 2 << 30 // the node has 3
	waiting.DependsOn = []holdfast.Dependency{{Service: "huge", Condition: "healthy"}}
	huge := service("huge")
	huge.Resources.ReservedMemBytes = 4 << 30
	scalingAll(t, []holdfast.Spec{large, waiting, huge}, func(t *testing.T, s *store.Store, _ *clients) {
		update(t, s, func(_ *store.Snapshot, tx *store.Tx) error {
			tx.Put(&holdfast.Node{ID: "a", Name: "a", MemBytes: 3 << 30})
			return nil
		})
		time.Sleep(time.Minute) // of the bubble
		var told []string
		for _, e := range s.Snapshot().Events.All("") {
			if e.Type == holdfast.ServiceShort {
				told = append(told, e.Message)
			}
		}
		if len(told) != 1 || !strings.HasPrefix(told[0], "no capacity for 2 more replicas of service large") {
			t.Errorf("told %q, want of large once", told)
		}
	})
	close(posts)
	n := 0
	for body := range posts {
		n++
		if !strings.Contains(body, `"service":"large","wanted":3,"ready":1,"reason":`) {
			t.Errorf("posted %s", body)
		}
	}
	if n != 2 {
		t.Errorf("posted %d times, want again after the first was refused", n)
	}
}
