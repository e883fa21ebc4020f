package api

import (
	"net/http"
	"time"

	"github.com/holdfast/holdfast"
)

// RouteView is one route of one service.
type RouteView struct {
	App     string         `json:"app"`
	Service string         `json:"service"`
	Route   holdfast.Route `json:"route"`
	Ready   int            `json:"ready" doc:"Replicas ready to answer"`
}

// RouteStats is one round of what gateways have counted of routes.
type RouteStats struct {
	Time   time.Time    `json:"time"`
	Routes []RouteUsage `json:"routes"`
}

// RouteUsage is what the gateway of one node has counted of a route since it began.
type RouteUsage struct {
	Node string `json:"node"`
	holdfast.RouteLoad
}

// RouteRequest is a request as routes look at it.
type RouteRequest struct {
	Method string // "" is GET
	Host   string
	Path   string // as sent, without the query
	Query  string // as sent
	Header http.Header
}

// RouteMatch is where a request goes. Route is "" when no route takes it.
type RouteMatch struct {
	Host       string           `json:"host" doc:"As it is matched"`
	Path       string           `json:"path" doc:"As it is matched"`
	Route      string           `json:"route,omitempty" doc:"Route that takes it; empty: none does"`
	Refused    string           `json:"refused,omitempty" doc:"Why the gateway answers 400 to this path"`
	Service    string           `json:"service,omitempty" doc:"As app/service"`
	Forwarded  string           `json:"forwarded,omitempty" doc:"Path that the replica sees"`
	Steps      []string         `json:"steps,omitempty" doc:"What the gateway does with it on the way"`
	Candidates []RouteCandidate `json:"candidates" doc:"Routes that were considered, best first"`
}

// RouteCandidate is a route that was considered.
type RouteCandidate struct {
	Route   string `json:"route"`
	Service string `json:"service" doc:"As app/service"`
	Why     string `json:"why"`
}
