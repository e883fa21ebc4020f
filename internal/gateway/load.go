package gateway

import (
	"context"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	loadEvery       = 500 * time.Millisecond // report interval
	loadSample      = 100 * time.Millisecond // sampling interval for in-flight counts
	loadMinInterval = 20 * time.Millisecond  // minimum report interval when requests start waiting
)

// WatchLoad yields the load of autoscaled services every half second, and immediately when a
// request starts waiting for a replica. It returns when ctx is done, another gateway takes over, or
// yield returns false.
func (g *Gateway) WatchLoad(ctx context.Context, yield func([]holdfast.Load) bool) {
	held, stop := g.held.listen()
	defer stop()
	meter := upstream.NewMeter(g.set)
	ticker := time.NewTicker(loadSample)
	defer ticker.Stop()
	var sample <-chan time.Time // nil while the services have no traffic
	report := time.After(pause.Aligned(loadEvery))
	last := g.cfg.Now()
	for {
		select {
		case <-ctx.Done():
			return
		case <-g.leaving.Done():
			return
		case <-sample:
			meter.Sample(autoscaled(g.cfg.State.Snapshot()))
			continue
		case <-held:
			if wait := loadMinInterval - g.cfg.Now().Sub(last); wait > 0 {
				time.AfterFunc(wait, g.held.notify)
				continue
			}
		case <-report:
			report = time.After(pause.Aligned(loadEvery))
		}
		last = g.cfg.Now()
		meter.Sample(autoscaled(g.cfg.State.Snapshot()))
		loads := meter.Report()
		if sample = nil; slices.ContainsFunc(loads, func(l holdfast.Load) bool { return l.InFlight > 0 || l.Requests > 0 }) {
			sample = ticker.C
		}
		if !yield(g.sessions.count(loads)) {
			return
		}
	}
}

// RouteLoads returns the counters of each route, in table order.
func (g *Gateway) RouteLoads() []holdfast.RouteLoad {
	view := g.set.View()
	out := make([]holdfast.RouteLoad, len(view.Table.Routes))
	for i, r := range view.Table.Routes {
		counts := view.Routes[i].Read()
		out[i] = holdfast.RouteLoad{
			App: r.Backend.App, Service: r.Backend.Service, Route: r.String(), InFlight: view.Routes[i].InFlight(),
			Waiting: view.Backend(r).Waiting(), Classes: counts.Classes, Latency: counts.Buckets[:], In: counts.In, Out: counts.Out,
		}
	}
	return out
}

// autoscaled returns a function that reports whether a service is autoscaled.
func autoscaled(snap *store.Snapshot) func(app, service string) bool {
	return func(app, service string) bool {
		svc, ok := snap.Services.Get(store.ServiceKey(app, service))
		if !ok || svc.Scale != nil {
			return false
		}
		rel, ok := snap.ReleaseOf(svc)
		return ok && rel.Spec.Scale != nil
	}
}
