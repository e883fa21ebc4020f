package holdfast

import "time"

// Load is a node's measurements of a service since its previous report. The gateway measures
// traffic and the agent measures resource usage.
type Load struct {
	App     string  `json:"app"`
	Service string  `json:"service"`
	Seconds float64 `json:"seconds"` // length of the measurement interval

	InFlight    float64 `json:"inFlight,omitempty"`    // mean requests, connections and flows, including queued ones
	Waiting     float64 `json:"waiting,omitempty"`     // those currently queued for a replica
	Requests    uint64  `json:"requests,omitempty"`    // requests received
	Answers     uint64  `json:"answers,omitempty"`     // responses started; only for services that scale on latency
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
