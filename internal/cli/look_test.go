package cli

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/cli/clitest"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/server/servertest"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestPsOfTrouble(t *testing.T) {
	r := newRig(t)
	clitest.Trouble(t, r.agent)
	clitest.Golden(t, "ps-trouble.txt", r.ok("ps"))
	clitest.Golden(t, "ps-all.txt", r.ok("ps", "-a"))
	if out := r.ok("ps", "-q", "web"); out != "arcade-web-1-aa\narcade-web-1-bb\narcade-web-2-cc\narcade-web-2-dd\narcade-web-3-ee\n" {
		t.Errorf("ps -q printed %q", out)
	}
	r.agent.Put(t, &holdfast.App{Name: "shop"}, &holdfast.Service{App: "shop", Name: "till", Release: 1})
	clitest.Golden(t, "ps-apps.txt", r.ok("ps"))
}

func TestHistory(t *testing.T) {
	r := newRig(t)
	clitest.Trouble(t, r.agent)
	clitest.Golden(t, "history.txt", r.ok("history"))
	clitest.Golden(t, "history-web.txt", r.ok("history", "web"))
	var list []holdfast.Release
	if err := json.Unmarshal([]byte(r.ok("history", "web", "--json")), &list); err != nil || len(list) != 2 || list[0].Number != 2 {
		t.Errorf("as JSON: %v, %v", list, err)
	}
}

func TestJobs(t *testing.T) {
	r := newRig(t)
	clitest.Trouble(t, r.agent)
	clitest.Golden(t, "jobs.txt", r.ok("job", "ls"))
}

func TestEvents(t *testing.T) {
	r := newRig(t)
	r.agent.Put(t, holdfast.Event{Type: holdfast.AppDeployed, App: "arcade", Message: "deployed"},
		holdfast.Event{Type: holdfast.ReplicaFailed, App: "arcade", Service: "web", Replica: "arcade-web-1-aa", Message: "exit code 1 after 3ms"},
		holdfast.Event{Type: holdfast.NodeJoined, Node: "n1", Message: "joined"})
	t.Setenv("TZ", "UTC")
	out := strings.ReplaceAll(r.ok("events"), servertest.Epoch.Local().Format("2006-01-02 15:04:05.000"), "TIME")
	clitest.Golden(t, "events.txt", out)
	if out := r.ok("events", "--json", "-n", "1"); !strings.Contains(out, `"type":"node.joined"`) || strings.Count(out, "\n") != 1 {
		t.Errorf("as JSON: %s", out)
	}
}

func TestLogs(t *testing.T) {
	r := newRig(t)
	clitest.Trouble(t, r.agent)
	for i, l := range []struct{ id, text string }{
		{"arcade-web-1-bb", "GET / 200"}, {"arcade-report-1-gg", "sum 42"}, {"arcade-web-2-dd", "GET /x 404"},
	} {
		r.agent.Logs.Write(l.id, servertest.Epoch.Add(time.Duration(i)*time.Second), "stdout", l.text)
	}
	clitest.Golden(t, "logs.txt", r.ok("logs"))
	clitest.Golden(t, "logs-times.txt", r.ok("logs", "-t", "--since", "90s", "web"))
	for _, tt := range []struct{ args, want string }{
		{"logs --no-log-prefix web.2", "GET /x 404\n"},
		{"logs --no-log-prefix arcade-report-1-gg web.1", "GET / 200\nsum 42\n"},
		{"logs --no-log-prefix web report", "GET / 200\nsum 42\nGET /x 404\n"},
		{"logs --no-log-prefix web report web.1", "GET / 200\nsum 42\nGET /x 404\n"},
		{"logs --no-log-prefix --since 2026-01-02T03:04:06Z", "sum 42\nGET /x 404\n"},
	} {
		if got := r.ok(strings.Fields(tt.args)...); got != tt.want {
			t.Errorf("%s: %q, want %q", tt.args, got, tt.want)
		}
	}
}

func TestLogsWarnOfDeadNodes(t *testing.T) {
	r := newRig(t)
	clitest.Trouble(t, r.agent)
	r.agent.Put(t, &holdfast.Node{ID: "n2", Name: "two"}, &holdfast.NodeStatus{Node: "n2", Liveness: holdfast.Dead},
		&holdfast.Replica{ID: "arcade-web-3-zz", App: "arcade", Service: "web", Slot: 3, Release: 1, Node: "n2", Desired: holdfast.Run})
	const warning = "warning: node two is dead: the logs that web.3 wrote there are missing\n"
	for args, want := range map[string]string{"logs": warning, "logs web": warning, "logs report": "", "logs web.2": ""} {
		if got := r.run(strings.Fields(args)...); got.code != 0 || got.errout != want {
			t.Errorf("%s: %+v, want %q", args, got, want)
		}
	}
}

func TestTop(t *testing.T) {
	r := newRig(t)
	r.deployed()
	out := r.ok("top", "--interval", "100ms")
	if !strings.HasPrefix(out, "SERVICE   SLOT   REPLICA") || strings.Count(out, "\n") != 4 || !strings.Contains(out, "25.0%   12 MiB   64 MiB   3") {
		t.Errorf("top printed\n%s", out)
	}
}

