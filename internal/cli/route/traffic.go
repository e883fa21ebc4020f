package route

import (
	"context"
	"fmt"
	"sort"
	"strconv"
	"time"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/internal/plan/autoscale"
	"github.com/holdfast/holdfast/pkg/api"
)

// Top prints the traffic of routes at each interval, or only once. An empty app or service selects all.
func Top(ctx context.Context, cli *command.CLI, app, service string, interval time.Duration, once bool) error {
	rounds := 0
	if once {
		rounds = 2
	}
	screen := &output.Redraw{W: cli.Stdout}
	var last api.RouteStats
	for now, err := range cli.API().RouteStats(ctx, app, service, interval, rounds) {
		if err != nil {
			return err
		}
		rows := Traffic(last, now)
		first := last.Time.IsZero()
		last = now
		if first {
			continue // nothing to compare with
		}
		if err := cli.PrintSample(screen, rows, routesTable(rows), once); err != nil {
			return err
		}
	}
	return nil
}

// TrafficRow holds a route's traffic between two samples, summed over all gateways.
type TrafficRow struct {
	App      string  `json:"app"`
	Service  string  `json:"service"`
	Route    string  `json:"route"`
	Rate     float64 `json:"rate"` // completed requests per second
	InFlight int     `json:"inFlight"`
	Waiting  int     `json:"waiting"`
	// Latency percentiles of completed requests, in seconds, at the resolution of the gateways'
	// histograms. They are omitted if no request completed.
	P50     float64 `json:"p50,omitempty"`
	P95     float64 `json:"p95,omitempty"`
	P99     float64 `json:"p99,omitempty"`
	Refused float64 `json:"refused"` // 4xx responses per second
	Failed  float64 `json:"failed"`  // 5xx responses, and requests that the client abandoned
	In      int64   `json:"in"`      // body bytes per second
	Out     int64   `json:"out"`

	latency []uint64
}

// routeKey is a route at one gateway.
type routeKey struct{ node, app, service, route string }

// Traffic computes the change in each gateway's counters and sums it by route, busiest first. A
// gateway's counters reset when its process is replaced.
func Traffic(last, now api.RouteStats) []TrafficRow {
	before := map[routeKey]api.RouteUsage{}
	for _, r := range last.Routes {
		before[keyOfRoute(r)] = r
	}
	seconds := max(now.Time.Sub(last.Time).Seconds(), 1e-3)
	var rows []TrafficRow
	at := map[routeKey]int{}
	for _, r := range now.Routes {
		key := routeKey{"", r.App, r.Service, r.Route}
		i, ok := at[key]
		if !ok {
			i, at[key] = len(rows), len(rows)
			rows = append(rows, TrafficRow{App: r.App, Service: r.Service, Route: r.Route, latency: make([]uint64, len(r.Latency))})
		}
		rows[i].add(before[keyOfRoute(r)], r, seconds)
	}
	for i := range rows {
		r := &rows[i]
		r.P50, r.P95, r.P99 = percentile(r.latency, 0.5), percentile(r.latency, 0.95), percentile(r.latency, 0.99)
	}
	sort.SliceStable(rows, func(i, j int) bool { return rows[i].Rate > rows[j].Rate })
	return rows
}

func keyOfRoute(r api.RouteUsage) routeKey { return routeKey{r.Node, r.App, r.Service, r.Route} }

func (r *TrafficRow) add(was, now api.RouteUsage, seconds float64) {
	if sum(now.Classes[:]) < sum(was.Classes[:]) {
		was = api.RouteUsage{}
	}
	class := func(i int) float64 { return float64(now.Classes[i]-was.Classes[i]) / seconds }
	for i := range now.Classes {
		r.Rate += class(i)
	}
	r.Refused += class(4)
	r.Failed += class(5) + class(0)
	r.InFlight += now.InFlight
	r.Waiting += now.Waiting
	r.In += int64(float64(now.In-was.In) / seconds)
	r.Out += int64(float64(now.Out-was.Out) / seconds)
	for i := range min(len(now.Latency), len(r.latency)) {
		n := now.Latency[i]
		if i < len(was.Latency) {
			n -= was.Latency[i]
		}
		r.latency[i] += n
	}
}

func sum(list []uint64) (n uint64) {
	for _, v := range list {
		n += v
	}
	return n
}

// percentile is autoscale.Percentile, 0 for none.
func percentile(counts []uint64, share float64) float64 {
	return max(autoscale.Percentile(counts, share), 0)
}

func routesTable(rows []TrafficRow) *output.Table {
	t := output.NewTable("APP", "SERVICE", "ROUTE", "REQUESTS", "IN FLIGHT", "P50", "P95", "P99", "4XX", "FAILED", "IN", "OUT")
	for _, r := range rows {
		t.AddRow(
			r.App, r.Service, r.Route, perSecond(r.Rate), strconv.Itoa(r.InFlight), latencyText(r.P50), latencyText(r.P95), latencyText(r.P99),
			perSecond(r.Refused), perSecond(r.Failed), output.Size(r.In)+"/s", output.Size(r.Out)+"/s",
		)
	}
	return t.OmitUniform("APP")
}

func perSecond(n float64) string {
	if n > 0 && n < 10 {
		return fmt.Sprintf("%.1f/s", n)
	}
	return fmt.Sprintf("%.0f/s", n)
}

// latencyText is the bound of a bucket, in seconds; "" for none.
func latencyText(seconds float64) string {
	if seconds == 0 {
		return ""
	}
	return "≤" + time.Duration(seconds*float64(time.Second)).Round(time.Microsecond).String()
}
