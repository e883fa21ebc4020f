package cli

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/cli/clitest"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/internal/deploy"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/server/servertest"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestUpDryRun(t *testing.T) {
	r := newRig(t)
	r.project = arcade("nginx:1.27")
	out := r.ok("plan")
	clitest.Golden(t, "plan.txt", out)
	// The IDs are made up of the revision, which what is sent to the agent raises: it is recorded.
	ids := regexp.MustCompile(`(arcade-\w+-\d)-\w{6}`)
	if dry := r.ok("up", "--dry-run"); ids.ReplaceAllString(dry, "$1") != ids.ReplaceAllString(out, "$1") {
		t.Errorf("up --dry-run printed %q", dry)
	}
	if out := r.ok("ps", "-p", "none", "--json", "--help"); out == "" {
		t.Error("no help")
	}
	apps, err := r.agent.Client.Apps(t.Context())
	if err != nil || len(apps) != 0 {
		t.Errorf("a dry run deployed %v, %v", apps, err)
	}
	r.agent.World.Run(t)
	r.ok("up")
	if out := r.ok("plan"); out != "Nothing would change.\n" {
		t.Errorf("plan of what is there printed %q", out)
	}
}

func TestUpPinsImages(t *testing.T) {
	r := newRig(t)
	r.deployed()
	v, err := r.agent.Client.App(t.Context(), "arcade")
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range v.Services {
		name, digest, ok := strings.Cut(s.Image, "@sha256:")
		if !ok || len(digest) != 64 || name != map[string]string{"api": "holdfast.local/arcade/api:built", "web": "nginx:1.27"}[s.Name] {
			t.Errorf("image of %s is %s", s.Name, s.Image)
		}
	}
}

func TestUpProgressLog(t *testing.T) {
	r := newRig(t)
	r.agent.World.Run(t)
	r.project = arcade("nginx:1.27")
	log := r.run("up").errout
	for _, want := range []string{
		"build api: done in 0s, 32 B", "pull nginx:1.27: done in 0s, 1.0 KiB",
		"api: 1 of 1 ready, release 1 done", "web.2 (release 1): ready after 0s", "web: 2 of 2 ready, release 1 done",
	} {
		if !strings.Contains(log, want) {
			t.Errorf("the log lacks %q:\n%s", want, log)
		}
	}
	again := r.run("up", "--force-recreate").errout
	if strings.Contains(again, "(release 1): ready") {
		t.Errorf("the second log tells of what was there:\n%s", again)
	}
}

func TestUpFailures(t *testing.T) {
	for _, tt := range []struct {
		name  string
		setup func(r *rig)
		args  []string
		code  int
		text  string
	}{
		{
			"refused", func(r *rig) {
				r.project.Deployment.Services[0].Image = "x"
				r.project.Deployment.Services[1].Image = "absent/web"
			},
			nil, command.ExitNotFound, "service web: pull absent/web: the registry has no such image",
		},
		{
			"never pulled", func(r *rig) {}, []string{"--pull", "never"}, command.ExitNotFound, "service web: no image nginx:1.27",
		},
		{
			"rolled back", func(r *rig) { r.agent.World.Fail("web", "exit code 1 at once") }, nil, command.ExitRollout,
			"service web was rolled back to release 0: exit code 1 at once",
		},
		{
			"build", func(r *rig) { r.project.Sources["api"] = holdfast.ImageSource{Ref: "bad"} }, nil, command.ExitUsage,
			"service api: build bad: no source",
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			r := newRig(t)
			r.project = arcade("nginx:1.27")
			build := r.env.Build
			r.env.Build = func(ctx context.Context, src holdfast.ImageSource, b deploy.BuildOptions) (deploy.Built, error) {
				if src.Ref == "bad" {
					return deploy.Built{}, holdfast.Errorf(holdfast.ErrInvalid, "build bad: no source")
				}
				return build(ctx, src, b)
			}
			tt.setup(r)
			r.agent.World.Run(t)
			got := r.run(append([]string{"up"}, tt.args...)...)
			if got.code != tt.code || lastMessage(got.errout) != tt.text {
				t.Errorf("exit code %d, want %d\n%s", got.code, tt.code, got.errout)
			}
		})
	}
}

