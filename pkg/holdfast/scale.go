package holdfast

import (
	"time"
)

// Scale configures autoscaling. The replica count is the largest that any of Signals calls for,
// clamped to Min and Max.
type Scale struct {
	Min int `json:"min"` // 0 enables scale to zero
	Max int `json:"max"`
	// Signals are the load metrics, sorted by Kind. There is at least one.
	Signals []Signal `json:"signals"`
	// Limit is the maximum number of concurrent requests and connections from one gateway to one
	// replica. Others queue until one finishes or another replica is ready. Zero means no limit,
	// except that while the service can still scale up, traffic that is not bound to a replica by a
	// session is limited to twice the in-flight target.
	Limit int `json:"limit,omitempty"`
	// Use is the target utilization, as a fraction of a signal's target. The remainder is headroom
	// for load that arrives between evaluations.
	Use float64 `json:"use"`
	// Window is the period over which load is averaged. Load that exceeds the target over the
	// shorter Burst period scales up immediately.
	Window Duration `json:"window"`
	Burst  Duration `json:"burst"`
	// Down is the stabilization period: how long fewer replicas must suffice before scaling down.
	Down Duration `json:"down"`
	// Idle is how long the service must have no traffic before it scales to zero, if Min is 0.
	Idle Duration `json:"idle"`
	// Hold is the longest that clients wait for a replica. Zero uses the gateway's setting.
	Hold Duration `json:"hold,omitempty"`
	// UpRate and DownRate limit one scaling step to at most UpRate times, and at least 1/DownRate
	// of, the current count.
	UpRate   float64 `json:"upRate"`
	DownRate float64 `json:"downRate"`
	// Tolerance is the relative difference between load and capacity within which the count does
	// not change.
	Tolerance float64         `json:"tolerance"`
	Schedules []ScaleSchedule `json:"schedules,omitempty"`
	// Webhook, if set, receives a POST when the cluster has no capacity for the desired replicas.
	Webhook string `json:"webhook,omitempty"`
}

// SignalKind is what a Signal measures.
type SignalKind string

// Signal kinds. Each is summed over the service's replicas, and Target is the share of one replica.
// Latency scales on the request rate instead, and learns the rate that one replica can serve within
// Target.
const (
	InFlight    SignalKind = "in_flight"   // concurrent requests, including those queued at a gateway
	Rate        SignalKind = "rate"        // requests per second
	Latency     SignalKind = "latency"     // 95th percentile of the time to start a response, in seconds
	CPU         SignalKind = "cpu"         // fraction of the reservation, else of the limit, else of one core
	Memory      SignalKind = "memory"      // fraction of the limit, else of the reservation
	Connections SignalKind = "connections" // open TCP connections, WebSockets and UDP flows
	Live        SignalKind = "sessions"    // live sessions; for shared sessions, keys in the session store
	External    SignalKind = "external"    // a value read from URL
)

// Signal is one measure of load.
type Signal struct {
	Kind   SignalKind `json:"kind"`
	Target float64    `json:"target"` // per replica
	// URL returns the value of an External signal on GET. If Query is set, URL is a Prometheus
	// server.
	URL   string `json:"url,omitempty"`
	Query string `json:"query,omitempty"`
}

// ScaleSchedule overrides Min and Max during a recurring period.
type ScaleSchedule struct {
	Cron     string   `json:"cron"` // start of the period; five fields
	Timezone string   `json:"timezone,omitempty"`
	For      Duration `json:"for"`
	Min      *int     `json:"min,omitempty"`
	Max      *int     `json:"max,omitempty"`
}

// Load is a node's measurements of a service since its previous report. The gateway measures
// traffic and the agent measures resource usage.
type Load struct {
	App     string  `json:"app"`
	Service string  `json:"service"`
	Seconds float64 `json:"seconds"` // length of the measurement interval

	InFlight    float64 `json:"inFlight,omitempty"`    // mean requests, connections and flows, including queued ones
	Waiting     float64 `json:"waiting,omitempty"`     // those currently queued for a replica
	Requests    uint64  `json:"requests,omitempty"`    // requests received
	Responses   uint64  `json:"responses,omitempty"`   // responses started; only for services that scale on latency
	Slow        uint64  `json:"slow,omitempty"`        // responses slower than the latency target
	Connections float64 `json:"connections,omitempty"` // currently open to replicas
	CPU         float64 `json:"cpu,omitempty"`         // cores in use
	Memory      float64 `json:"memory,omitempty"`      // bytes in use
	// Sessions counts live sessions by owning replica. The key "" counts shared sessions, as the
	// number of keys in the store. Every node reports the cluster-wide counts.
	Sessions map[string]float64 `json:"sessions,omitempty"`
	// Replicas is the current in-flight count of each replica, which estimates the cost of stopping
	// it.
	Replicas map[string]float64 `json:"replicas,omitempty"`
}

// RouteLoad holds a gateway's counters for one route since the gateway started.
type RouteLoad struct {
	App      string    `json:"app"`
	Service  string    `json:"service"`
	Route    string    `json:"route"`    // as shown by `holdfast route ls`
	InFlight int       `json:"inFlight"` // current requests, including queued ones
	Waiting  int       `json:"waiting"`  // requests queued for a replica
	Classes  [6]uint64 `json:"classes"`  // responses by first digit of the status; index 0: the client disconnected
	Latency  []uint64  `json:"latency"`  // histogram of responses; see LatencyBounds
	In       uint64    `json:"in"`       // body bytes received from clients
	Out      uint64    `json:"out"`      // body bytes sent to clients
}

// LatencyBounds are the upper bounds of the latency histogram's buckets. One more bucket counts
// slower responses.
var LatencyBounds = [...]time.Duration{
	250 * time.Microsecond, 500 * time.Microsecond, time.Millisecond, 2500 * time.Microsecond, 5 * time.Millisecond,
	10 * time.Millisecond, 25 * time.Millisecond, 50 * time.Millisecond, 100 * time.Millisecond, 250 * time.Millisecond,
	500 * time.Millisecond, time.Second, 2500 * time.Millisecond, 5 * time.Second, 10 * time.Second,
}
