package cli

import (
	"context"
	"reflect"
	"strings"
	"testing"

	"go.yaml.in/yaml/v4"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// TestRun: what run makes of a service, and that the rest of the app is left alone.
func TestRun(t *testing.T) {
	r := newRig(t)
	r.deployed()
	api, web := &r.project.Deployment.Services[0], &r.project.Deployment.Services[1]
	web.DependsOn = []holdfast.Dependency{{Service: api.Name, Condition: "started"}}
	load := r.env.Load
	var said map[string]any
	r.env.Load = func(ctx context.Context, opt compose.Options) (*compose.Project, error) {
		if len(opt.Override) > 0 {
			if err := yaml.Unmarshal(opt.Override, &said); err != nil {
				t.Error(err)
			}
		}
		return load(ctx, opt)
	}
	if out := r.ok("run", "-d", "--no-deps", "--name", "import", "-u", "app", "-e", "A=$1", "web", "sh", "-c", "echo $HOME"); out != "import\n" {
		t.Errorf("run printed %q", out)
	}
	want := map[string]any{"services": map[string]any{"web": map[string]any{
		"command": []any{"sh", "-c", "echo $$HOME"}, "environment": []any{"A=$$1"}, "user": "app",
	}}}
	if !reflect.DeepEqual(said, want) {
		t.Errorf("the loader got %v", said)
	}
	snap := r.agent.Store.Snapshot()
	svc, _ := snap.Services.Get("arcade/import")
	rel, ok := snap.ReleaseOf(svc)
	if !ok {
		t.Fatal("nothing was deployed")
	}
	s := rel.Spec
	if s.Mode != holdfast.Job || s.OneOff == nil || s.OneOff.Of != "web" || s.OneOff.Hold || len(s.Ports)+len(s.Routes)+len(s.DependsOn) > 0 {
		t.Errorf("the run is %+v", s)
	}
	if svc.Run.Requested != 1 {
		t.Error("the run was not started")
	}
	for args, text := range map[string]string{
		"run -d --name import web": "--name import: a service or run with this name already exists: choose another, or remove it with holdfast rm",
		"run -t -T web":            "--tty cannot be used with --no-tty",
		"run":                      "holdfast run needs SERVICE: holdfast run SERVICE [COMMAND] [ARG...] [flags]",
	} {
		if got := r.run(strings.Fields(args)...); got.code == 0 || lastMessage(got.errout) != text {
			t.Errorf("%s: %d %s", args, got.code, got.errout)
		}
	}
}

func TestStopStartRemove(t *testing.T) {
	r := newRig(t)
	r.deployed()
	r.ok("scale", "web=3")
	for _, tt := range []struct{ args, want string }{
		{"stop web", "stop service web\n"},
		{"stop web", "Nothing to change.\n"},
		{"start", "start service web\n"},
		{"stop web", "stop service web\n"},
		{"start web", "start service web\n"},
	} {
		if out := r.ok(strings.Fields(tt.args)...); out != tt.want {
			t.Errorf("%s printed %q, want %q", tt.args, out, tt.want)
		}
	}
	if out := r.ok("ps", "-q", "web"); strings.Count(out, "\n") != 3 {
		t.Errorf("after stop and start there are\n%s", out)
	}
	if got := r.run("rm", "web"); got.code != command.ExitConflict || lastMessage(got.errout) != "service web is running: stop it first, or use --stop" {
		t.Errorf("rm of what runs: %d %s", got.code, got.errout)
	}
	r.ok("stop", "web")
	if out := r.ok("rm", "-f"); out != "remove service web\n" {
		t.Errorf("rm printed %q", out)
	}
	if out := r.ok("ps", "-q"); strings.Count(out, "\n") != 1 {
		t.Errorf("after rm there are\n%s", out)
	}
}
