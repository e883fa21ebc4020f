// Package engine runs replicas as pods. The planner still decides which replicas exist, and so rolls out, rolls back, scales and
// fails over as it does natively. Kubernetes schedules the pods, starts them, and replaces them even while Holdfast is down.
//
// The leader runs Engine.Lead. Every member serves the API with Engine, which implements server.Engine, and with Volumes.
// docs/design/decisions/kubernetes-engine.md has the design.
package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path"
	"slices"
	"sync"

	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/internal/container/logs"
	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/internal/kube/client"
	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Images is the members' image store. References are pinned to a digest.
type Images interface {
	// Inspect returns an image and those of files that it has. It first copies the image to this member if necessary.
	Inspect(ctx context.Context, ref string, files ...string) (image.Image, image.Details, error)
	// PushAs uploads an image under another name.
	PushAs(ctx context.Context, ref, name string) error
}

// Config configures an Engine. All fields are required, except PeerLogs.
type Config struct {
	Settings render.Settings
	Client   *client.Client
	State    *store.Store
	Images   Images
	LogDir   string // where the last output of failed replicas is kept
	// PeerLogs returns the output that another member has kept of a failed replica.
	PeerLogs func(ctx context.Context, r *holdfast.Replica) []logs.Entry
	Log      *slog.Logger
}

// Engine is safe for concurrent use.
type Engine struct {
	Config
	images sync.Map // render.Image by imageKey
}

// New returns an Engine.
func New(cfg Config) *Engine { return &Engine{Config: cfg} }

// Admit implements server.Engine. Whether Kubernetes accepts the objects shows in the replicas' statuses.
func (e *Engine) Admit(ctx context.Context, d *holdfast.Deployment, dryRun bool) error {
	if err := e.Settings.CheckNamespace(d.Name); err != nil {
		return err
	}
	if other := appOf(e.State.Snapshot(), render.Label(d.Name)); other != "" && other != d.Name {
		return holdfast.Errorf(holdfast.ErrConflict, "the apps %s and %s would share the namespace %s: choose another name with --app", d.Name, other, render.Label(other))
	}
	if err := e.checkVolumes(ctx, d); err != nil {
		return err
	}
	if err := e.checkRuntimeClass(ctx, d); err != nil {
		return err
	}
	in := render.Input{App: *d, Engine: &e.Settings, Images: map[string]render.Image{}}
	for i := 0; i < len(d.Services) && !dryRun; i++ {
		if err := e.resolveImages(ctx, in.Images, &d.Services[i]); err != nil {
			return fmt.Errorf("service %s: %w", d.Services[i].Name, err)
		}
	}
	var problems []error
	for _, f := range render.Check(in) {
		if f.Severity != render.Note && !(dryRun && f.NeedsImage) {
			problems = append(problems, f.Err())
		}
	}
	if len(problems) > 0 || dryRun || e.Settings.Registry == "" {
		return errors.Join(problems...)
	}
	for ref := range in.Images {
		img, _, err := e.Images.Inspect(ctx, ref)
		if err == nil && img.Imported {
			err = e.Images.PushAs(ctx, ref, e.repository(ref)+":"+img.Manifest[len("sha256:"):][:16])
		}
		if err != nil {
			return fmt.Errorf("push to %s with the installation's --pull-secret: %w", e.Settings.Registry, err)
		}
	}
	return nil
}

// checkRuntimeClass refuses virtual machines if the cluster lacks their RuntimeClass.
func (e *Engine) checkRuntimeClass(ctx context.Context, d *holdfast.Deployment) error {
	for i := range d.Services {
		class := e.Settings.Options.RuntimeClass(&d.Services[i])
		if class == nil {
			continue
		}
		_, err := client.Get[client.Metadata](ctx, e.Client, client.Ref{Kind: "RuntimeClass", Name: *class})
		if errors.Is(err, holdfast.ErrNotFound) {
			return holdfast.Errorf(holdfast.ErrConflict, "service %s has isolation vm, but the cluster has no RuntimeClass %s: "+
				"install Kata Containers, or name another class with holdfast kube install --vm-runtime-class", d.Services[i].Name, *class)
		} else if err != nil {
			return fmt.Errorf("service %s: read RuntimeClass %s: %w", d.Services[i].Name, *class, err)
		}
	}
	return nil
}

