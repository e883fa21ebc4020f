package cli

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/internal/deploy"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// needy is a project whose one service needs images of every kind.
func needy() *compose.Project {
	p := arcade("nginx:1.27")
	web := &p.Deployment.Services[1]
	web.Hooks.PreStart = []holdfast.Hook{{Image: "migrate:1", Command: []string{"up"}}, {Command: []string{"true"}}}
	web.Mounts = []holdfast.Mount{{Type: "image", Source: "assets:1", Target: "/a"}, {Type: "image", Source: "holdfast.local/arcade/api", Target: "/b"}}
	build := &holdfast.BuildSource{Tags: []string{"arcade/api:latest"}}
	p.Sources["api"] = holdfast.ImageSource{Ref: "holdfast.local/arcade/api", Name: "holdfast.local/arcade/api", Build: build}
	return p
}

// TestUpGetsAllImages: those of hooks and mounts too, each pinned, and held until the release is stored.
func TestUpGetsAllImages(t *testing.T) {
	r := newRig(t)
	r.agent.World.Run(t)
	r.project = needy()
	r.ok("up")
	releases, err := r.agent.Client.Releases(t.Context(), "arcade", "web")
	if err != nil {
		t.Fatal(err)
	}
	spec := releases[0].Spec
	for _, tt := range []struct{ got, name string }{
		{spec.Image, "nginx:1.27"},
		{spec.Hooks.PreStart[0].Image, "migrate:1"},
		{spec.Mounts[0].Source, "assets:1"},
		{spec.Mounts[1].Source, "holdfast.local/arcade/api:built"},
	} {
		if name, digest, ok := strings.Cut(tt.got, "@sha256:"); !ok || name != tt.name || len(digest) != 64 {
			t.Errorf("the release names %s, want %s pinned", tt.got, tt.name)
		}
	}
	if spec.Hooks.PreStart[1].Image != "" {
		t.Errorf("a hook of the service's own image names %s", spec.Hooks.PreStart[1].Image)
	}
	built, err := r.agent.Client.Image(t.Context(), "holdfast.local/arcade/api:built")
	if err != nil {
		t.Fatal(err)
	}
	if tagged, err := r.agent.Client.Image(t.Context(), "arcade/api:latest"); err != nil || tagged.Digest != built.Digest {
		t.Errorf("the tag names %+v, %v", tagged, err)
	}
	if held := r.agent.Images.Held(); len(held) != 0 {
		t.Errorf("still held after the deploy: %v", held)
	}
}

// TestImagesHeldUntilDeployed checks that images stay pinned when the deploy is rejected, so that a
// retry can use them.
func TestImagesHeldUntilDeployed(t *testing.T) {
	r := newRig(t)
	r.project = needy()
	r.project.Deployment.Services[1].DependsOn = []holdfast.Dependency{{Service: "absent", Condition: "started"}}
	if got := r.run("up"); got.code != command.ExitUsage {
		t.Fatalf("exit code %d: %s", got.code, got.errout)
	}
	if held := r.agent.Images.Held(); len(held) != 4 {
		t.Errorf("held are %v, want four images", held)
	}
	r.ok("image", "pull", "other:1")
	if held := r.agent.Images.Held(); len(held) != 4 {
		t.Errorf("an image pulled by hand is held: %v", held)
	}
}

func TestRegistryCredentials(t *testing.T) {
	r := newRig(t)
	r.agent.World.Run(t)
	r.project = arcade("private.test/web:1")
	r.env.Credentials = func(_ context.Context, ref string) (api.RegistryAuth, error) {
		if strings.HasPrefix(ref, "private.test/") {
			return api.RegistryAuth{Username: "ada", Password: "enigma"}, nil
		}
		return api.RegistryAuth{}, errors.New("no helper docker-credential-x")
	}
	got := r.run("up")
	if got.code != 0 || strings.Contains(got.out+got.errout, "enigma") {
		t.Errorf("exit code %d\n%s%s", got.code, got.out, got.errout)
	}
	if auth := r.agent.Images.Auth("private.test/web:1"); auth.Username != "ada" || auth.Password != "enigma" {
		t.Error("the credentials did not arrive")
	}
	got = r.run("image", "pull", "nginx:1.27")
	const note = "note: pull nginx:1.27 without your credentials: no helper docker-credential-x"
	if got.code != 0 || !strings.Contains(got.errout, note) {
		t.Errorf("exit code %d\n%s", got.code, got.errout)
	}
}

