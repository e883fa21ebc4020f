package server_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/server/servertest"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestDeployPullsAndPinsImages(t *testing.T) {
	a, ctx := servertest.Start(t), t.Context()
	probe := &holdfast.Probe{Exec: []string{"check"}, Interval: holdfast.Duration(time.Second), Retries: 3}
	img := api.Image{Name: "db:1", Digest: "sha256:" + digits, Health: holdfast.Health{Readiness: probe}, Volumes: []string{"/data"}}
	a.Images.Publish(img)
	deploy := func(image string, dryRun bool) (api.Changes, error) {
		return a.Client.Deploy(ctx, holdfast.Deployment{Name: "shop", Services: []holdfast.Spec{web(image, 1)}}, dryRun)
	}

	_, err := deploy("db:1", true)
	check(t, err)
	if _, err := a.Client.Image(ctx, "db:1"); !errors.Is(err, holdfast.ErrNotFound) {
		t.Errorf("a dry run pulled the image: %v", err)
	}
	_, err = deploy("absent:1", false)
	wantError(t, err, holdfast.ErrNotFound, "service web: pull absent:1")

	_, err = deploy("db:1", false)
	check(t, err)
	releases, err := a.Client.Releases(ctx, "shop", "web")
	check(t, err)
	if got := releases[0].Spec; got.Image != img.Pinned() || got.Health.Readiness == nil || !slices.Equal(got.ImageVolumes, img.Volumes) {
		t.Errorf("release has image %s, health %+v, volumes %v", got.Image, got.Health, got.ImageVolumes)
	}
	if held := a.Images.Held(); len(held) != 0 {
		t.Errorf("still held after the deployment: %v", held)
	}

	check(t, a.Client.Tag(ctx, "db:1", "db:stable"))
	if got, err := deploy("db:stable", false); err != nil || len(got.Changes) != 0 {
		t.Errorf("another tag of the same image changes %+v, %v", got, err)
	}
}

func TestDeployNoDeps(t *testing.T) {
	a, ctx := servertest.Start(t), t.Context()
	db := web("db:1", 1)
	db.Name, db.Routes = "db", nil
	_, err := a.Client.Deploy(ctx, holdfast.Deployment{Name: "shop", Services: []holdfast.Spec{db}}, false)
	check(t, err)

	spec := web("web:1", 1)
	spec.DependsOn = []holdfast.Dependency{{Service: "cache", Condition: "started"}, {Service: "db", Condition: "started"}}
	d := holdfast.Deployment{Name: "shop", Services: []holdfast.Spec{spec}, Others: []string{"cache", "db"}}
	_, err = a.Client.Deploy(ctx, d, false)
	wantError(t, err, holdfast.ErrInvalid, "cache")
	_, err = a.Client.DeployWith(ctx, d, api.DeployOptions{NoDeps: true})
	check(t, err)
	v, err := a.Client.Service(ctx, "shop", "web")
	check(t, err)
	if len(v.DependsOn) != 1 || v.DependsOn[0].Service != "db" {
		t.Errorf("dependencies are %+v, want only db", v.DependsOn)
	}
}

func TestDeployRecordsTheArchitecturesOfAllImages(t *testing.T) {
	a, ctx := servertest.Start(t), t.Context()
	a.Images.Publish(api.Image{Name: "web:1", Digest: "sha256:" + digits, Architectures: []string{"amd64", "arm64", "s390x"}})
	a.Images.Publish(api.Image{Name: "migrate:1", Digest: "sha256:" + digits[1:] + "f", Architectures: []string{"amd64", "arm64", "riscv64"}})
	spec := web("web:1", 1)
	spec.Hooks.PreStart = []holdfast.Hook{{Image: "migrate:1", Command: []string{"up"}}}
	_, err := a.Client.Deploy(ctx, holdfast.Deployment{Name: "shop", Services: []holdfast.Spec{spec}}, false)
	check(t, err)
	releases, err := a.Client.Releases(ctx, "shop", "web")
	check(t, err)
	if got := releases[0].Spec.Architectures; !slices.Equal(got, []string{"amd64", "arm64"}) {
		t.Errorf("architectures %q", got)
	}
}