// appOf returns the app that runs in a namespace or has volumes there, or "".
func appOf(snap *store.Snapshot, namespace string) string {
	for _, app := range appsWithData(snap) {
		if render.Label(app) == namespace {
			return app
		}
	}
	return ""
}

// appsWithData returns the sorted names of the apps that are deployed or have left volumes.
func appsWithData(snap *store.Snapshot) (apps []string) {
	for name := range snap.Apps.All("") {
		apps = append(apps, name)
	}
	for _, o := range snap.Owners.All("") {
		if _, bound := snap.VolumeBindings.Get(o.Volume); bound {
			apps = append(apps, o.App)
		}
	}
	slices.Sort(apps)
	return slices.Compact(apps)
}

// RepositoryName returns the name, without a registry, under which nodes pull an image that no public registry has.
func RepositoryName(ref string) string {
	parsed, _ := image.ParseRef(ref) // the store has it
	return render.Label(parsed.Path())
}

func (e *Engine) repository(ref string) string {
	return path.Join(cmp.Or(e.Settings.Registry, fmt.Sprint("127.0.0.1:", e.Settings.RelayPort)), RepositoryName(ref))
}

type imageKey struct {
	ref      string
	accounts bool
}

// resolveImages adds the images of spec to known.
func (e *Engine) resolveImages(ctx context.Context, known map[string]render.Image, spec *holdfast.Spec) error {
	for _, ref := range spec.ImageRefs() {
		key := imageKey{*ref, render.NamesUsers(spec) || known[*ref].Passwd != nil}
		if cached, ok := e.images.Load(key); ok {
			known[*ref] = cached.(render.Image)
			continue
		}
		var files []string
		if key.accounts {
			files = render.AccountFiles
		}
		img, details, err := e.Images.Inspect(ctx, *ref, files...)
		if err != nil {
			return err
		}
		resolved := render.Image{
			Ref: *ref, Config: details.Config, Health: compose.ImageHealth(details.Config),
			Passwd: details.Files[render.AccountFiles[0]], Group: details.Files[render.AccountFiles[1]],
		}
		if img.Imported {
			resolved.Ref = e.repository(*ref) + "@" + img.Manifest
		}
		known[*ref] = resolved
		e.images.Store(key, resolved)
	}
	return nil
}

// input returns an app as the renderer takes it. Each service has its desired release, unless instead is one of its own.
func (e *Engine) input(ctx context.Context, snap *store.Snapshot, app *holdfast.App, instead *holdfast.Release) (render.Input, error) {
	in := render.Input{Engine: &e.Settings, Images: map[string]render.Image{}, App: holdfast.Deployment{Name: app.Name, Networks: app.Networks, Volumes: app.Volumes}}
	for _, svc := range snap.Services.All(app.Name + "/") {
		release, ok := snap.ReleaseOf(svc)
		if instead != nil && instead.Service == svc.Name {
			release, ok = instead, true
		}
		if !ok {
			continue
		}
		spec := release.Spec
		spec.Replicas, spec.PullPolicy = svc.DesiredReplicas(&spec), "" // a digest never needs a second pull
		if db := snap.DatabaseOf(app.Name, svc.Name); db != nil && db.Port != 0 {
			spec.Expose = append(slices.Clip(spec.Expose), fmt.Sprint(db.Port))
		}
		if err := e.resolveImages(ctx, in.Images, &spec); err != nil {
			return in, err
		}
		for _, m := range spec.Files {
			if f, ok := snap.File(app.Name, m.Name, m.Digest); ok {
				in.App.Files = append(in.App.Files, *f)
			}
		}
		in.App.Services = append(in.App.Services, spec)
	}
	return in, nil
}

// sharedObjects returns the objects of an app that belong to no replica.
func (e *Engine) sharedObjects(ctx context.Context, snap *store.Snapshot, app *holdfast.App) ([]render.Object, error) {
	in, err := e.input(ctx, snap, app, nil)
	if err != nil {
		return nil, err
	}
	objects := render.Shared(in)
	if e.Settings.Options.PullSecret == "" {
		return objects, nil
	}
	login, err := os.ReadFile(path.Join(render.LoginDir, "config.json"))
	return append(objects, e.Settings.PullSecret(render.Label(app.Name), login)), err
}
