package server

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (s *Server) routeApps() {
	const tag = "apps"
	handle(s, operation("GET /v1/apps", "list-apps", tag, "List the apps with their services and replicas"),
		func(ctx context.Context, _ *struct{}) ([]api.AppView, error) {
			apps := filterVisible(ctx, viewApps(s.cfg.State.Snapshot()), func(c caller, a api.AppView) bool { return c.sees(a.Name) })
			problems := s.problems(ctx)
			for i := range apps {
				attachProblems(apps[i].Services, problems)
				callerIn(ctx).redactApp(&apps[i])
			}
			return apps, nil
		})
	handle(s, operation("GET /v1/apps/{app}", "get-app", tag, "Get an app with its services and replicas"),
		func(ctx context.Context, in *AppPath) (api.AppView, error) {
			return s.appWithProblems(ctx, s.cfg.State.Snapshot(), in.App)
		})
	handleStream(s, operation("GET /v1/apps/{app}/watch", "watch-app", tag,
		"Watch an app until it is removed"), s.watchApp)
	handleStream(s, operation("GET /v1/apps/{app}/rollout", "watch-rollout", tag,
		"Watch an app, with the verdict on a change to it"), s.watchRollout)
	handleStream(s, operation("POST /v1/apps/{app}/rollout", "follow-rollout", tag,
		"Watch a rollout, with `before` as the body, for apps too large for a URL"), s.followRollout)
	handle(s, operation("PUT /v1/apps/{app}", "deploy-app", tag, "Create or update an app; pulls missing images"), s.deploy)
	handle(s, operation("DELETE /v1/apps/{app}", "remove-app", tag, "Start removing an app"), s.down)
	handleStream(s, operation("GET /v1/apps/{app}/logs", "logs", tag,
		"Stream the logs of an app's replicas in time order"), s.appLogs)
}

// AppPath holds the path parameter that names an app.
type AppPath struct {
	App string `path:"app" maxLength:"63" doc:"Name of the app"`
}

type deployInput struct {
	AppPath
	DryRun bool `query:"dryRun" doc:"Only report what would change"`
	NoDeps bool `query:"noDeps" doc:"Drop dependencies on services that are neither deployed nor in the body"`
	Body   holdfast.Deployment
}

func (s *Server) deploy(ctx context.Context, in *deployInput) (api.Changes, error) {
	if in.Body.Name != in.App {
		return api.Changes{}, holdfast.Errorf(holdfast.ErrInvalid, "deployment of app %q sent to app %q", in.Body.Name, in.App)
	}
	if err := validate.Check(&in.Body); err != nil {
		return api.Changes{}, err
	}
	if err := plan.ResolveSecrets(s.cfg.State.Snapshot(), &in.Body, callerIn(ctx).scoped()); err != nil {
		return api.Changes{}, cmp.Or(s.holds("external secrets"), err)
	}
	if err := s.mayMount(ctx, callerIn(ctx), in.Body.Volumes); err != nil {
		return api.Changes{}, err
	}
	if err := s.mayUseImages(ctx, imagesOf(in.Body)...); err != nil {
		return api.Changes{}, err
	}
	if err := s.resolveImages(ctx, &in.Body, in.DryRun); err != nil {
		return api.Changes{}, err
	}
	if err := mayDeploy(s.cfg.State.Snapshot(), callerIn(ctx), &in.Body); err != nil { // before the engine or a node acts on it
		return api.Changes{}, err
	}
	if err := s.cfg.Engine.Admit(ctx, &in.Body, in.DryRun); err != nil {
		return api.Changes{}, err
	}
	if err := s.surveyMounts(ctx, &in.Body); err != nil {
		return api.Changes{}, err
	}
	in.Body.SessionKeys = sessionKeys(in.Body.Services)
	out, err := s.commit(ctx, in.DryRun, func(snap *store.Snapshot, now time.Time) ([]plan.Action, error) {
		d := in.deployment(snap)
		if err := mayDeploy(snap, callerIn(ctx), &d); err != nil {
			return nil, err
		}
		return plan.Deploy(snap, d, now)
	})
	if err == nil && !in.DryRun {
		s.cfg.Images.Settle(imagesOf(in.Body))
	}
	return out, err
}

