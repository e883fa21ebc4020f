package server

import (
	"context"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/plan/safety"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (s *Server) routeServices() {
	const tag = "services"
	const at = "/v1/apps/{app}/services"
	handle(s, operation("GET "+at, "list-services", tag, "List an app's services"), s.services)
	handle(s, operation("GET "+at+"/{service}", "get-service", tag, "Get a service with its replicas"), s.service)
	handle(s, operation("GET "+at+"/{service}/releases", "list-releases", tag, "List a service's releases, newest first"), s.releases)
	handle(s, operation("GET /v1/apps/{app}/safety", "safety", tag, "Predict the effect of faults on each service"), s.safety)
	handle(s, operation("GET /v1/apps/{app}/single-points", "single-points", tag, "List the single points of failure"), s.singlePoints)
	handle(s, operation("GET "+at+"/{service}/placement", "placement", tag, "Explain the placement of a service's replicas"), s.placement)
	handle(s, operation("POST "+at+"/{service}/scale", "scale-service", tag, "Set the number of replicas"), s.scale)
	handle(s, operation("POST "+at+"/{service}/rollback", "rollback-service", tag, "Roll back to an earlier release"), s.rollback)
	handle(s, operation("POST "+at+"/{service}/database/switchover", "switchover-database", tag, "Move a database's primary to a standby"), s.onMember(plan.Switchover, false))
	handle(s, operation("POST "+at+"/{service}/database/promote", "promote-database", tag, "Promote a member that may lack commits"), s.onMember(plan.ForcePromotion, true))
	handle(s, operation("POST "+at+"/{service}/database/rebuild", "rebuild-database", tag, "Replace a standby's data with a copy of the primary's"), s.onMember(plan.RebuildStandby, true))
	verb := func(name, summary string) huma.Operation {
		return operation("POST "+at+"/{service}/"+name, name+"-service", tag, summary)
	}
	handle(s, verb("pause", "Pause the rollout"), s.onService(withoutTime(plan.Pause)))
	handle(s, verb("resume", "Resume a paused rollout"), s.onService(plan.Resume))
	handle(s, verb("promote", "Send all traffic to the canary release"), s.onService(plan.Promote))
	handle(s, verb("disconnect", "Stop waiting for the clients of outgoing replicas"), s.onService(plan.Disconnect))
	handle(s, verb("start", "Start a stopped service"), s.onService(withoutTime(plan.StartService)))
	handle(s, verb("run", "Start a job once"), s.onService(withoutTime(plan.RunJob)))
	handle(s, verb("restart", "Replace all replicas, as an update does, with the same release"), s.onServiceStop(plan.Restart))
	handle(s, verb("stop", "Stop all replicas until the service is started or deployed again"), s.onServiceStop(withoutTime(plan.StopService)))
	handle(s, verb("remove", "Remove the service; its volumes stay"), s.onServiceStop(withoutTime(plan.Remove)))
}

// ServicePath holds the path parameters that name a service.
type ServicePath struct {
	AppPath
	Service string `path:"service" maxLength:"63" doc:"Name of the service"`
}

func (s *Server) services(ctx context.Context, in *AppPath) ([]api.ServiceView, error) {
	v, err := s.appWithProblems(ctx, s.cfg.State.Snapshot(), in.App)
	return v.Services, err
}

func (s *Server) singlePoints(_ context.Context, in *AppPath) ([]api.SinglePoint, error) {
	snap := s.cfg.State.Snapshot()
	if _, err := viewApp(snap, in.App); err != nil {
		return nil, err
	}
	if snap.Nodes.Len() < 2 || snap.OnKubernetes() {
		return nil, holdfast.Errorf(holdfast.ErrUnsupported, "this report needs a cluster of machines: see holdfast safety")
	}
	if err := s.checkWritable(); err != nil {
		return nil, err
	}
	return append([]api.SinglePoint{}, safety.SinglePoints(snap, in.App)...), nil
}

func (s *Server) safety(_ context.Context, in *AppPath) ([]api.SafetyReport, error) {
	snap := s.cfg.State.Snapshot()
	if _, err := viewApp(snap, in.App); err != nil {
		return nil, err
	}
	if err := s.checkWritable(); err != nil {
		return nil, err
	}
	out := []api.SafetyReport{}
	for _, svc := range snap.Services.All(in.App + "/") {
		if r := safety.Of(snap, svc); r != nil {
			out = append(out, *r)
		}
	}
	return out, nil
}

func (s *Server) service(ctx context.Context, in *ServicePath) (api.ServiceView, error) {
	v, err := viewOneService(s.cfg.State.Snapshot(), in.App, in.Service)
	one := []api.ServiceView{v}
	attachProblems(one, s.problems(ctx))
	callerIn(ctx).redactServices(one)
	return one[0], err
}

