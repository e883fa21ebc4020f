package server

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/validate"
)

func (s *Server) routeApps() {
	const tag = "apps"
	handle(s, operation("GET /v1/apps", "list-apps", tag, "List the apps with their services and replicas"),
		func(ctx context.Context, _ *struct{}) ([]api.AppView, error) {
			apps := seen(ctx, viewApps(s.cfg.State.Snapshot()), func(c caller, a api.AppView) bool { return c.sees(a.Name) })
			problems := s.cfg.Problems(ctx)
			for i := range apps {
				explain(apps[i].Services, problems)
				callerIn(ctx).shownApp(&apps[i])
			}
			return apps, nil
		})
	handle(s, operation("GET /v1/apps/{app}", "get-app", tag, "One app with its services and replicas"),
		func(ctx context.Context, in *AppPath) (api.AppView, error) {
			return s.explainedApp(ctx, s.cfg.State.Snapshot(), in.App)
		})
	handleStream(s, operation("GET /v1/apps/{app}/watch", "watch-app", tag,
		"The app now and after each change; ends when the app is gone"), s.watchApp)
	handleStream(s, operation("POST /v1/apps/{app}/rollout/watch", "watch-rollout", tag,
		"Watch an app, with the verdict on a change to it"), s.watchRollout)
	handle(s, operation("PUT /v1/apps/{app}", "deploy-app", tag, "Deploy: make the app what the body says"), s.deploy)
	handle(s, operation("DELETE /v1/apps/{app}", "remove-app", tag, "Take the app down; returns before it is gone"), s.down)
	handleStream(s, operation("GET /v1/apps/{app}/logs", "logs", tag,
		"What the app's replicas wrote, merged in the order of time"), s.appLogs)
}

// AppPath is the part of a path that names an app.
type AppPath struct {
	App string `path:"app" maxLength:"63" doc:"Name of the app"`
}

type deployInput struct {
	AppPath
	DryRun bool `query:"dryRun" doc:"Only say what would change"`
	Body   holdfast.Deployment
}

func (s *Server) deploy(ctx context.Context, in *deployInput) (api.Changes, error) {
	if in.Body.Name != in.App {
		return api.Changes{}, holdfast.Errorf(holdfast.ErrInvalid, "deployment of app %q sent to app %q", in.Body.Name, in.App)
	}
	if err := validate.Check(&in.Body); err != nil {
		return api.Changes{}, err
	}
	if err := s.mayMount(ctx, callerIn(ctx), in.Body.Volumes); err != nil {
		return api.Changes{}, err
	}
	if err := s.mayUseImages(ctx, imagesOf(in.Body)...); err != nil {
		return api.Changes{}, err
	}
	if err := s.useImages(ctx, &in.Body); err != nil {
		return api.Changes{}, err
	}
	if err := s.surveyMounts(ctx, &in.Body); err != nil {
		return api.Changes{}, err
	}
	in.Body.SessionKeys = sessionKeys(in.Body.Services)
	out, err := s.commit(ctx, in.DryRun, func(snap *store.Snapshot, now time.Time) ([]plan.Action, error) {
		if err := mayDeploy(snap, callerIn(ctx), &in.Body); err != nil {
			return nil, err
		}
		return plan.Deploy(snap, in.Body, now)
	})
	if err == nil && !in.DryRun {
		s.cfg.Images.Settle(imagesOf(in.Body))
	}
	return out, err
}

// sessionKeys makes a password for the key space of each service that may need one.
func sessionKeys(specs []holdfast.Spec) map[string]string {
	keys := map[string]string{}
	for i := range specs {
		if specs[i].Sessions.NeedSecret() {
			keys[specs[i].Name] = rand.Text()
		}
	}
	return keys
}