func TestImageTag(t *testing.T) {
	r := newRig(t)
	r.ok("image", "pull", "nginx:1.27")
	if out := r.ok("image", "tag", "nginx:1.27", "web:stable"); !strings.HasPrefix(out, "web:stable@sha256:") {
		t.Errorf("tag printed %q", out)
	}
	if got := r.run("image", "tag", "none:1", "web:stable"); got.code != command.ExitNotFound {
		t.Errorf("tag of no image: %d %s", got.code, got.errout)
	}
}

// TestOneMissingImageStopsTheOthers checks that only the missing image is reported as failed.
func TestOneMissingImageStopsTheOthers(t *testing.T) {
	r := newRig(t)
	r.project = arcade("nginx:1.27")
	r.project.Sources = map[string]holdfast.ImageSource{"api": {Ref: "slow"}, "web": {Ref: "bad"}}
	begun := make(chan struct{})
	r.env.Build = func(ctx context.Context, src holdfast.ImageSource, _ deploy.BuildOptions) (deploy.Built, error) {
		if src.Ref == "bad" {
			<-begun
			return deploy.Built{}, holdfast.Errorf(holdfast.ErrInvalid, "no source")
		}
		close(begun)
		<-ctx.Done()
		return deploy.Built{}, context.Cause(ctx)
	}
	got := r.run("up")
	if got.code != command.ExitUsage || !strings.Contains(got.errout, "build api: stopped") || !strings.Contains(got.errout, "build web: failed") {
		t.Errorf("exit code %d\n%s", got.code, got.errout)
	}
}

// TestEqualImagesAreBuiltOnce: five services of one Dockerfile are one build.
func TestEqualImagesAreBuiltOnce(t *testing.T) {
	r := newRig(t)
	r.agent.World.Run(t)
	r.project = arcade("nginx:1.27")
	src := holdfast.ImageSource{Ref: "shop/app", Name: "shop/app", Build: &holdfast.BuildSource{Context: "/src"}}
	r.project.Sources = map[string]holdfast.ImageSource{"api": src, "web": src}
	build, builds := r.env.Build, atomic.Int32{}
	r.env.Build = func(ctx context.Context, src holdfast.ImageSource, b deploy.BuildOptions) (deploy.Built, error) {
		builds.Add(1)
		return build(ctx, src, b)
	}
	r.ok("up")
	if builds.Load() != 1 {
		t.Errorf("%d builds", builds.Load())
	}
}

// breakFirstUpload puts a proxy before the agent that closes the connection during the first image upload.
func (r *rig) breakFirstUpload() {
	socket := filepath.Join(filepath.Dir(r.agent.Socket), "p")
	l, err := net.Listen("unix", socket)
	if err != nil {
		r.t.Fatal(err)
	}
	agent := &httputil.ReverseProxy{
		Rewrite:   func(r *httputil.ProxyRequest) { r.SetURL(&url.URL{Scheme: "http", Host: "agent"}) },
		Transport: &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", r.agent.Socket) }},
	}
	var broken atomic.Bool
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if strings.HasSuffix(req.URL.Path, "/import") && !broken.Swap(true) {
			req.Body.Read(make([]byte, 1))
			panic(http.ErrAbortHandler)
		}
		agent.ServeHTTP(w, req)
	})}
	go server.Serve(l)
	r.t.Cleanup(func() { server.Close() })
	r.vars["HOLDFAST_SOCKET"] = socket
}

func TestUpRepeatsAnInterruptedUpload(t *testing.T) {
	r := newRig(t)
	r.agent.World.Run(t)
	r.project = needy()
	if err := os.WriteFile("image.tar", []byte("the whole image"), 0o600); err != nil {
		t.Fatal(err)
	}
	r.env.Build = func(_ context.Context, src holdfast.ImageSource, _ deploy.BuildOptions) (deploy.Built, error) {
		tar, err := os.Open("image.tar")
		return deploy.Built{Ref: src.Ref + ":built", Tar: tar}, err
	}
	r.breakFirstUpload()
	r.ok("up")
	if img, err := r.agent.Client.Image(t.Context(), "holdfast.local/arcade/api:built"); err != nil || img.SizeBytes != int64(len("the whole image")) {
		t.Errorf("the agent has %+v, %v", img, err)
	}
}

func TestInterruptedUploadFromAPipeIsExplained(t *testing.T) {
	r := newRig(t)
	r.env.Stdin = strings.NewReader("an image")
	r.breakFirstUpload()
	if got := r.run("image", "import", "-", "tools:1"); got.code == 0 || !strings.Contains(got.errout, "the image upload was interrupted") {
		t.Errorf("%+v", got)
	}
}