func (s *Server) releases(ctx context.Context, in *ServicePath) ([]holdfast.Release, error) {
	all, err := viewReleases(s.cfg.State.Snapshot(), in.App, in.Service)
	for i := range all {
		all[i] = callerIn(ctx).redactRelease(all[i])
	}
	return all, err
}

func (s *Server) placement(_ context.Context, in *ServicePath) (api.PlacementReport, error) {
	snap := s.cfg.State.Snapshot()
	if _, err := viewOneService(snap, in.App, in.Service); err != nil {
		return api.PlacementReport{}, err
	}
	return plan.ExplainPlacement(snap, in.App, in.Service, s.cfg.Now())
}

type scaleInput struct {
	ServicePath
	DryRun bool `query:"dryRun" doc:"Only report what would change"`
	Body   struct {
		Replicas int  `json:"replicas,omitempty" minimum:"0" maximum:"10000"`
		Auto     bool `json:"auto,omitempty" doc:"Resume autoscaling as the Compose file defines it, instead of setting replicas"`
	}
}

func (s *Server) scale(ctx context.Context, in *scaleInput) (api.Changes, error) {
	return s.commitService(ctx, in.ServicePath, in.DryRun, func(snap *store.Snapshot, now time.Time) ([]plan.Action, error) {
		if in.Body.Auto {
			return plan.ScaleByLoad(snap, in.App, in.Service)
		}
		return plan.Scale(snap, in.App, map[string]int{in.Service: in.Body.Replicas})
	})
}

type rollbackInput struct {
	ServicePath
	DryRun bool `query:"dryRun" doc:"Only report what would change"`
	Body   struct {
		Release int `json:"release,omitempty" minimum:"0" doc:"Release number; 0 means the last one whose rollout completed"`
	}
}

func (s *Server) rollback(ctx context.Context, in *rollbackInput) (api.Changes, error) {
	return s.commitService(ctx, in.ServicePath, in.DryRun, func(snap *store.Snapshot, now time.Time) ([]plan.Action, error) {
		actions, err := plan.Rollback(snap, in.App, in.Service, in.Body.Release, now)
		if err != nil {
			return nil, err
		}
		return actions, mayRollBack(snap, callerIn(ctx), actions)
	})
}

type serviceAction func(s *store.Snapshot, app, service string, now time.Time) ([]plan.Action, error)

// withoutTime adapts an action that does not depend on the time.
func withoutTime(decide func(s *store.Snapshot, app, service string) ([]plan.Action, error)) serviceAction {
	return func(s *store.Snapshot, app, service string, _ time.Time) ([]plan.Action, error) {
		return decide(s, app, service)
	}
}

type serviceActionInput struct {
	ServicePath
	DryRun bool `query:"dryRun" doc:"Only report what would change"`
}

type stopInput struct {
	ServicePath
	DryRun bool `query:"dryRun" doc:"Only report what would change"`
	GraceQuery
}

// GraceQuery holds the query parameter for the stop grace period.
type GraceQuery struct {
	Grace string `query:"grace" doc:"Time from the stop signal to SIGKILL for replicas that this request stops, such as 1m30s; defaults to each service's setting"`
}

// within applies the grace period to the replicas that decide stops.
func (g GraceQuery) within(decide planFunc) planFunc {
	return func(snap *store.Snapshot, now time.Time) ([]plan.Action, error) {
		actions, err := decide(snap, now)
		if err != nil || g.Grace == "" {
			return actions, err
		}
		grace, err := time.ParseDuration(g.Grace)
		if err != nil || grace < 0 {
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "grace %q: want a duration like 1m30s", g.Grace)
		}
		return plan.WithGrace((*holdfast.Duration)(&grace), actions), nil
	}
}

func (s *Server) onService(decide serviceAction) func(context.Context, *serviceActionInput) (api.Changes, error) {
	return func(ctx context.Context, in *serviceActionInput) (api.Changes, error) {
		return s.commitService(ctx, in.ServicePath, in.DryRun, decide.on(in.ServicePath))
	}
}

// onServiceStop is onService for an action that stops replicas.
func (s *Server) onServiceStop(decide serviceAction) func(context.Context, *stopInput) (api.Changes, error) {
	return func(ctx context.Context, in *stopInput) (api.Changes, error) {
		return s.commitService(ctx, in.ServicePath, in.DryRun, in.within(decide.on(in.ServicePath)))
	}
}

func (v serviceAction) on(at ServicePath) planFunc {
	return func(snap *store.Snapshot, now time.Time) ([]plan.Action, error) {
		return v(snap, at.App, at.Service, now)
	}
}

// commitService commits an action on an existing service. The error for an unknown name suggests a similar one.
func (s *Server) commitService(ctx context.Context, in ServicePath, dryRun bool, decide planFunc) (api.Changes, error) {
	return s.commit(ctx, dryRun, func(snap *store.Snapshot, now time.Time) ([]plan.Action, error) {
		if _, err := viewOneService(snap, in.App, in.Service); err != nil {
			return nil, err
		}
		return decide(snap, now)
	})
}