// useImages gives services what their images bring along. One that is not here brings nothing.
func (s *Server) useImages(ctx context.Context, d *holdfast.Deployment) error {
	for i := range d.Services {
		spec := &d.Services[i]
		img, err := s.cfg.Images.Get(ctx, spec.Image)
		if err != nil && !errors.Is(err, holdfast.ErrNotFound) {
			return fmt.Errorf("service %s: %w", spec.Name, err)
		}
		spec.ImageVolumes = img.Volumes
		useHealth(spec, img.Health)
	}
	return nil
}

// useHealth gives a service that names no health check the one of its image, and one that adjusts it what it leaves open.
// Jobs have none: they are well when they end well.
func useHealth(spec *holdfast.Spec, image holdfast.Health) {
	h := &spec.Health
	none := *h == holdfast.Health{}
	if !none && !adjusts(h.Readiness) && !adjusts(h.Liveness) || none && spec.Mode == holdfast.Job {
		return
	}
	if none {
		*h = image
	}
	h.Readiness, h.Liveness = adjusted(h.Readiness, image.Readiness), adjusted(h.Liveness, image.Liveness)
	if p := h.Readiness; p != nil {
		need := p.StartPeriod + holdfast.Duration(p.Retries)*p.Interval
		spec.Update.Deadline, spec.Rollback.Deadline = max(spec.Update.Deadline, need), max(spec.Rollback.Deadline, need)
	}
}

// adjusts reports whether p says how to ask, and not what: that is the image's.
func adjusts(p *holdfast.Probe) bool {
	return p != nil && p.HTTP == nil && p.TCP == 0 && len(p.Exec) == 0
}

// adjusted is p with what it leaves open as in the image's; nil when the image has none that it could adjust.
func adjusted(p, image *holdfast.Probe) *holdfast.Probe {
	switch {
	case !adjusts(p):
		return p
	case image == nil:
		return nil
	}
	out := *image
	out.Interval, out.Timeout = cmp.Or(p.Interval, out.Interval), cmp.Or(p.Timeout, out.Timeout)
	out.StartPeriod, out.StartInterval = cmp.Or(p.StartPeriod, out.StartPeriod), cmp.Or(p.StartInterval, out.StartInterval)
	out.Retries = cmp.Or(p.Retries, out.Retries)
	return &out
}

// imagesOf lists all images that a deployment names.
func imagesOf(d holdfast.Deployment) []string {
	var refs []string
	for i := range d.Services {
		for _, ref := range d.Services[i].ImageRefs() {
			refs = append(refs, *ref)
		}
	}
	return refs
}

type downInput struct {
	AppPath
	DryRun bool `query:"dryRun" doc:"Only say what would change"`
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

// explainedApp is an app with what keeps clients from its services.
func (s *Server) explainedApp(ctx context.Context, snap *store.Snapshot, name string) (api.AppView, error) {
	v, err := viewApp(snap, name)
	explain(v.Services, s.cfg.Problems(ctx))
	callerIn(ctx).shownApp(&v)
	return v, err
}

// watchPace bounds how often a watched app is sent: a big app changes hundreds of times a second while it starts.
const watchPace = 50 * time.Millisecond

type watchInput struct {
	AppPath
	After int64 `query:"after" doc:"Send nothing older than the first snapshot of this revision or above"`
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
		v, err := s.explainedApp(ctx, snap, in.App)
		if errors.Is(err, holdfast.ErrNotFound) {
			return nil
		}
		if last, err = emitChanged(v, last, emit); err != nil {
			return err
		}
		if snap, err = s.nextPaced(ctx, snap.Revision); err != nil {
			return err
		}
	}
}

// emitChanged emits v unless it is what was emitted last, but for its revision.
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

// nextPaced waits for a change, and then for the pace, and returns what is there by then.
func (s *Server) nextPaced(ctx context.Context, after int64) (*store.Snapshot, error) {
	if _, err := s.cfg.State.Wait(ctx, after); err != nil {
		return nil, err
	}
	pace := time.NewTimer(watchPace)
	defer pace.Stop()
	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-pace.C:
		return s.cfg.State.Snapshot(), nil
	}
}
