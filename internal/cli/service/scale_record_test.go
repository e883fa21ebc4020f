package service

import (
	"slices"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/plan/autoscale"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Two gateways receive 10 requests a second, and one of them stops answering.
func TestRecorderCountsRequestsInFlight(t *testing.T) {
	var rec recorder
	var got autoscale.Trace
	for i := range 4 {
		at := api.RouteStats{Time: time.Unix(int64(10+i), 0)}
		for node, load := range map[string]holdfast.RouteLoad{
			"a": {Classes: [6]uint64{2: uint64(100 + 5*i)}, InFlight: 1},
			"b": {Classes: [6]uint64{2: uint64(5 * min(i, 1))}, InFlight: 1 + 5*max(i-1, 0)},
		} {
			load.App, load.Service, load.Route = "shop", "web", "/"
			at.Routes = append(at.Routes, api.RouteUsage{Node: node, RouteLoad: load})
		}
		if p, ok := rec.add(at); ok {
			got = append(got, p)
		}
	}
	if want := (autoscale.Trace{{At: 0, Rate: 10}, {At: time.Second, Rate: 10}, {At: 2 * time.Second, Rate: 10}}); !slices.Equal(got, want) {
		t.Errorf("recorded %v, want %v", got, want)
	}
}
