// Package usage measures what a node's replicas use: the current load for the autoscaler, a
// history for resource advice, and the last hour for the console's charts.
package usage

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/control"
	"github.com/holdfast/holdfast/internal/gateway/gatewayproc"
	"github.com/holdfast/holdfast/internal/server/forward"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Loads reports load to the controller: client traffic from the gateway, and CPU and memory from
// the runtime.
type Loads struct {
	NodeID  string
	State   *store.Store
	Stats   Stats
	Gateway *gatewayproc.Client
	Dialer  *cluster.Dialer
	Log     *slog.Logger
}

// WatchLoad implements control.Loads.
func (l Loads) WatchLoad(ctx context.Context, node string, yield func([]holdfast.Load) bool) error {
	if node != l.NodeID {
		return l.watchRemote(ctx, node, yield)
	}
	return l.watchLocal(ctx, yield)
}

// watchLocal is WatchLoad for this node.
func (l Loads) watchLocal(ctx context.Context, yield func([]holdfast.Load) bool) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	used := &sampler{Loads: l, of: map[string]serviceUse{}}
	go used.run(ctx)
	return l.Gateway.WatchLoad(ctx, func(measured []holdfast.Load) bool { return yield(used.add(measured)) })
}

// Scaling returns the autoscaler's reason for each service's replica count. Only the leader has
// them, so a node without any asks the others.
func Scaling(ctx context.Context, reasons *control.Reasons, others *forward.Forwarder) ([]api.ServiceScaling, error) {
	var own []api.ServiceScaling
	for key, why := range reasons.All() {
		app, service, _ := strings.Cut(key, "/")
		own = append(own, api.ServiceScaling{App: app, Service: service, Reason: why})
	}
	if own != nil {
		return own, nil
	}
	return forward.Gather(ctx, others, own, func(c *api.Client) ([]api.ServiceScaling, error) { return c.Scaling(ctx, "", "") })
}

// sampler samples this node's replicas of services that scale by CPU or memory.
type sampler struct {
	Loads
	mu sync.Mutex
	of map[string]serviceUse // by app/service
}

// serviceUse is the total usage of a service's replicas on this node.
type serviceUse struct {
	app, service string
	cores        float64
	bytes        float64
}

// usageEvery is the sampling interval.
const usageEvery = time.Second

func (u *sampler) run(ctx context.Context) {
	tick := time.NewTicker(usageEvery)
	defer tick.Stop()
	for from := (readings{node: u.NodeID, stats: u.Stats}); ; {
		u.read(ctx, &from)
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// read takes one sample.
func (u *sampler) read(ctx context.Context, from *readings) {
	snap := u.State.Snapshot()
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

// add adds each service's usage to its load. A service without client traffic gets a new entry.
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

// LoadStream carries a node's load reports, as lines of JSON.
const LoadStream = "load"

// Serve streams this node's load to conn. The caller checks that the peer is a member.
func (l Loads) Serve(ctx context.Context, conn *cluster.Conn) {
	out := json.NewEncoder(conn)
	err := l.watchLocal(ctx, func(loads []holdfast.Load) bool {
		conn.SetWriteDeadline(time.Now().Add(5 * time.Second)) //nolint:errcheck // the write reports errors
		return out.Encode(loads) == nil
	})
	if err != nil && ctx.Err() == nil {
		l.Log.Debug("report load", "err", err)
	}
}

// watchRemote reads another node's LoadStream.
func (l Loads) watchRemote(ctx context.Context, node string, yield func([]holdfast.Load) bool) error {
	conn, err := l.Dialer.Dial(ctx, node, LoadStream)
	if err != nil {
		return fmt.Errorf("watch the load of node %s: %w", node, err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	for in := json.NewDecoder(conn); ; {
		var measured []holdfast.Load
		if err := in.Decode(&measured); err != nil {
			return fmt.Errorf("watch the load of node %s: %w", node, err)
		}
		if !yield(measured) {
			return nil
		}
	}
}
