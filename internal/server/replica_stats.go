package server

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

type statsInput struct {
	App      string `query:"app" doc:"Only this app's replicas"`
	Service  string `query:"service" doc:"Only this service's replicas"`
	Interval string `query:"interval" default:"1s" doc:"Time between samples, such as 1m30s"`
	Rounds   int    `query:"rounds" default:"0" minimum:"0" doc:"Number of samples; 0 continues until the client disconnects"`
}

// stats streams samples of the requested replicas' resource use. It skips replicas that exit meanwhile.
func (s *Server) stats(ctx context.Context, in *statsInput, emit func(api.Usage) error) error {
	return everyRound(ctx, in.Interval, in.Rounds, func() error {
		u, err := s.usage(ctx, in)
		if err != nil {
			return err
		}
		return emit(u)
	})
}

type routeStatsInput struct {
	App      string `query:"app" doc:"Only this app's routes"`
	Service  string `query:"service" doc:"Only this service's routes"`
	Interval string `query:"interval" default:"1s" doc:"Time between samples, such as 1m30s"`
	Rounds   int    `query:"rounds" default:"0" minimum:"0" doc:"Number of samples; 0 continues until the client disconnects"`
}

// routeStats streams samples of the gateways' route counters. It skips unreachable nodes.
func (s *Server) routeStats(ctx context.Context, in *routeStatsInput, emit func(api.RouteStats) error) error {
	selected := servicesInput{App: in.App, Service: in.Service}
	return everyRound(ctx, in.Interval, in.Rounds, func() error {
		now := s.cfg.Now()
		all, err := s.cfg.RouteLoads(ctx)
		if err != nil {
			return err
		}
		routes := filterVisible(ctx, all, func(c caller, r api.RouteUsage) bool { return selected.wants(c, r.App, r.Service) })
		return emit(api.RouteStats{Time: now, Routes: routes})
	})
}

// everyRound calls round once per interval, rounds times or forever if that is 0. It stops when round fails or ctx is
// done.
func everyRound(ctx context.Context, every string, rounds int, round func() error) error {
	interval, err := time.ParseDuration(every)
	if err != nil || interval <= 0 {
		return holdfast.Errorf(holdfast.ErrInvalid, "interval %q: want a duration like 1s", every)
	}
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for n := 1; ; n++ {
		if err := round(); err != nil {
			return err
		}
		if n == rounds {
			return nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
		}
	}
}

func (s *Server) usage(ctx context.Context, in *statsInput) (api.Usage, error) {
	u := api.Usage{Time: s.cfg.Now(), Replicas: []api.ReplicaUsage{}}
	for _, r := range viewReplicas(s.cfg.State.Snapshot(), in.App, in.Service, false) {
		if r.Status.Started.IsZero() || !callerIn(ctx).sees(r.App) {
			continue
		}
		st, err := s.cfg.Engine.Stats(ctx, r.ID)
		if errors.Is(err, holdfast.ErrNotFound) || errors.Is(err, holdfast.ErrUnavailable) {
			continue // the replica exited, or its node is unreachable
		}
		if err != nil {
			return u, err
		}
		u.Replicas = append(u.Replicas, api.ReplicaUsage{ID: r.ID, App: r.App, Service: r.Service, Slot: r.Slot, Node: r.Node, Stats: api.ContainerStats(st)})
	}
	return u, nil
}

type servicesInput struct {
	App     string `query:"app" doc:"Only this app's services"`
	Service string `query:"service" doc:"Only this service"`
}

// wants reports whether a service was requested and the caller may see it.
func (in *servicesInput) wants(c caller, app, service string) bool {
	return c.sees(app) && (in.App == "" || in.App == app) && (in.Service == "" || in.Service == service)
}

func (s *Server) advice(ctx context.Context, in *servicesInput) ([]api.ServiceAdvice, error) {
	all, err := s.cfg.Advice(ctx)
	return filterVisible(ctx, all, func(c caller, a api.ServiceAdvice) bool { return in.wants(c, a.App, a.Service) }), err
}

func (s *Server) scaling(ctx context.Context, in *servicesInput) ([]api.ServiceScaling, error) {
	all, err := s.cfg.Scaling(ctx)
	return filterVisible(ctx, all, func(c caller, a api.ServiceScaling) bool { return in.wants(c, a.App, a.Service) }), err
}
