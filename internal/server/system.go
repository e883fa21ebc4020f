package server

import (
	"context"
	"net/http"
	"reflect"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (s *Server) routeSystem() {
	const tag = "system"
	handle(s, operation("GET /v1/info", "info", tag, "Describe the agent"),
		func(ctx context.Context, _ *struct{}) (api.Info, error) {
			info := s.cfg.Info()
			info.Problems = append(info.Problems, s.problems(ctx)...)
			info.Stale = s.stale()
			_, info.DisksFull = s.disksFull()
			if callerIn(ctx).scoped() {
				info.Problems = filterVisible(ctx, info.Problems, func(c caller, p api.Problem) bool { return p.App == "" || c.sees(p.App) })
			}
			return info, nil
		})
	handle(s, operation("GET /v1/nodes", "list-nodes", tag, "List the nodes"), s.nodes)
	handleRaw(s, operation("GET /v1/metrics", "metrics", tag, "Get metrics in the Prometheus text format"),
		s.response("Metrics", "text/plain", nil), s.metrics)
	handleStream(s, operation("GET /v1/events", "events", tag, "Stream events, oldest first"), s.events)
	handleStream(s, operation("GET /v1/stats", "stats", tag, "Stream the resource use of replicas"), s.stats)
	handleStream(s, operation("GET /v1/stats/routes", "route-stats", tag, "Stream the gateways' route counters"), s.routeStats)
	handle(s, operation("GET /v1/advice", "advice", tag, "Get measured CPU and memory use, with recommended settings"), s.advice)
	handle(s, operation("GET /v1/scaling", "scaling", tag, "Explain the replica counts of autoscaled services"), s.scaling)
	handle(s, operation("GET /v1/routes", "list-routes", tag, "List the gateway's routes"),
		func(ctx context.Context, _ *struct{}) ([]api.RouteView, error) {
			out := filterVisible(ctx, viewRoutes(s.cfg.State.Snapshot()), func(c caller, r api.RouteView) bool { return c.sees(r.App) })
			for i := range out {
				out[i].Route = callerIn(ctx).redactRoute(out[i].Route)
			}
			return out, nil
		})
	handle(s, operation("GET /v1/routes/match", "match-route", tag, "Find the route that matches a request"), s.matchRoute)
	s.documentItself()
}

func (s *Server) nodes(context.Context, *struct{}) ([]holdfast.Node, error) {
	return recordsOf(s.cfg.State.Snapshot().Nodes, ""), nil
}

func (s *Server) metrics(context.Context, *struct{}) (*huma.StreamResponse, error) {
	return &huma.StreamResponse{Body: func(hctx huma.Context) {
		r, w := humago.Unwrap(hctx)
		s.cfg.Metrics.ServeHTTP(w, r)
	}}, nil
}

type matchInput struct {
	Host string `query:"host" doc:"Host header"`
	Path string `query:"path" required:"true" doc:"Request path, starting with /"`

	Method string   `query:"method" doc:"Default GET"`
	Query  string   `query:"query" doc:"Query of the request, without the ?"`
	Header []string `query:"header,explode" doc:"Header of the request, as name: value"`
}

func (s *Server) matchRoute(_ context.Context, in *matchInput) (api.RouteMatch, error) {
	r := api.RouteRequest{Method: in.Method, Host: in.Host, Path: in.Path, Query: in.Query, Header: http.Header{}}
	for _, line := range in.Header {
		name, value, ok := strings.Cut(line, ":")
		if !ok {
			return api.RouteMatch{}, holdfast.Errorf(holdfast.ErrInvalid, "header %q is not name: value", line)
		}
		r.Header.Add(strings.TrimSpace(name), strings.TrimSpace(value))
	}
	return s.cfg.Router.Match(r), nil
}

type eventsInput struct {
	App     string `query:"app" doc:"Only events of this app"`
	Service string `query:"service" doc:"Only events of this service"`
	Tail    int    `query:"tail" default:"-1" doc:"Maximum number of newest existing events; negative means all"`
	Follow  bool   `query:"follow" doc:"Keep streaming new events"`

	Since time.Time `query:"since" doc:"Only events at or after this time"`
	Until time.Time `query:"until" doc:"Only events before this time"`
}

// events streams the events that the caller may see. Node failures and recoveries are visible to every app.
func (s *Server) events(ctx context.Context, in *eventsInput, emit func(holdfast.Event) error) error {
	c := callerIn(ctx)
	return tailTable(ctx, s.cfg.State, func(snap *store.Snapshot) store.Table[holdfast.Event] { return snap.Events },
		func(e *holdfast.Event) bool {
			timely := !e.Time.Before(in.Since) && (in.Until.IsZero() || e.Time.Before(in.Until))
			concerns := in.App == "" || e.App == in.App || e.Type == holdfast.NodeLost || e.Type == holdfast.NodeReturned
			return timely && c.sees(e.App) && concerns && (in.Service == "" || e.Service == in.Service)
		}, in.Tail, in.Follow, emit)
}

// documentItself adds the route of the OpenAPI document, which huma serves, to the document.
func (s *Server) documentItself() {
	op := operation("GET /openapi.json", "openapi", "system", "This document")
	op.Responses = map[string]*huma.Response{"200": s.response("OpenAPI 3.1", "application/openapi+json", reflect.TypeFor[map[string]any]()).response}
	s.api.OpenAPI().AddOperation(&op)
}
