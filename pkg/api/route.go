package api

import (
	"net/http"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// RouteView is one route of one service.
type RouteView struct {
	App     string         `json:"app"`
	Service string         `json:"service"`
	Route   holdfast.Route `json:"route"`
	Ready   int            `json:"ready" doc:"Number of ready replicas"`
}

// RouteStats is one sample of the gateways' route counters.
type RouteStats struct {
	Time   time.Time    `json:"time"`
	Routes []RouteUsage `json:"routes"`
}

// RouteUsage holds one gateway's counters for a route, since the gateway started.
type RouteUsage struct {
	Node string `json:"node"`
	holdfast.RouteLoad
}

// RouteRequest holds the parts of an HTTP request that routes match on.
type RouteRequest struct {
	Method string // "" is GET
	Host   string
	Path   string // as sent, without the query
	Query  string // as sent
	Header http.Header
}

// RouteMatch is the result of matching a request against the routes.
type RouteMatch struct {
	Host       string           `json:"host" doc:"Normalized host"`
	Path       string           `json:"path" doc:"Normalized path"`
	Route      string           `json:"route,omitempty" doc:"The matching route; empty if none matches"`
	Refused    string           `json:"refused,omitempty" doc:"Why the gateway rejects this path with 400"`
	Service    string           `json:"service,omitempty" doc:"As app/service"`
	Forwarded  string           `json:"forwarded,omitempty" doc:"Path that the replica sees"`
	Steps      []string         `json:"steps,omitempty" doc:"Steps that the gateway applies to the request"`
	Candidates []RouteCandidate `json:"candidates" doc:"Routes that were considered, best first"`
}

// RouteCandidate is a route that was considered.
type RouteCandidate struct {
	Route   string `json:"route"`
	Service string `json:"service" doc:"As app/service"`
	Reason  string `json:"reason"`
}
