// Package servertest runs the API server with fake dependencies, for tests of the server and the CLI. The store is in
// memory, replica processes are local processes, and images and volumes are kept in maps. Only tests import it.
package servertest

import (
	"context"
	"fmt"
	"iter"
	"log/slog"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/container/logs"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Epoch is the start time of test agents.
var Epoch = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)

// Agent is an API server on its own socket, with its fakes.
type Agent struct {
	Socket    string
	Client    *api.Client
	Store     *store.Store
	Processes *Processes
	Logs      *Logs
	Files     *Files
	Images    *Images
	Volumes   *Volumes
	Builds    *Builds
	World     *World
	Cluster   *Cluster

	mu       sync.Mutex
	problems []api.Problem
	rounds   atomic.Uint64 // number of calls to routeLoads

	// DisksFull makes the agent report that the cluster state cannot be written.
	DisksFull atomic.Bool
}

// SetProblems sets the problems that the node reports.
func (a *Agent) SetProblems(list ...api.Problem) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.problems = list
}

func (a *Agent) currentProblems(context.Context) []api.Problem {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.problems
}

// Start serves until the test ends. The cluster has one node, n1.
func Start(t testing.TB) *Agent {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	t.Cleanup(cancel)
	st, err := store.Open(ctx, mem.New(), store.WithNow(func() time.Time { return Epoch }))
	if err != nil {
		t.Fatal(err)
	}
	a := &Agent{
		Socket: filepath.Join(t.TempDir(), "run", "api.sock"), Store: st,
		Processes: &Processes{}, Logs: newLogs(), Files: &Files{Root: t.TempDir()}, Images: &Images{}, Volumes: &Volumes{}, Builds: &Builds{},
	}
	a.World, a.Cluster = &World{store: st}, newCluster(t, a)
	a.Put(t, &holdfast.Node{ID: "n1", Name: "one", Gateway: true, CPUs: 2, MemBytes: 4 << 30, Started: Epoch, Seen: Epoch})
	a.Client = api.Dial(a.Socket)
	t.Cleanup(a.Client.Close)
	a.serve(ctx, t)
	return a
}

func (a *Agent) serve(ctx context.Context, t testing.TB) {
	t.Helper()
	srv, err := server.New(a.Config())
	if err != nil {
		t.Fatal(err)
	}
	l, err := server.Listen(a.Socket)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan error, 1)
	go func() { done <- srv.Serve(ctx, l) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("serve: %v", err)
		}
	})
}

// Config returns the agent's server configuration.
func (a *Agent) Config() server.Config {
	return server.Config{
		DisksFull: func() (time.Time, bool) { return Epoch, a.DisksFull.Load() },
		State:     a.Store, Engine: engine{a.Processes, a.Logs, a.Files}, Images: a.Images, Volumes: a.Volumes,
		Router: Router{a.Store}, Log: slog.New(slog.DiscardHandler), Now: func() time.Time { return Epoch },
		Metrics: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprintln(w, "holdfast_test 1")
		}),
		Problems:   a.currentProblems,
		Advice:     advice,
		RouteLoads: a.routeLoads,
		Scaling:    scaling,
		Authority:  a.Cluster,
		Builds:     a.Builds,
		Info: func() api.Info {
			return api.Info{
				Version: "1.2.3", PID: 42, Node: "n1", DataDir: "/data", RunDir: "/run/test", Started: Epoch,
				Gateway: []string{"127.0.0.1:80"},
			}
		},
	}
}

// Put writes objects to the store.
func (a *Agent) Put(t testing.TB, nouns ...any) {
	t.Helper()
	err := a.Store.Update(context.Background(), func(_ *store.Snapshot, tx *store.Tx) error {
		for _, n := range nouns {
			if e, ok := n.(holdfast.Event); ok {
				tx.Event(e)
				continue
			}
			tx.Put(n)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// Router matches routes by prefix alone.
type Router struct{ store *store.Store }

// Match implements server.Router.
func (r Router) Match(req api.RouteRequest) api.RouteMatch {
	host, path := req.Host, req.Path
	m := api.RouteMatch{Host: host, Path: path, Candidates: []api.RouteCandidate{}}
	for _, rel := range r.store.Snapshot().Releases.All("") {
		for _, route := range rel.Spec.Routes {
			c := api.RouteCandidate{Route: route.Host + route.PathPrefix, Service: rel.App + "/" + rel.Service, Reason: "another host"}
			if (route.Host == "" || route.Host == host) && strings.HasPrefix(path, route.PathPrefix) {
				c.Reason = "taken"
				m.Route, m.Service, m.Forwarded = c.Route, c.Service, path
			}
			m.Candidates = append(m.Candidates, c)
		}
	}
	return m
}

// routeLoads returns the counters of two gateways for a route of shop/web. Each call adds three requests, one of them
// failed, at the first gateway.
func (a *Agent) routeLoads(context.Context) ([]api.RouteUsage, error) {
	n := a.rounds.Add(1)
	load := holdfast.RouteLoad{App: "shop", Service: "web", Route: "example.com/", InFlight: 2, Latency: make([]uint64, len(holdfast.LatencyBounds)+1)}
	first := load
	first.Classes[2], first.Classes[5], first.Latency, first.In, first.Out = 2*n, n, slices.Clone(load.Latency), 10*n, 100*n
	first.Latency[2], first.Latency[5] = 2*n, n
	return []api.RouteUsage{{Node: "n1", RouteLoad: first}, {Node: "n2", RouteLoad: load}}, nil
}

// scaling returns autoscaling explanations for services of two apps.
func scaling(context.Context) ([]api.ServiceScaling, error) {
	return []api.ServiceScaling{
		{App: "arcade", Service: "web", Reason: "a burst was less than 20s ago"},
		{App: "shop", Service: "web", Reason: "in_flight of 12 over 20s, 15 per replica"},
	}, nil
}

// advice returns resource advice for two services of the app shop, which peak at half a core.
func advice(context.Context) ([]api.ServiceAdvice, error) {
	var out []api.ServiceAdvice
	for _, service := range []string{"api", "web"} {
		out = append(out, api.ServiceAdvice{App: "shop", Service: service, ResourceAdvice: api.ResourceAdvice{
			CPU:    api.ResourceUse{P50: 0.1, P95: 0.2, Max: 0.5, Reserve: 0.23, LimitedTo: 1},
			Memory: api.ResourceUse{P50: 10 << 20, P95: 20 << 20, Max: 30 << 20, Limit: 64 << 20, Reserve: 32 << 20, LimitedTo: 48 << 20},
		}})
	}
	return out, nil
}

// engine combines the fakes into a server.Engine that admits every deployment.
type engine struct {
	server.Processes
	logs server.Logs
	server.Copier
}

func (e engine) Logs(ctx context.Context, replica string, since time.Time, tail int, follow bool) iter.Seq2[logs.Entry, error] {
	return e.logs.Logs(ctx, replica, since, tail, follow)
}

func (engine) Admit(context.Context, *holdfast.Deployment, bool) error { return nil }