func TestUpTimeout(t *testing.T) {
	r := newRig(t) // no simulated nodes, so nothing becomes ready
	r.project = arcade("nginx:1.27")
	got := r.run("up", "--wait-timeout", "100ms")
	const want = "not done after 100ms (--wait-timeout); the rollout continues: holdfast ps, holdfast events -f"
	if got.code != command.ExitRollout || lastMessage(got.errout) != want {
		t.Errorf("exit code %d\n%s", got.code, got.errout)
	}
	if got := r.run("up", "--detach", "--wait-timeout", "100ms"); got.code != command.ExitRollout {
		t.Errorf("detached, though nothing has started: exit code %d\n%s", got.code, got.errout)
	}
}

// TestUpStartsAnAgent: no agent answers, so one is started, and up goes on as soon as it answers.
func TestUpStartsAnAgent(t *testing.T) {
	r := newRig(t)
	r.agent.World.Run(t)
	r.project = arcade("nginx:1.27")
	run := filepath.Join(t.TempDir(), "run")
	r.vars["HOLDFAST_SOCKET"] = filepath.Join(run, "api.sock")
	var args []string
	r.env.Spawn = func(a []string, logFile string) (command.Spawned, error) {
		args = a
		srv, err := server.New(r.agent.Config())
		if err != nil {
			return command.Spawned{}, err
		}
		l, err := server.Listen(filepath.Join(run, "api.sock"))
		if err != nil {
			return command.Spawned{}, err
		}
		go srv.Serve(t.Context(), l)
		return command.Spawned{PID: 77, Done: make(chan error)}, os.WriteFile(logFile, nil, 0o600)
	}
	got := r.run("up")
	if got.code != 0 || strings.Join(args, " ") != "agent --run "+run {
		t.Errorf("exit code %d, agent started with %v\n%s", got.code, args, got.errout)
	}
	for _, want := range []string{"started one in the background (pid 77, log " + run + "/agent.log)", "does not start at boot"} {
		if !strings.Contains(got.errout, want) {
			t.Errorf("up does not say %q:\n%s", want, got.errout)
		}
	}
}

func TestUpAgentThatEnds(t *testing.T) {
	r := newRig(t)
	r.project = arcade("nginx:1.27")
	run := filepath.Join(t.TempDir(), "run")
	r.vars["HOLDFAST_SOCKET"] = filepath.Join(run, "api.sock")
	r.env.Spawn = func(_ []string, logFile string) (command.Spawned, error) {
		done := make(chan error, 1)
		done <- errors.New("exit status 2")
		return command.Spawned{PID: 77, Done: done}, os.WriteFile(logFile, []byte("level=ERROR msg=\"no space\"\n"), 0o600)
	}
	got := r.run("up")
	want := "the agent exited during startup (exit status 2); last lines of " + run + "/agent.log:\n  level=ERROR msg=\"no space\""
	if got.code != command.ExitUnavailable || lastMessage(got.errout) != want {
		t.Errorf("exit code %d\n%s", got.code, got.errout)
	}
}

func TestDownDeletesVolumes(t *testing.T) {
	r := newRig(t)
	r.project = arcade("nginx:1.27")
	r.project.Deployment.Volumes = map[string]holdfast.Volume{
		"data": {Name: "arcade_data"}, "shared": {Name: "shared", External: true}, "never": {Name: "arcade_never"},
	}
	r.agent.World.Run(t)
	r.ok("up")
	r.agent.Volumes.Add(api.VolumeInfo{Name: "arcade_data"})
	r.agent.Volumes.Add(api.VolumeInfo{Name: "shared"})
	clitest.Golden(t, "plan-down.txt", r.ok("down", "--dry-run"))
	r.ok("down", "--volumes")
	left, err := r.agent.Client.Volumes(t.Context())
	if err != nil || len(left) != 1 || left[0].Name != "shared" {
		t.Errorf("left are %v, %v", left, err)
	}
}

