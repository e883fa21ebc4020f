package gatewayproc

import (
	"cmp"
	"net/http"

	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/internal/gateway/route"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
)

// Router implements server.Router. It builds the gateway's route table from the state, without
// asking the gateway.
type Router struct {
	State  *store.Store
	NodeID string
}

// Match explains which route a request would take.
func (r Router) Match(req api.RouteRequest) api.RouteMatch {
	e := route.Build(r.State.Snapshot(), r.NodeID).Explain(req.Host, req.Path, &message.Request{
		Method: cmp.Or(req.Method, http.MethodGet), Header: message.HTTP(req.Header), Query: req.Query,
	})
	match := api.RouteMatch{Host: e.Host, Path: e.Path, Route: e.Taken, Forwarded: e.Forwarded, Steps: e.Steps, Refused: e.Refused}
	if e.Route != nil {
		match.Service = e.Route.Backend.App + "/" + e.Route.Backend.Service
	}
	for _, c := range e.Candidates {
		match.Candidates = append(match.Candidates, api.RouteCandidate{Route: c.Route, Service: c.Service, Reason: c.Why})
	}
	return match
}
