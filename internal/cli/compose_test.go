package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/holdfast/holdfast/internal/cli/clitest"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/internal/deploy"
	"github.com/holdfast/holdfast/internal/server/servertest"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// TestFlagsBeforeTheCommand checks that app selection flags work before and after the command name,
// and that -f has the right meaning in each position.
func TestFlagsBeforeTheCommand(t *testing.T) {
	r := newRig(t)
	r.deployed()
	load := r.env.Load
	var files []string
	r.env.Load = func(ctx context.Context, opt compose.Options) (*compose.Project, error) {
		files = opt.Files
		return load(ctx, opt)
	}
	for _, tt := range []struct{ args, files string }{
		{"-f a.yaml ps", "a.yaml"},
		{"-f a.yaml --file b.yaml --json ps --file c.yaml", "a.yaml b.yaml c.yaml"},
		{"--ansi never --progress plain -f a.yaml --profile x logs --tail 1 web", "a.yaml"},
		{"-f a.yaml rm -f", "a.yaml"},
		{"ps -f a.yaml", "a.yaml"},
	} {
		files = nil
		r.ok(strings.Fields(tt.args)...)
		if got := strings.Join(files, " "); got != tt.files {
			t.Errorf("holdfast %s read %q, want %q", tt.args, got, tt.files)
		}
	}
	r.agent.Put(t, &holdfast.App{Name: "other"})
	for _, args := range []string{"-p other ps", "--project-name other ps", "ps --project-name=other", "ps --app other"} {
		if out := r.ok(strings.Fields(args)...); strings.Contains(out, "web") {
			t.Errorf("holdfast %s shows another app:\n%s", args, out)
		}
	}
}

// TestAnyway checks that the no-op compatibility flags accept only the default behaviour.
func TestAnyway(t *testing.T) {
	r := newRig(t)
	r.deployed()
	for _, args := range []string{
		"up -y --quiet-pull --quiet-build --menu=false", "ps --orphans --no-trunc", "ps --orphans=true", "restart --no-deps web", "--compatibility ps",
	} {
		r.ok(strings.Fields(args)...)
	}
	got := r.run("ps", "--orphans=false")
	if want := `invalid argument "false" for "--orphans" flag: only true is supported (see holdfast ps --help)`; got.code != command.ExitUsage || lastMessage(got.errout) != want {
		t.Errorf("exit code %d: %s", got.code, got.errout)
	}
	if out := r.ok("up", "--help"); strings.Contains(out, "quiet-pull") {
		t.Error("help lists flags that change nothing")
	}
}

// TestGrace checks that --timeout applies to its own command and not to the next.
func TestGrace(t *testing.T) {
	r := newRig(t)
	r.deployed()
	grace := func() string {
		svc, ok := r.agent.Store.Snapshot().Services.Get(store.ServiceKey("arcade", "web"))
		if !ok || svc.Grace == nil {
			return ""
		}
		return svc.Grace.String()
	}
	for _, tt := range []struct{ args, want string }{
		{"stop -t 5 web", "5s"},
		{"start web", ""},
		{"restart --timeout 1m30s web", "1m30s"},
		{"restart web", ""},
		{"up -t 0 --force-recreate", "0s"},
		{"up --force-recreate", ""},
	} {
		if r.ok(strings.Fields(tt.args)...); grace() != tt.want {
			t.Errorf("after %s replicas have %q, want %q", tt.args, grace(), tt.want)
		}
	}
	r.ok("down", "-t", "1")
}

func TestUpNoDeps(t *testing.T) {
	r := newRig(t)
	r.agent.World.Run(t)
	r.project = arcade("nginx:1.27")
	r.project.Deployment.Services[1].DependsOn = []holdfast.Dependency{{Service: "api", Condition: "started"}}
	r.ok("up", "--no-deps", "web")
	if out := r.ok("ps", "--services"); out != "web\n" {
		t.Errorf("there are %q", out)
	}
	r.ok("up")
	r.project.Deployment.Services[0].Hostname = "changed"
	r.project.Deployment.Services[1].Hostname = "changed"
	r.ok("up", "-d", "--no-deps", "web")
	if out := r.ok("plan"); strings.Contains(out, "service web") || !strings.Contains(out, "service api") {
		t.Errorf("up --no-deps web left to do\n%s", out)
	}
}

