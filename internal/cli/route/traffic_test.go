package route

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestRouteUse(t *testing.T) {
	usage := func(node, route string, classes [6]uint64, buckets ...uint64) api.RouteUsage {
		latency := make([]uint64, len(holdfast.LatencyBounds)+1)
		copy(latency, buckets)
		return api.RouteUsage{Node: node, RouteLoad: holdfast.RouteLoad{
			App: "shop", Service: "web", Route: route, InFlight: 1, Waiting: 1, Classes: classes, Latency: latency, In: 10 * classes[2], Out: 20 * classes[2],
		}}
	}
	start := time.Unix(1, 0)
	last := api.RouteStats{Time: start, Routes: []api.RouteUsage{
		usage("n1", "/quiet", [6]uint64{0, 0, 5}, 5),
		usage("n1", "/busy", [6]uint64{1, 0, 100, 0, 1, 1}, 103),
		usage("n2", "/busy", [6]uint64{0, 0, 1000}, 1000), // replaced between the two
	}}
	now := api.RouteStats{Time: start.Add(2 * time.Second), Routes: []api.RouteUsage{
		usage("n1", "/quiet", [6]uint64{0, 0, 5}, 5),
		usage("n1", "/busy", [6]uint64{3, 0, 160, 0, 5, 3}, 163, 0, 0, 0, 0, 8),
		usage("n2", "/busy", [6]uint64{0, 0, 20}, 20),
		usage("n3", "/new", [6]uint64{0, 0, 2}, 0, 2),
	}}
	rows := Traffic(last, now)
	for i := range rows {
		rows[i].latency = nil
	}
	want := []TrafficRow{
		{App: "shop", Service: "web", Route: "/busy", Rate: 44, InFlight: 2, Waiting: 2, P50: 0.00025, P95: 0.01, P99: 0.01, Refused: 2, Failed: 2, In: 400, Out: 800},
		{App: "shop", Service: "web", Route: "/new", Rate: 1, InFlight: 1, Waiting: 1, P50: 0.0005, P95: 0.0005, P99: 0.0005, In: 10, Out: 20},
		{App: "shop", Service: "web", Route: "/quiet", InFlight: 1, Waiting: 1},
	}
	if len(rows) != len(want) {
		t.Fatalf("got %+v", rows)
	}
	for i := range want {
		if got, _ := json.Marshal(rows[i]); string(got) != string(must(json.Marshal(want[i]))) {
			t.Errorf("got %s, want %+v", got, want[i])
		}
	}
}

func must(b []byte, _ error) []byte { return b }
