package cli

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/plan/autoscale"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestScaleByLoad(t *testing.T) {
	r := newRig(t)
	r.agent.World.Run(t)
	r.project = arcade("nginx:1.27")
	policy := autoscale.Defaults(2, 9)
	r.project.Deployment.Services[1].Scale = &policy
	r.ok("up")
	if out := r.ok("scale", "--why"); !strings.Contains(out, "load, 2 to 9 (in_flight 20)   a burst was less than 20s ago; as deployed: autoscaling has not changed the count yet") ||
		!strings.Contains(out, "Compose file") {
		t.Errorf("scale --why printed\n%s", out)
	}
	r.ok("scale", "web=4")
	if out := r.ok("scale", "--why", "web"); !strings.Contains(out, "manual   holdfast scale; resume autoscaling with web=auto") || strings.Contains(out, "api") {
		t.Errorf("scale --why web printed\n%s", out)
	}
	if out := r.ok("scale", "web=auto"); out != "autoscale service web between 2 and 9\n" {
		t.Errorf("scale web=auto printed %q", out)
	}
	if got := r.run("scale", "api=auto"); got.code == 0 || !strings.Contains(got.errout, "autoscale api: its Compose file has no x-holdfast.scale") {
		t.Errorf("scale api=auto: %d %s", got.code, got.errout)
	}
}

func TestScaleSimulate(t *testing.T) {
	r := newRig(t)
	r.project = arcade("nginx:1.27")
	policy := autoscale.Defaults(1, 9)
	r.project.Deployment.Services[1].Scale = &policy
	dir := t.TempDir()
	trace, picture := filepath.Join(dir, "t.csv"), filepath.Join(dir, "t.svg")
	if err := os.WriteFile(trace, []byte("0,100\n60,1000\n120,100\n240,0\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	out := r.ok("scale", "simulate", "web", "--trace", trace, "--svg", picture)
	for _, want := range []string{"█", "replica-seconds", "requests waited", "changes"} {
		if !strings.Contains(out, want) {
			t.Errorf("no %q in\n%s", want, out)
		}
	}
	svg, err := os.ReadFile(picture)
	if err != nil || !strings.HasPrefix(string(svg), "<svg") || strings.Count(string(svg), "<polyline") != 2 {
		t.Errorf("the picture: %v %.80s", err, svg)
	}
	// At night there is one, whatever comes; by day and from the load there are more.
	one := 1
	policy.Schedules = []holdfast.ScaleSchedule{{Cron: "0 22 * * *", For: holdfast.Duration(8 * time.Hour), Max: &one}}
	policy.Signals = append(policy.Signals, holdfast.Signal{Kind: holdfast.Memory, Target: 0.7})
	changes := regexp.MustCompile(`changes +0,`)
	for begin, still := range map[string]bool{"2026-01-05T23:00:00": true, "2026-01-05T12:00:00": false} {
		got := r.run("scale", "simulate", "web", "--trace", trace, "--begin", begin)
		if got.code != 0 || changes.MatchString(got.out) != still || !strings.Contains(got.errout, "not simulated: memory") {
			t.Errorf("from %s:\n%s%s", begin, got.out, got.errout)
		}
	}
	for args, want := range map[string]string{
		"scale simulate web --begin noon --trace " + trace: "--begin noon: want a time",
		"scale simulate web --trace " + trace + "x":        "no such file",
		"scale simulate web --trace " + picture:            "t.svg:2:",
		"scale simulate web":                               `required flag(s) "trace" not set`,
		"scale simulate api --trace " + trace:              "service api has no x-holdfast.scale",
		"scale simulate wbe --trace " + trace:              "there is no service wbe",
		"scale simulate web --takes 0s --trace " + trace:   "--takes must be above 0",
	} {
		if got := r.run(strings.Fields(args)...); got.code == 0 || !strings.Contains(got.errout, want) {
			t.Errorf("%s: %d %s, want %s", args, got.code, got.errout, want)
		}
	}
}

func TestScaleRecord(t *testing.T) {
	r := newRig(t)
	r.deployed()
	out := r.ok("scale", "record", "web", "--app", "shop", "--interval", "100ms", "--for", "100ms")
	if !strings.HasPrefix(out, "seconds,requests a second\n# web of shop from ") || strings.Count(out, "\n") != 3 {
		t.Errorf("recorded\n%s", out)
	}
}

func TestTopAdvice(t *testing.T) {
	r := newRig(t)
	r.deployed()
	out := r.ok("top", "--advice", "--app", "shop", "web")
	if got := strings.Join(strings.Fields(out), " "); !strings.Contains(got, "web cpu, cores 0.10 0.20 0.50 - - reserve 0.23, limit 1.00") {
		t.Errorf("top --advice printed\n%s", out)
	}
}