func TestUpNoBuild(t *testing.T) {
	r := newRig(t)
	r.agent.World.Run(t)
	r.project = arcade("nginx:1.27")
	want := "service api: its image has not been built yet: leave out --no-build"
	if got := r.run("up", "--no-build"); got.code != command.ExitNotFound || lastMessage(got.errout) != want {
		t.Errorf("exit code %d: %s", got.code, got.errout)
	}
	r.ok("build")
	r.env.Build = func(context.Context, holdfast.ImageSource, deploy.BuildOptions) (deploy.Built, error) {
		return deploy.Built{}, errors.New("it is built")
	}
	r.ok("up", "--no-build")
	if out := r.ok("up", "--no-build", "-d"); out != "Nothing to change.\n" {
		t.Errorf("the same image again printed %q", out)
	}
}

func TestCreate(t *testing.T) {
	r := newRig(t)
	r.agent.World.Run(t)
	r.project = arcade("nginx:1.27")
	if out := r.ok("create"); !strings.Contains(out, "create release 1 of service web") {
		t.Errorf("create printed\n%s", out)
	}
	if out := r.ok("ps", "-q"); out != "" {
		t.Errorf("there run %q", out)
	}
	r.ok("start", "web")
	if out := r.ok("ps", "--services", "--status", "running"); out != "web\n" {
		t.Errorf("after start there are %q", out)
	}
	r.project = arcade("nginx:1.28")
	r.ok("up", "-d", "--no-recreate")
	if out := r.ok("plan"); !strings.Contains(out, "create release 2 of service web") {
		t.Errorf("up --no-recreate left to do\n%s", out)
	}
}

// TestPsForScripts checks the docker compose ps options that scripts use.
func TestPsForScripts(t *testing.T) {
	r := newRig(t)
	clitest.Trouble(t, r.agent)
	for _, tt := range []struct{ args, want string }{
		{"ps --services", "web\n"},
		{"ps --services -a", "report\nweb\n"},
		{"ps --services --filter status=running", "web\n"},
		{"ps --status exited -q", "arcade-report-1-gg\narcade-web-3-ff\n"},
		{"ps --status created --format {{.Name}}/{{.State}}", "arcade-web-3/created\n"},
		{"ps --status dead -q", ""},
	} {
		if got := r.ok(strings.Fields(tt.args)...); got != tt.want {
			t.Errorf("%s printed %q, want %q", tt.args, got, tt.want)
		}
	}
	clitest.Golden(t, "ps-format.txt", r.ok("ps", "-a", "--format", "json", "web")+r.ok("ps", "--format", `table {{.Service}}\t{{.Status}}\t{{.Ports}}`))
	for args, want := range map[string]string{
		"--filter health=good":   "--filter health=good: want status=STATUS",
		"--status fine":          "--status fine: want created, running, exited or unknown",
		"--format {{.Command}}":  "--format {{.Command}}: available fields: CreatedAt, ExitCode, Health, ID, Image, Name, Names, Ports, Project, Publishers, RunningFor, Service, State, Status",
		"--format {{.Name}}{{if": `--format {{.Name}}{{if: template: --format:1: unclosed action`,
	} {
		if got := r.run(append([]string{"ps"}, strings.Fields(args)...)...); got.code != command.ExitUsage || lastMessage(got.errout) != want {
			t.Errorf("ps %s: %d %s", args, got.code, got.errout)
		}
	}
}