// down deletes the volumes of an app that is already down, except those that another app now uses.
func TestDownDeletesVolumesOfWhatIsDown(t *testing.T) {
	r := newRig(t)
	mine := map[string]string{holdfast.AppLabel: "arcade"}
	for _, v := range []api.VolumeInfo{
		{Name: "arcade_data"}, {Name: "scores", Labels: mine}, {Name: "taken", Labels: mine, App: "other"}, {Name: "arcade_eu_data"}, {Name: "shared"},
	} {
		r.agent.Volumes.Add(v)
	}
	r.project = arcade("nginx:1.27")
	r.project.Deployment.Volumes = map[string]holdfast.Volume{"data": {Name: "arcade_data"}, "shared": {Name: "shared", External: true}}
	if err := os.WriteFile("compose.yaml", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if got := r.run("down"); got.code != command.ExitNotFound {
		t.Errorf("down of nothing: exit code %d: %s", got.code, got.errout)
	}
	if out := r.ok("down", "--volumes", "--dry-run"); out != "would delete arcade_data, scores\n" {
		t.Errorf("a dry run printed %q", out)
	}
	if out := r.ok("down", "--volumes"); out != "removed arcade_data\nremoved scores\n" {
		t.Errorf("down printed %q", out)
	}
	if out := r.ok("volume", "ls", "--quiet"); out != "taken\narcade_eu_data\nshared\n" {
		t.Errorf("left are %q", out)
	}
	if got := r.run("down", "--volumes"); got.code != command.ExitNotFound {
		t.Errorf("with nothing left: exit code %d: %s", got.code, got.errout)
	}
}

// TestUpUnreachable checks that up fails, and ps warns, when a running service is unreachable.
func TestUpUnreachable(t *testing.T) {
	r := newRig(t)
	r.agent.World.Run(t)
	r.project = arcade("nginx:1.27")
	const want = "arcade is running, but is not fully reachable:\n" +
		"web: the gateway is not running: :80 is taken\n  end it\n" +
		"web: tcp 0.0.0.0:8080 is taken"
	r.agent.SetProblems(api.Problem{What: "the gateway is not running: :80 is taken", Advice: "end it"},
		api.Problem{App: "arcade", Service: "web", What: "tcp 0.0.0.0:8080 is taken"},
		api.Problem{App: "other", Service: "web", What: "tcp 0.0.0.0:9090 is taken"})
	got := r.run("up")
	if got.code != command.ExitUnavailable || lastMessage(got.errout) != want {
		t.Errorf("exit code %d\n%s", got.code, got.errout)
	}
	if !strings.Contains(got.out, "http://arcade.test/") {
		t.Errorf("up does not say where the rest is:\n%s", got.out)
	}
	clitest.Golden(t, "ps-unreachable.txt", r.ok("ps"))
	info, err := r.agent.Client.Info(t.Context())
	if err != nil || len(info.Problems) != 3 {
		t.Errorf("info is %+v, %v", info, err)
	}
	r.agent.SetProblems()
	r.ok("up")
}

// TestUpTellsWhy: what failed says so with its last words, and what waits for it with whom it waits for; nothing else is waited for.
func TestUpTellsWhy(t *testing.T) {
	r := newRig(t)
	r.agent.Put(t, &holdfast.App{Name: "arcade"},
		&holdfast.Service{App: "arcade", Name: "api", Release: 1, Rollout: holdfast.Rollout{To: 1, Phase: holdfast.Halted, Reason: "exited with code 3"}},
		&holdfast.Service{
			App: "arcade", Name: "web", Release: 1, Rollout: holdfast.Rollout{To: 1, Phase: holdfast.Rolling},
			Backoff: holdfast.Backoff{Reason: "waits for api, which didn't complete successfully: exited with code 3", Lost: true},
		},
		&holdfast.Release{App: "arcade", Service: "api", Number: 1, Spec: holdfast.Spec{Name: "api", Mode: holdfast.Replicated, Replicas: 1}},
		&holdfast.Release{App: "arcade", Service: "web", Number: 1, Spec: holdfast.Spec{Name: "web", Mode: holdfast.Replicated, Replicas: 1}},
		&holdfast.Replica{ID: "arcade-api-1-a", App: "arcade", Service: "api", Slot: 1, Release: 1, Desired: holdfast.Run, Restarts: 2},
		&holdfast.Status{ID: "arcade-api-1-a", State: holdfast.Failed, ExitCode: 3})
	r.agent.Logs.Write("arcade-api-1-a", servertest.Epoch, "stderr", "no DATABASE_URL")
	r.agent.Logs.End("arcade-api-1-a")
	status := clitest.Rollout(t, r.agent, "arcade")
	done := status.Done
	d := deploy.Deployer{Client: r.agent.Client}
	err := d.Failure(t.Context(), status.App, status.Failures)
	const want = "service api failed: exited with code 3\n  api.1 | no DATABASE_URL\n" +
		"service web: waits for api, which didn't complete successfully: exited with code 3"
	if !done || command.ExitCode(err) != command.ExitRollout || err.Error() != want {
		t.Errorf("done %v, exit code %d:\n%v", done, command.ExitCode(err), err)
	}
	out := r.ok("ps", "-p", "arcade")
	if !strings.Contains(out, "failed") || !strings.Contains(out, "waits for api, which") {
		t.Errorf("ps does not say why:\n%s", out)
	}
}

// TestOrphans: services that left the file are named each time, those that were not asked for this time are none.
func TestOrphans(t *testing.T) {
	r := newRig(t)
	r.agent.World.Run(t)
	r.project = arcade("nginx:1.27")
	r.project.Notes = []compose.Note{{File: "compose.yaml", Line: 1, Path: "version", Message: "obsolete"}}
	if first := r.run("up").errout; !strings.Contains(first, "obsolete") {
		t.Errorf("the first up does not print the notes:\n%s", first)
	}
	if again := r.run("up").errout; strings.Contains(again, "obsolete") {
		t.Errorf("an up that changes nothing prints the notes again:\n%s", again)
	}
	r.project.Deployment.Services = r.project.Deployment.Services[1:]
	for _, command := range []string{"up", "plan"} {
		if got := r.run(command).errout; !strings.Contains(got, "keep service api: it is no longer in the Compose file; remove it with --remove-orphans") {
			t.Errorf("%s does not name the orphan:\n%s", command, got)
		}
	}
	r.project.Deployment.Others = []string{"api"}
	if got := r.run("up", "--remove-orphans").errout; strings.Contains(got, "api") {
		t.Errorf("a service that was not asked for is taken for an orphan:\n%s", got)
	}
	if _, err := r.agent.Client.Service(t.Context(), "arcade", "api"); err != nil {
		t.Errorf("it was removed: %v", err)
	}
}

func TestUpPrintsHTTPSForRoutesWithTLS(t *testing.T) {
	for https, want := range map[string]string{":443": "https://secure.test/", ":8443": "https://secure.test:8443/", "off": "https://secure.test/"} {
		r := newRig(t)
		r.agent.Put(t, &holdfast.Node{ID: "n1", Name: "one", Gateway: true, CPUs: 2, MemBytes: 4 << 30, HTTPS: https})
		r.agent.World.Run(t)
		r.project = arcade("nginx:1.27")
		web := &r.project.Deployment.Services[1]
		web.Routes = append(web.Routes, holdfast.Route{Host: "secure.test", PathPrefix: "/", Port: 80, TLS: &holdfast.TLS{From: holdfast.CertLocal}})
		if out := r.ok("up"); !strings.Contains(out, want) || !strings.Contains(out, "http://arcade.test/") {
			t.Errorf("with --https %s, want %s:\n%s", https, want, out)
		}
	}
}
