package server

import (
	"context"
	"net/http"
	"reflect"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/store"
)

func (s *Server) routeSystem() {
	const tag = "system"
	handle(s, operation("GET /v1/info", "info", tag, "What agent answers"),
		func(ctx context.Context, _ *struct{}) (api.Info, error) {
			info := s.cfg.Info()
			info.Problems = append(info.Problems, s.cfg.Problems(ctx)...)
			info.Stale = s.stale()
			if callerIn(ctx).scoped() {
				info.Problems = seen(ctx, info.Problems, func(c caller, p api.Problem) bool { return p.App == "" || c.sees(p.App) })
			}
			return info, nil
		})
	handle(s, operation("GET /v1/nodes", "list-nodes", tag, "List the nodes"), s.nodes)
	handleRaw(s, operation("GET /v1/metrics", "metrics", tag, "Metrics as Prometheus text"),
		s.response("Metrics", "text/plain", nil), s.metrics)
	handleStream(s, operation("GET /v1/events", "events", tag, "Events, oldest first; with follow, also those to come"), s.events)
	handleStream(s, operation("GET /v1/stats", "stats", tag, "Rounds of readings of replicas' use of resources"), s.stats)
	handleStream(s, operation("GET /v1/stats/routes", "route-stats", tag, "Rounds of what gateways have counted of routes"), s.routeStats)
	handle(s, operation("GET /v1/advice", "advice", tag, "What replicas used of CPU and memory, and what to set for them"), s.advice)
	handle(s, operation("GET /v1/scaling", "scaling", tag, "Why services have as many replicas as they have by their load"), s.scaling)
	handle(s, operation("GET /v1/routes", "list-routes", tag, "List the gateway's routes"),
		func(ctx context.Context, _ *struct{}) ([]api.RouteView, error) {
			out := seen(ctx, viewRoutes(s.cfg.State.Snapshot()), func(c caller, r api.RouteView) bool { return c.sees(r.App) })
			for i := range out {
				out[i].Route = callerIn(ctx).shownRoute(out[i].Route)
			}
			return out, nil
		})
	handle(s, operation("GET /v1/routes/match", "match-route", tag, "Which route a request takes"), s.matchRoute)
	s.documentItself()
}

func (s *Server) nodes(context.Context, *struct{}) ([]holdfast.Node, error) {
	out := []holdfast.Node{}
	for _, n := range s.cfg.State.Snapshot().Nodes.All("") {
		out = append(out, *n)
	}
	return out, nil
}

func (s *Server) metrics(context.Context, *struct{}) (*huma.StreamResponse, error) {
	return &huma.StreamResponse{Body: func(hctx huma.Context) {
		r, w := humago.Unwrap(hctx)
		s.cfg.Metrics.ServeHTTP(w, r)
	}}, nil
}

type matchInput struct {
	Host string `query:"host" doc:"Host header"`
	Path string `query:"path" required:"true" doc:"Path of the request, from /"`

	Method string   `query:"method" doc:"GET when left out"`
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
	App     string `query:"app" doc:"Only this app's"`
	Service string `query:"service" doc:"Only this service's"`
	Tail    int    `query:"tail" default:"-1" doc:"At most this many of the newest of those already there; below 0 all"`
	Follow  bool   `query:"follow" doc:"Go on with the events to come"`

	Since time.Time `query:"since" doc:"Only events of then or later"`
	Until time.Time `query:"until" doc:"Only events from before"`
}

// events tells of the events that the caller may see. That a node dies or returns concerns every app.
func (s *Server) events(ctx context.Context, in *eventsInput, emit func(holdfast.Event) error) error {
	c := callerIn(ctx)
	return recount(ctx, s.cfg.State, func(snap *store.Snapshot) store.Table[holdfast.Event] { return snap.Events },
		func(e *holdfast.Event) bool {
			timely := !e.Time.Before(in.Since) && (in.Until.IsZero() || e.Time.Before(in.Until))
			concerns := in.App == "" || e.App == in.App || e.Type == holdfast.NodeLost || e.Type == holdfast.NodeReturned
			return timely && c.sees(e.App) && concerns && (in.Service == "" || e.Service == in.Service)
		}, in.Tail, in.Follow, emit)
}

// documentItself puts the document's own route into the document; huma serves it.
func (s *Server) documentItself() {
	op := operation("GET /openapi.json", "openapi", "system", "This document")
	op.Responses = map[string]*huma.Response{"200": s.response("OpenAPI 3.1", "application/openapi+json", reflect.TypeFor[map[string]any]()).response}
	s.api.OpenAPI().AddOperation(&op)
}