// TestListsOfAnApp: ls, images, volumes, port and version, for people and for scripts.
func TestListsOfAnApp(t *testing.T) {
	r := newRig(t)
	r.deployed()
	r.vars["HOLDFAST_APP"] = "arcade"
	r.agent.Put(t, &holdfast.App{Name: "idle", Updated: servertest.Epoch})
	r.agent.Volumes.Add(api.VolumeInfo{Name: "arcade_data", App: "arcade", UsedBy: []string{"arcade-api-1-r1"}, Path: "/data"})
	r.agent.Volumes.Add(api.VolumeInfo{Name: "other", App: "other"})
	for _, tt := range []struct{ args, want string }{
		{"ls -q", "arcade\n"},
		{"ls -a -q", "arcade\nidle\n"},
		{"ls -a -q --filter name=dl", "idle\n"},
		{"ls --format json", `[{"Name":"arcade","Status":"running(3)","ConfigFiles":""}]` + "\n"},
		{"images -q web", "nginx:1.27\n"},
		{"images --format {{.Repository}}:{{.Tag}} api", "holdfast.local/arcade/api:built\n"},
		{"volumes -q", "arcade_data\n"},
		{"volumes -q web", ""},
		{"volumes --format json api", `{"Driver":"local","Mountpoint":"/data","Name":"arcade_data","Scope":"local"}` + "\n"},
		{"port web 80", "0.0.0.0:8080\n"},
		{"port --index 2 web 80", "0.0.0.0:8080\n"},
		{"port web 80 --json", `{
  "target": 80,
  "published": 8080,
  "hostIP": "0.0.0.0",
  "protocol": "tcp",
  "mode": "ingress"
}
`},
		{"version --short", "1.2.3\n"},
		{"version --format json", `{"version":"1.2.3"}` + "\n"},
		{"stats --no-stream --interval 100ms --format {{.PIDs}} api", "3\n"},
	} {
		if got := r.ok(strings.Fields(tt.args)...); got != tt.want {
			t.Errorf("%s printed %q, want %q", tt.args, got, tt.want)
		}
	}
	clitest.Golden(t, "lists.txt", r.ok("ls", "-a")+r.ok("images")+r.ok("volumes"))
	if got := r.run("port", "web", "443"); got.code != command.ExitNotFound || lastMessage(got.errout) != "service web publishes no port 443/tcp: published ports: 80/tcp" {
		t.Errorf("port that is not there: %d %s", got.code, got.errout)
	}
}

// TestWait checks that wait returns when the existing replicas exit, with the last one's exit code.
func TestWait(t *testing.T) {
	r := newRig(t)
	clitest.Trouble(t, r.agent)
	if got := r.run("wait", "report"); got.code != 0 || got.out != "arcade-report-1-gg exited with code 0\n" {
		t.Errorf("wait for what has ended: %d %q %s", got.code, got.out, got.errout)
	}
	r.agent.Put(t, &holdfast.Replica{ID: "arcade-api-1-zz", App: "arcade", Service: "api", Release: 1, Slot: 1, Node: "n1", Desired: holdfast.Run},
		&holdfast.Status{ID: "arcade-api-1-zz", State: holdfast.Running})
	done := make(chan result)
	go func() { done <- r.run("wait", "api") }()
	r.agent.Put(t, &holdfast.Status{ID: "arcade-api-1-zz", State: holdfast.Failed, ExitCode: 3})
	if got := <-done; got.code != 3 || got.out != "arcade-api-1-zz exited with code 3\n" {
		t.Errorf("wait for what runs: %d %q %s", got.code, got.out, got.errout)
	}
	if got := r.run("wait", "idle"); got.code != command.ExitNotFound {
		t.Errorf("wait for what never ran: %d %s", got.code, got.errout)
	}
}

func TestDownRemovesImages(t *testing.T) {
	for rmi, left := range map[string]string{"local": "mine:1\nnginx:1.27", "all": "mine:1"} {
		r := newRig(t)
		r.deployed()
		r.ok("image", "tag", "nginx:1.27", "mine:1")
		r.ok("down", "--rmi", rmi)
		if out := strings.TrimSpace(r.ok("image", "ls", "-q")); out != left {
			t.Errorf("--rmi %s leaves %q, want %q", rmi, out, left)
		}
	}
}

