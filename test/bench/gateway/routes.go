package main

import (
	"context"
	"fmt"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/bench/must"
)

// routes measures the per-request cost of n routes, compared with the few that other measurements
// use.
func (b *bench) routes(ctx context.Context, rounds, n int) {
	name := fmt.Sprintf("%d routes", n)
	b.gateway(ctx, name, "loops", 18120, "routes", fmt.Sprint(n))
	var few *proxy
	for _, p := range b.proxies {
		if p.name == "holdfast loops" {
			few = p
		}
	}
	if few == nil {
		must.Failf("measure routes: -engines has no loops")
	}
	b.turns("cost of routes, 200 bytes, 64 connections; ratios to the first", rounds,
		[]*proxy{few, b.proxies[len(b.proxies)-1]}, func(p *proxy) sample { return b.wrk(ctx, p, p.url(200), 64) })
}

// seedRoutes adds n routes that match no request.
func seedRoutes(tx *store.Tx, n int) {
	spec := holdfast.Spec{Name: "many", Mode: holdfast.Replicated, Replicas: 1}
	for i := range n {
		r := holdfast.Route{Host: fmt.Sprintf("host-%d.test", i/10), PathPrefix: fmt.Sprintf("/path-%d", i%10), Port: backendPort}
		if i%10 == 0 { // some match any host, like the routes that requests use
			r.Host, r.PathPrefix = "", fmt.Sprintf("/some/path-%d", i)
		}
		spec.Routes = append(spec.Routes, r)
	}
	tx.Put(&holdfast.Service{App: "bench", Name: "many", Release: 1})
	tx.Put(&holdfast.Release{App: "bench", Service: "many", Number: 1, Spec: spec})
}
