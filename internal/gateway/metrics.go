package gateway

import (
	"strconv"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/holdfast/holdfast/internal/gateway/eventloop"
	"github.com/holdfast/holdfast/internal/gateway/trace"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
)

// collector exports the counters of an upstream.Set as Prometheus metrics. It adds no cost to the
// data path.
type collector struct {
	set    *upstream.Set
	loops  *eventloop.Server
	tracer *trace.Tracer // nil: none
}

func desc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("holdfast_gateway_"+name, help, labels, nil)
}

var (
	replicaLabels = []string{"app", "service", "release", "replica", "port"}
	routeLabels   = []string{"app", "service", "route"}

	descRequests      = desc("requests_total", "Completed requests, by status class (0: the client disconnected).", append(replicaLabels, "class")...)
	descSeconds       = desc("request_seconds", "Time from a request's headers to the last byte of its response.", replicaLabels...)
	descInFlight      = desc("in_flight", "Requests, connections and flows in flight to a replica.", "app", "service", "release", "replica")
	descOutlier       = desc("outlier", "1 while a replica is deprioritized as an outlier because of failed responses.", "app", "service", "release", "replica")
	descBytesIn       = desc("received_bytes_total", "Body bytes received from clients.", replicaLabels...)
	descBytesOut      = desc("sent_bytes_total", "Body bytes sent to clients.", replicaLabels...)
	descRouteRequests = desc("route_requests_total", "Requests matched by a route, by status class.", append(routeLabels, "class")...)
	descRouteSeconds  = desc("route_request_seconds", "Duration of a route's requests, including time spent waiting for a replica.", routeLabels...)
	descRouteInFlight = desc("route_in_flight", "A route's requests in flight, including those waiting for a replica.", routeLabels...)
	descWaiting       = desc("waiting", "Requests and connections waiting for a ready replica.", "app", "service", "backend")
	descHeld          = desc("held_total", "Requests that had to wait for a ready replica.", "app", "service", "backend")
	descRefused       = desc("refused_total", "Requests that timed out waiting for a replica or were refused without waiting.", "app", "service", "backend")
	descRetried       = desc("retried_total", "Requests that were retried.", "app", "service", "backend")
	descMirrored      = desc("mirrored_total", "Mirrored requests that received a response.", "app", "service", "backend")
	descUnmirrored    = desc("unmirrored_total", "Mirrored requests that were skipped or failed: body too large, too many in flight, or no replica.", "app", "service", "backend")
	descRefusedConns  = desc("refused_connections_total", "Connections closed immediately because the client had reached its connection limit.")
	descCrowded       = desc("refused_client_connections_total", "Connections and flows to a service refused because the client had reached the service's per-client limit.", "app", "service", "backend")
	descFlows         = desc("flows", "UDP flows being relayed to replicas, one per client address.")
	descRefusedFlows  = desc("refused_flows_total", "UDP flows refused because the flow limit was reached.")
	descSpans         = desc("spans_exported_total", "Spans accepted by the OTLP receiver.")
	descNoSpans       = desc("spans_dropped_total", "Spans dropped because the queue was full or the OTLP receiver rejected them or was unreachable.")
	descNoBudget      = desc("retry_budget_exhausted_total", "Requests not retried because the retry budget was exhausted.", "app", "service", "backend")
)

// Describe implements prometheus.Collector.
func (c collector) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{
		descRequests, descSeconds, descInFlight, descOutlier, descBytesIn, descBytesOut, descRouteRequests, descRouteSeconds, descRouteInFlight,
		descWaiting, descHeld, descRefused, descRetried, descNoBudget, descMirrored, descUnmirrored, descRefusedConns, descCrowded, descFlows, descRefusedFlows, descSpans, descNoSpans,
	} {
		out <- d
	}
}

// Collect implements prometheus.Collector.
func (c collector) Collect(out chan<- prometheus.Metric) {
	c.replicas(out)
	counter(out, descRefusedConns, c.set.Clients().Refused())
	flows, refused := c.loops.Flows()
	gauge(out, descFlows, float64(flows))
	counter(out, descRefusedFlows, refused)
	if c.tracer != nil {
		exported, dropped := c.tracer.Exported()
		counter(out, descSpans, exported)
		counter(out, descNoSpans, dropped)
	}
	view := c.set.View()
	for i, r := range view.Table.Routes {
		labels := []string{r.Backend.App, r.Backend.Service, r.String()}
		traffic(out, descRouteRequests, descRouteSeconds, view.Routes[i].Read(), labels)
		gauge(out, descRouteInFlight, float64(view.Routes[i].InFlight()), labels...)
	}
	for i, b := range view.Table.Backends {
		live, labels := view.Backends[i], []string{b.App, b.Service, b.Key}
		gauge(out, descWaiting, float64(live.Waiting()), labels...)
		counter(out, descHeld, live.Held.Load(), labels...)
		counter(out, descRefused, live.Refused.Load(), labels...)
		counter(out, descRetried, live.Retried.Load(), labels...)
		counter(out, descNoBudget, live.NoBudget.Load(), labels...)
		if b.ClientConns != 0 {
			counter(out, descCrowded, live.OverClientLimit.Load(), labels...)
		}
		if done, missed := live.Mirror.Counts(); done+missed > 0 {
			counter(out, descMirrored, done, labels...)
			counter(out, descUnmirrored, missed, labels...)
		}
	}
}

func (c collector) replicas(out chan<- prometheus.Metric) {
	last := ""
	for _, ep := range c.set.Endpoints() {
		release := strconv.Itoa(ep.Release)
		labels := []string{ep.App, ep.Service, release, ep.Replica.ID, strconv.Itoa(int(ep.Addr.Port()))}
		counts := ep.Traffic.Read()
		traffic(out, descRequests, descSeconds, counts, labels)
		counter(out, descBytesIn, counts.In, labels...)
		counter(out, descBytesOut, counts.Out, labels...)
		if ep.Replica.ID != last { // sorted by replica
			last = ep.Replica.ID
			gauge(out, descInFlight, float64(ep.Replica.InFlight()), ep.App, ep.Service, release, last)
			outlier := 0.0
			if ep.Outlier(c.set.Now()) {
				outlier = 1
			}
			gauge(out, descOutlier, outlier, ep.App, ep.Service, release, last)
		}
	}
}

func traffic(out chan<- prometheus.Metric, requests, seconds *prometheus.Desc, c upstream.Counts, labels []string) {
	for class, n := range c.Classes {
		if n > 0 {
			counter(out, requests, n, append(labels[:len(labels):len(labels)], strconv.Itoa(class))...)
		}
	}
	buckets := make(map[float64]uint64, len(upstream.Bounds))
	var below uint64
	for i, bound := range upstream.Bounds {
		below += c.Buckets[i]
		buckets[bound.Seconds()] = below
	}
	out <- prometheus.MustNewConstHistogram(seconds, c.Requests(), c.Sum.Seconds(), buckets, labels...)
}

func counter(out chan<- prometheus.Metric, d *prometheus.Desc, n uint64, labels ...string) {
	out <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(n), labels...)
}

func gauge(out chan<- prometheus.Metric, d *prometheus.Desc, v float64, labels ...string) {
	out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
}