func TestBuildArgs(t *testing.T) {
	r := newRig(t)
	r.project = arcade("nginx:1.27")
	r.project.Sources["api"] = holdfast.ImageSource{Ref: "x/api", Name: "x/api", Build: &holdfast.BuildSource{Args: map[string]string{"A": "file", "B": "file"}}}
	r.vars["HERE"] = "env"
	build := r.env.Build
	var got holdfast.BuildSource
	r.env.Build = func(ctx context.Context, src holdfast.ImageSource, b deploy.BuildOptions) (deploy.Built, error) {
		got = *src.Build
		return build(ctx, src, b)
	}
	out := r.run("build", "-q", "--pull", "--build-arg", "A=flag", "--build-arg", "HERE")
	if out.code != 0 || out.errout != "" || !strings.HasPrefix(out.out, "x/api:built@sha256:") {
		t.Errorf("build printed %q and %q", out.out, out.errout)
	}
	if !got.Pull || got.NoCache || got.Args["A"] != "flag" || got.Args["B"] != "file" || got.Args["HERE"] != "env" {
		t.Errorf("it built %+v", got)
	}
}

func TestPush(t *testing.T) {
	r := newRig(t)
	r.project = arcade("nginx:1.27")
	if got := r.run("push"); got.code != command.ExitNotFound || !strings.Contains(got.errout, "no service of arcade has both a build section and an image: that names a registry") {
		t.Errorf("with nothing to push: %d %s", got.code, got.errout)
	}
	r.project.Sources["api"] = holdfast.ImageSource{Ref: "r.test/api", Name: "r.test/api:2", Build: &holdfast.BuildSource{Tags: []string{"absent/api"}}}
	if got := r.run("build", "--push"); got.code != command.ExitUsage || lastMessage(got.errout) != "push absent/api: the registry refuses it" {
		t.Errorf("refused: %d %s", got.code, got.errout)
	}
	r.ok("push", "--ignore-push-failures", "api")
	if got := strings.Join(r.agent.Images.Pushed(), " "); got != "r.test/api:2 r.test/api:2" {
		t.Errorf("pushed %s", got)
	}
}

// TestUpExitCodeFrom checks that up returns one service's output and exit code, and then stops only
// the services that it deployed.
func TestUpExitCodeFrom(t *testing.T) {
	r := newRig(t)
	r.project = arcade("nginx:1.27")
	r.vars["HOLDFAST_APP"] = "other"
	for app, service := range map[string]string{"other": "web", "arcade": "left"} {
		r.agent.Put(t, &holdfast.Service{App: app, Name: service, Release: 1},
			&holdfast.Release{App: app, Service: service, Number: 1, Spec: holdfast.Spec{Name: service, Mode: holdfast.Replicated}})
	}
	r.agent.Put(t, &holdfast.App{Name: "other"})
	const id = "arcade-api-1-x"
	r.agent.Logs.Write(id, servertest.Epoch, "stdout", "1 test failed")
	r.agent.Logs.End(id)
	go func() {
		for revision := int64(0); ; {
			snap, err := r.agent.Store.Wait(t.Context(), revision)
			if err != nil {
				return
			}
			revision = snap.Revision
			if _, there := snap.Services.Get(store.ServiceKey("arcade", "api")); there {
				break
			}
		}
		r.agent.Put(t, &holdfast.Replica{ID: id, App: "arcade", Service: "api", Release: 1, Slot: 1, Desired: holdfast.Run},
			&holdfast.Status{ID: id, State: holdfast.Failed, ExitCode: 7})
	}()
	got := r.run("up", "--abort-on-container-exit", "--exit-code-from", "api")
	if got.code != 7 || !strings.HasPrefix(got.out, "1 test failed\n") {
		t.Errorf("exit code %d, printed %q\n%s", got.code, got.out, got.errout)
	}
	for key, svc := range r.agent.Store.Snapshot().Services.All("") {
		if want := key == "arcade/api" || key == "arcade/web"; svc.Stopped != want {
			t.Errorf("%s: stopped is %t", key, svc.Stopped)
		}
	}
}

