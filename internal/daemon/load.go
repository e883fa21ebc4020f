package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/gateway"
	"github.com/holdfast/holdfast/internal/store"
)

// loadPath is where the gateway tells the agent what its services are asked for: lines of JSON.
const loadPath = "/load"

func serveLoad(gw *gateway.Gateway) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/x-ndjson")
		out, flush := json.NewEncoder(w), http.NewResponseController(w)
		gw.WatchLoad(r.Context(), func(loads []holdfast.Load) bool {
			return out.Encode(loads) == nil && flush.Flush() == nil
		})
	}
}

// Loads is what this node measures, as control asks for it: clients' part from the gateway, the replicas' from the
// runtime.
type Loads struct {
	node   string
	socket string // of the gateway
	state  *store.Store
	stats  stats
	there  func(ctx context.Context, node string, yield func([]holdfast.Load) bool) error // of another node
}

func (d *process) loads() Loads {
	return Loads{node: d.node.ID, socket: d.cfg.Home().Socket(), state: d.state, stats: d.agent, there: d.cluster.watchThere}
}

// WatchLoad implements control.Loads.
func (l Loads) WatchLoad(ctx context.Context, node string, yield func([]holdfast.Load) bool) error {
	if node != l.node {
		return l.there(ctx, node, yield)
	}
	return l.watchLocal(ctx, yield)
}

// watchLocal is WatchLoad of this node.
func (l Loads) watchLocal(ctx context.Context, yield func([]holdfast.Load) bool) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	used := &sampler{Loads: l, of: map[string]serviceUse{}}
	go used.run(ctx)
	client := &http.Client{Transport: UnixTransport(l.socket)}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://gateway"+loadPath, nil)
	if err != nil {
		return fmt.Errorf("watch load: %w", err)
	}
	resp, err := client.Do(req)
	if err != nil {
		return fmt.Errorf("watch load: %w", err)
	}
	defer resp.Body.Close()
	for in := json.NewDecoder(resp.Body); ; {
		var measured []holdfast.Load
		if err := in.Decode(&measured); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return fmt.Errorf("watch load: %w", err)
		}
		if !yield(used.add(measured)) {
			return nil
		}
	}
}

// scaling returns why services have the replicas that they have by their load, as the node knows that leads the cluster.
func (d *process) scaling(ctx context.Context, every *Forwarder) ([]api.ServiceScaling, error) {
	var own []api.ServiceScaling
	for key, why := range d.reasons.All() {
		app, service, _ := strings.Cut(key, "/")
		own = append(own, api.ServiceScaling{App: app, Service: service, Reason: why})
	}
	if own != nil {
		return own, nil
	}
	return Gather(ctx, every, own, func(c *api.Client) ([]api.ServiceScaling, error) { return c.Scaling(ctx, "", "") })
}

// sampler is what the replicas of this node use, of services that scale by it.
type sampler struct {
	Loads
	mu sync.Mutex
	of map[string]serviceUse // by app/service
}

// serviceUse is what a service's replicas here use together.
type serviceUse struct {
	app, service string
	cores        float64
	bytes        float64
}

// usageEvery is how often the replicas' use is read.
const usageEvery = time.Second

func (u *sampler) run(ctx context.Context) {
	tick := time.NewTicker(usageEvery)
	defer tick.Stop()
	for from := (readings{node: u.node, stats: u.stats}); ; {
		u.read(ctx, &from)
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// read reads the use of all replicas that count.
func (u *sampler) read(ctx context.Context, from *readings) {
	snap := u.state.Snapshot()
	of := map[string]serviceUse{}
	from.read(ctx, snap, func(r *holdfast.Replica) bool { return scalesByUse(snap, r) }, func(now reading) {
		key := store.ServiceKey(now.App, now.Service)
		sum := of[key]
		sum.app, sum.service = now.App, now.Service
		sum.cores, sum.bytes = sum.cores+now.cores, sum.bytes+float64(now.Memory)
		of[key] = sum
	})
	u.mu.Lock()
	defer u.mu.Unlock()
	u.of = of
}

func scalesByUse(snap *store.Snapshot, r *holdfast.Replica) bool {
	rel, ok := snap.ReleaseOfReplica(r)
	return ok && rel.Spec.Scale != nil && slices.ContainsFunc(rel.Spec.Scale.Signals, func(s holdfast.Signal) bool {
		return s.Kind == holdfast.CPU || s.Kind == holdfast.Memory
	})
}

// add puts the use of each service into its load; a service that no client asks for has a load of its own.
func (u *sampler) add(measured []holdfast.Load) []holdfast.Load {
	u.mu.Lock()
	defer u.mu.Unlock()
	seen := map[string]bool{}
	for i := range measured {
		key := store.ServiceKey(measured[i].App, measured[i].Service)
		seen[key] = true
		measured[i].CPU, measured[i].Memory = u.of[key].cores, u.of[key].bytes
	}
	for key, use := range u.of {
		if !seen[key] {
			measured = append(measured, holdfast.Load{App: use.app, Service: use.service, CPU: use.cores, Memory: use.bytes})
		}
	}
	return measured
}
