package gateway

import (
	"context"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/store"
)

const (
	loadEvery   = 500 * time.Millisecond // between two reports
	loadSample  = 100 * time.Millisecond // between two looks at what is in flight
	loadSoonest = 20 * time.Millisecond  // between two reports of what has begun to wait
)

// WatchLoad yields what is measured of the services that scale by their load, every half second, and at once when
// something begins to wait for a replica, until ctx ends, another gateway takes over or yield returns false.
func (g *Gateway) WatchLoad(ctx context.Context, yield func([]holdfast.Load) bool) {
	held, stop := g.held.listen()
	defer stop()
	meter := upstream.NewMeter(g.set)
	sample, report := time.NewTicker(loadSample), time.NewTicker(loadEvery)
	defer sample.Stop()
	defer report.Stop()
	last := g.cfg.Now()
	for {
		select {
		case <-ctx.Done():
			return
		case <-g.leaving.Done():
			return
		case <-sample.C:
			meter.Sample(scales(g.cfg.State.Snapshot()))
			continue
		case <-held:
			if wait := loadSoonest - g.cfg.Now().Sub(last); wait > 0 {
				time.AfterFunc(wait, g.held.poke)
				continue
			}
		case <-report.C:
		}
		last = g.cfg.Now()
		meter.Sample(scales(g.cfg.State.Snapshot()))
		if !yield(g.sessions.count(meter.Report())) {
			return
		}
	}
}

// RouteLoads returns what was counted of each route, in the order of the table.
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

// scales returns whether a service scales by its load.
func scales(snap *store.Snapshot) func(app, service string) bool {
	return func(app, service string) bool {
		svc, ok := snap.Services.Get(store.ServiceKey(app, service))
		if !ok || svc.Scale != nil {
			return false
		}
		rel, ok := snap.ReleaseOf(svc)
		return ok && rel.Spec.Scale != nil
	}
}
