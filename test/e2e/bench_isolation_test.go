package e2e

import (
	"errors"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/bench"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/test/hub"
	"github.com/holdfast/holdfast/test/netlab"
)

var isolationFlags = flag.String("isolation", "", "more flags for the command that TestVMBenchOfNginx runs")

// benchNode returns a node that runs virtual machines and has the images of package hub.
func benchNode(t *testing.T) *netlab.Node {
	t.Helper()
	longVMTest(t)
	n := withVMs(t, started(t))
	n.Holdfast("", "image", "import", hubImages(t, hub.SaveServers))
	return n
}

func TestVMBenchOfNginx(t *testing.T) {
	r := benchNode(t).Try(t.TempDir(), append([]string{"bench", "isolation"}, strings.Fields(*isolationFlags)...)...)
	t.Logf("\n%s%s", r.Err, r.Out)
	if r.Code != 0 || !strings.Contains(r.Out, "Throughput") {
		t.Errorf("exit code %d, want 0 and a report with throughput", r.Code)
	}
}

// benchedApp has a web server that needs its database and session store, and logs each start in a volume and a bind mount.
const benchedApp = `name: shop
services:
  db:
    image: postgres:17
    environment: [POSTGRES_PASSWORD_FILE=/run/secrets/password]
    secrets: [password]
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck: {test: pg_isready -h 127.0.0.1}
  web:
    image: nginx:1.28
    command:
      - sh
      - -c
      - echo start | tee -a /volume/log /bind/log; pg_isready -h db && redis-cli -u $$STORE incr starts && exec nginx -g 'daemon off;'
    depends_on: {db: {condition: service_healthy}}
    ports: ["8080:80"]
    volumes: ["files:/volume", "./bind:/bind"]
    x-holdfast: {route: {path: /, port: 80}, sessions: {env: [STORE]}}
secrets: {password: {environment: PASSWORD}}
volumes: {data: {}, files: {}}
`

func TestVMBenchLeavesTheAppAlone(t *testing.T) {
	t.Setenv("PASSWORD", "secret")
	a := deploy(t, benchNode(t), benchedApp)
	before := a.inventory()
	check := func(t *testing.T) {
		t.Helper()
		if after := a.inventory(); !slices.Equal(before, after) {
			t.Errorf("the node had %q, and now has %q", before, after)
		}
		a.mustGet("/")
		a.mustGet(":8080/")
	}
	t.Run("interrupt", func(t *testing.T) {
		if code := a.signalBench(os.Interrupt); code != 130 {
			t.Errorf("exit code %d, want 130", code)
		}
		check(t)
	})
	t.Run("clean", func(t *testing.T) {
		a.signalBench(os.Kill)
		a.run("bench", "isolation", "--clean")
		check(t)
	})
	for service, metrics := range map[string]int{"web": 12, "db": 8} {
		t.Run(service, func(t *testing.T) {
			a.signalBench(os.Kill) // the next run removes what this one leaves
			var report bench.Report
			a.runJSON(&report, "bench", "isolation", service, "--rounds=1", "--replicas=2", "--duration=1s", "--html=report.html")
			if _, err := os.Stat(filepath.Join(a.dir, "report.html")); err != nil || len(report.Metrics) != metrics {
				t.Errorf("got %d metrics, want %d; HTML report: %v", len(report.Metrics), metrics, err)
			}
			for _, m := range report.Metrics {
				t.Logf("%s: %s, %s", m.Title, m.Text(m.Container), m.Text(m.VM))
				if zero := m.ID == "failedRequests"; (m.Container.Value == 0) != zero || (m.VM.Value == 0) != zero {
					t.Errorf("implausible result: %+v", m)
				}
			}
			check(t)
		})
	}
}

// inventory lists the node's apps, replicas and volumes, and the data that benchedApp has written.
func (a app) inventory() []string {
	a.T.Helper()
	client := api.Dial(a.Socket())
	defer client.Close()
	apps, appsErr := client.Apps(a.T.Context())
	volumes, volumesErr := client.Volumes(a.T.Context())
	if err := errors.Join(appsErr, volumesErr); err != nil {
		a.T.Fatal(err)
	}
	all := []string{a.run("exec", "web", "sh", "-c", "cat /volume/log /bind/log && redis-cli -u $STORE get starts")}
	for _, app := range apps {
		all = append(all, app.Name)
	}
	for _, v := range volumes {
		all = append(all, v.Name)
	}
	for _, r := range a.replicas("", false) {
		all = append(all, r.ID)
	}
	return all
}

// signalBench starts a benchmark of web, sends sig while its first VM starts, and returns the exit code.
func (a app) signalBench(sig os.Signal) int {
	a.T.Helper()
	cmd := exec.CommandContext(a.T.Context(), netlab.Binary(a.T), "--socket", a.Socket(), "bench", "isolation", "web")
	cmd.Dir, cmd.Stderr = a.dir, os.Stderr
	if err := cmd.Start(); err != nil {
		a.T.Fatal(err)
	}
	a.Eventually(time.Minute, "the benchmark starts a VM", func() error {
		if !slices.ContainsFunc(a.replicas("web", false), func(r api.ReplicaView) bool { return r.App != "shop" && r.Release > 1 }) {
			return errors.New("there is none")
		}
		return cmd.Process.Signal(sig)
	})
	_ = cmd.Wait() // the exit code is the result
	return cmd.ProcessState.ExitCode()
}