// TestWatch checks that changes are synced to current and future replicas, or rebuilt into a new
// image, as the rules say.
func TestWatch(t *testing.T) {
	r := newRig(t)
	r.agent.World.Run(t)
	r.project = arcade("nginx:1.27")
	builds := atomic.Int32{}
	r.env.Build = func(_ context.Context, src holdfast.ImageSource, _ deploy.BuildOptions) (deploy.Built, error) {
		return deploy.Built{Ref: src.Ref + ":built", Tar: io.NopCloser(strings.NewReader(fmt.Sprint(builds.Add(1))))}, nil
	}
	here, there := t.TempDir(), t.TempDir()
	put := func(name, text string) { // atomically, so that no batch sees a partial file
		t.Helper()
		made, name := filepath.Join(t.TempDir(), "made"), filepath.Join(here, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(made, []byte(text), 0o644), os.Rename(made, name)); err != nil {
			t.Fatal(err)
		}
	}
	put("web/old.js", "old")
	put("web/new/readme", "")
	put("api/main.go", "package main")
	if err := os.WriteFile(filepath.Join(there, "old.js"), nil, 0o644); err != nil { // where the stand-in for a replica's rm finds it
		t.Fatal(err)
	}
	r.project.Watch = map[string][]holdfast.WatchRule{
		"web": {{Path: filepath.Join(here, "web"), Action: "sync", Target: there, Include: []string{"**/*.js"}, Ignore: []string{"vendor"}}},
		"api": {{Path: filepath.Join(here, "api"), Action: "rebuild"}},
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	r.ctx = ctx
	s := r.onTerminal("--progress", "plain", "watch")
	s.await("watching the files of arcade")
	put("web/vendor/lib.js", "not for replicas")
	put("web/new/app.js", "new")
	s.await("arcade-web-1-r1: 1 file synced")
	s.await("arcade-web-2-r1: 1 file synced")
	if text, err := os.ReadFile(filepath.Join(r.agent.Files.Root, there, "new/app.js")); err != nil || string(text) != "new" {
		t.Errorf("the replica has %q, %v", text, err)
	}
	s.seen.Reset()
	if err := os.Remove(filepath.Join(here, "web/old.js")); err != nil {
		t.Fatal(err)
	}
	s.await("arcade-web-2-r1: 1 file synced")
	if _, err := os.Stat(filepath.Join(there, "old.js")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("what was deleted here is there: %v", err)
	}
	r.ok("scale", "web=3")
	s.await("arcade-web-3-r1: 2 files synced")
	if _, err := os.Stat(filepath.Join(r.agent.Files.Root, there, "vendor")); err == nil {
		t.Error("what is ignored was synced")
	}
	put("api/main.go", "package main // changed")
	s.await("api: 1 of 1 ready, release 2 done")
	cancel()
	if code := s.end(); code != command.ExitInterrupted {
		t.Errorf("exit code %d", code)
	}
}

// TestWatchRules checks that unsupported rules are rejected before watching starts.
func TestWatchRules(t *testing.T) {
	r := newRig(t)
	r.deployed()
	rule := holdfast.WatchRule{Path: "/src", Action: "sync+restart", Target: "/src"}
	r.project.Deployment.Services[0].Mounts = []holdfast.Mount{{Type: "bind", Source: "/mounted", Target: "/app"}}
	for _, tt := range []struct {
		watch map[string][]holdfast.WatchRule
		want  string
	}{
		{nil, "nothing to watch: no service of arcade has develop.watch"},
		{
			map[string][]holdfast.WatchRule{"web": {rule}},
			"service web: develop.watch: sync+restart /src: the service has no build section: mount the files, and use restart",
		},
		{map[string][]holdfast.WatchRule{"api": {{Path: "/nosuch", Action: "rebuild"}}}, "watch /nosuch: lstat /nosuch: no such file or directory"},
		{map[string][]holdfast.WatchRule{"api": {{Path: "/mounted/src", Action: "sync", Target: "/src"}}}, "nothing to watch: no service of arcade has develop.watch"},
	} {
		r.project.Watch = tt.watch
		if got := r.run("watch", "--no-up"); got.code == 0 || lastMessage(got.errout) != tt.want {
			t.Errorf("exit code %d: %s", got.code, got.errout)
		}
	}
}