// deployment adapts the request's body to what is deployed in snap. It works on a copy, because a transaction may be retried.
func (in *deployInput) deployment(snap *store.Snapshot) holdfast.Deployment {
	d := in.Body
	d.Services = slices.Clone(d.Services)
	missing := func(dep holdfast.Dependency) bool {
		_, deployed := snap.Services.Get(store.ServiceKey(d.Name, dep.Service))
		return !deployed && !slices.ContainsFunc(d.Services, func(s holdfast.Spec) bool { return s.Name == dep.Service })
	}
	for i := range d.Services {
		spec := &d.Services[i]
		keepImageName(snap, d.Name, spec)
		if in.NoDeps {
			if spec.DependsOn = slices.DeleteFunc(slices.Clone(spec.DependsOn), missing); len(spec.DependsOn) == 0 {
				spec.DependsOn = nil
			}
		}
	}
	return d
}

// sessionKeys generates a keyspace password for each service that may need one.
func sessionKeys(specs []holdfast.Spec) map[string]string {
	keys := map[string]string{}
	for i := range specs {
		if specs[i].Sessions.NeedSecret() {
			keys[specs[i].Name] = rand.Text()
		}
	}
	return keys
}

type downInput struct {
	AppPath
	DryRun bool `query:"dryRun" doc:"Only report what would change"`
	GraceQuery
}

func (s *Server) down(ctx context.Context, in *downInput) (api.Changes, error) {
	return s.commit(ctx, in.DryRun, in.within(func(snap *store.Snapshot, _ time.Time) ([]plan.Action, error) {
		if _, err := viewApp(snap, in.App); err != nil {
			return nil, err
		}
		return plan.Down(snap, in.App)
	}))
}

// appWithProblems returns an app with the problems that make its services unreachable.
func (s *Server) appWithProblems(ctx context.Context, snap *store.Snapshot, name string) (api.AppView, error) {
	v, err := viewApp(snap, name)
	attachProblems(v.Services, s.problems(ctx))
	callerIn(ctx).redactApp(&v)
	return v, err
}

// watchPace is the minimum time between updates of a watched app. A large app changes hundreds of times per second
// while it starts.
const watchPace = 50 * time.Millisecond

type watchInput struct {
	AppPath
	After int64 `query:"after" doc:"Skip states older than this revision"`
}

func (s *Server) watchApp(ctx context.Context, in *watchInput, emit func(api.AppView) error) error {
	snap := s.cfg.State.Snapshot()
	if snap.Revision < in.After {
		next, err := s.cfg.State.Wait(ctx, in.After-1)
		if err != nil {
			return err
		}
		snap = next
	}
	if _, err := viewApp(snap, in.App); err != nil {
		return err
	}
	var last []byte
	for {
		began := time.Now()
		v, err := s.appWithProblems(ctx, snap, in.App)
		if errors.Is(err, holdfast.ErrNotFound) {
			return nil
		}
		if last, err = emitChanged(v, last, emit); err != nil {
			return err
		}
		if snap, err = s.nextPaced(ctx, snap.Revision, began); err != nil {
			return err
		}
	}
}

// emitChanged emits v unless only its revision differs from the last value emitted.
func emitChanged(v api.AppView, last []byte, emit func(api.AppView) error) ([]byte, error) {
	same := v
	same.Revision = 0
	text, err := json.Marshal(same)
	if err != nil {
		return nil, err
	}
	if bytes.Equal(text, last) {
		return last, nil
	}
	return text, emit(v)
}

// nextPaced waits for a change, pauses, and returns the latest snapshot. The pause grows with the time that the last update, begun
// at began, took to send. Watching thousands of replicas then takes only a part of a core.
func (s *Server) nextPaced(ctx context.Context, after int64, began time.Time) (*store.Snapshot, error) {
	const longest = 2 * time.Second
	delay := min(max(watchPace, 3*time.Since(began)), longest)
	if _, err := s.cfg.State.Wait(ctx, after); err != nil {
		return nil, err
	}
	if pause.For(ctx, delay) != nil {
		return nil, ctx.Err()
	}
	return s.cfg.State.Snapshot(), nil
}