func TestInspect(t *testing.T) {
	r := newRig(t)
	r.deployed()
	r.agent.Volumes.Add(api.VolumeInfo{Name: "data"})
	for name, want := range map[string]string{
		"web": `"kindReason": "keeps nothing"`, "web.2": `"id": "arcade-web-2-r1"`, "arcade-api-1-r1": `"slot": 1`, "arcade": `"services": [`,
		"one": `"cpus": 2`, "data": `"name": "data"`, "nginx:1.27": `"platform": "linux/amd64"`,
	} {
		out := r.ok("inspect", name)
		var v []any
		if err := json.Unmarshal([]byte(out), &v); err != nil || len(v) != 1 || !strings.Contains(out, want) {
			t.Errorf("inspect %s lacks %s (%v):\n%s", name, want, err, out)
		}
	}
}

func TestRoutes(t *testing.T) {
	r := newRig(t)
	r.deployed()
	clitest.Golden(t, "routes.txt", r.ok("route", "ls")+r.ok("route", "test", "http://arcade.test/x"))
}

func TestImagesAndVolumes(t *testing.T) {
	r := newRig(t)
	r.agent.Images.Add(api.Image{Name: "web:1", Digest: "sha256:" + strings.Repeat("ab", 32), SizeBytes: 30 << 20, Created: servertest.Epoch, Platform: "linux/amd64", InUse: true})
	r.agent.Images.Add(api.Image{Name: "old:1", SizeBytes: 1500})
	r.agent.Volumes.Add(api.VolumeInfo{Name: "data", App: "arcade", SizeBytes: 5 << 30, Created: servertest.Epoch, UsedBy: []string{"arcade-db-1-x"}, Node: "n1"})
	r.agent.Volumes.Add(api.VolumeInfo{Name: "left"})
	out := r.ok("image", "ls") + r.ok("image", "prune", "--all", "--force") + r.ok("volume", "ls") + r.ok("volume", "prune", "--all", "--force")
	r.env.Stdin = strings.NewReader("tar")
	out += r.ok("image", "import", "-", "tools:2") + r.ok("image", "rm", "tools:2") + r.ok("image", "pull", "nginx:1.27")
	clitest.Golden(t, "images.txt", out)
	if got := r.run("volume", "rm", "data"); got.code != command.ExitConflict || lastMessage(got.errout) != "volume data is in use by arcade-db-1-x" {
		t.Errorf("rm of a used volume: %d %s", got.code, got.errout)
	}
	if got := r.run("image", "rm", "web:1"); got.code != command.ExitConflict {
		t.Errorf("rm of a used image: %d %s", got.code, got.errout)
	}
}

func TestCompletion(t *testing.T) {
	r := newRig(t)
	r.deployed()
	for _, tt := range []struct {
		args []string
		want string
	}{
		{[]string{"logs", ""}, "api web api.1 arcade-api-1-r1 web.1 arcade-web-1-r1 web.2 arcade-web-2-r1"},
		{[]string{"scale", ""}, "record Record a service's request rate for scale simulate simulate Simulate autoscaling on a recorded load api= web="},
		{[]string{"image", "rm", ""}, "holdfast.local/arcade/api holdfast.local/arcade/api:built nginx:1.27"},
		{[]string{"history", "web", ""}, ""},
		{[]string{"ps", "-p", ""}, "arcade"},
		{[]string{"-p", ""}, "arcade"},
		{[]string{"cluster", "audit", "-p", ""}, "arcade"},
		{[]string{"secret", "create", "--app", ""}, "arcade"},
		{[]string{"service", "history", "arcade", "--app", ""}, "arcade"},
		{[]string{"completion", ""}, "bash zsh fish"},
	} {
		out := r.ok(append([]string{"__complete"}, tt.args...)...)
		out, _, _ = strings.Cut(out, ":4\n")
		if got := strings.Join(strings.Fields(out), " "); got != tt.want {
			t.Errorf("completing %q: %s", tt.args, got)
		}
	}
	for _, shell := range []string{"bash", "zsh", "fish"} {
		if out := r.ok("completion", shell); !strings.Contains(out, "holdfast") {
			t.Errorf("no script for %s", shell)
		}
	}
}

// TestWhichReplica checks that a service name shared by several apps is ambiguous.
func TestWhichReplica(t *testing.T) {
	r := newRig(t)
	for _, app := range []string{"one", "two"} {
		r.agent.Put(t, &holdfast.App{Name: app}, &holdfast.Service{App: app, Name: "web", Release: 1},
			&holdfast.Replica{ID: app + "-web-1-aa", App: app, Service: "web", Slot: 1, Release: 1, Node: "n1", Desired: holdfast.Run},
			&holdfast.Status{ID: app + "-web-1-aa", State: holdfast.Running, Ready: true})
	}
	got := r.run("exec", "web", "true")
	if got.code != command.ExitUsage || lastMessage(got.errout) != "web is a service in several apps: name one with --app: one, two" {
		t.Errorf("exit code %d: %s", got.code, got.errout)
	}
	r.ok("exec", "-p", "two", "web", "true")
	r.ok("exec", "one-web-1-aa", "true")
}
