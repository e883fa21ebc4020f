// Package clitest has the fixtures that the tests of several CLI packages share.
package clitest

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/server/servertest"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Rewrite is the flag that makes tests write their expected files anew.
var Rewrite = flag.Bool("rewrite", false, "rewrite the files in testdata with what the commands print now")

// Golden compares got with testdata/name.
func Golden(t *testing.T, name, got string) {
	t.Helper()
	path := filepath.Join(Testdata, name)
	if *Rewrite {
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatalf("%v (run go test -rewrite)", err)
	}
	if got != string(want) {
		t.Errorf("%s differs (go test -rewrite makes it anew):\n--- want\n%s--- got\n%s", name, want, got)
	}
}

// Testdata is the absolute path of the tested package's testdata directory. It stays valid when a test changes directory.
var Testdata = func() string {
	dir, err := filepath.Abs("testdata")
	if err != nil {
		panic(fmt.Sprint("find testdata: ", err))
	}
	return dir
}()

// Trouble fills the agent's store with an app, arcade, that has replicas in every state, and services with none.
func Trouble(t *testing.T, agent *servertest.Agent) {
	t.Helper()
	now := servertest.Epoch
	ports := []holdfast.Port{{Target: 80, Published: 8080, Protocol: "tcp"}, {Target: 53, Published: 5353, Protocol: "udp", HostIP: "127.0.0.1"}}
	zero := 0
	put := func(nouns ...any) { agent.Put(t, nouns...) }
	put(&holdfast.App{Name: "arcade"},
		&holdfast.Service{App: "arcade", Name: "web", Release: 2, Last: 2, Stable: 1, Rollout: holdfast.Rollout{From: 1, To: 2, Phase: holdfast.Rolling}},
		&holdfast.Service{App: "arcade", Name: "api", Release: 1, Last: 1, Backoff: holdfast.Backoff{Failures: 3, Until: now.Add(98 * time.Second), Reason: "exit code 2 after 4ms"}},
		&holdfast.Service{App: "arcade", Name: "idle", Release: 1, Last: 1, Scale: &zero},
		&holdfast.Service{App: "arcade", Name: "report", Release: 1, Last: 1, Run: holdfast.JobRun{LastFire: now.Add(-time.Hour)}},
		&holdfast.Service{App: "arcade", Name: "old", Release: 1, Last: 1, Removing: true},
	)
	spec := holdfast.Spec{Mode: holdfast.Replicated, Replicas: 2, Image: "nginx:1.27@sha256:" + strings.Repeat("ab", 32), Ports: ports}
	release := func(service string, n int, outcome holdfast.Phase, note string, s holdfast.Spec) *holdfast.Release {
		s.Name = service
		return &holdfast.Release{
			App: "arcade", Service: service, Number: n, Digest: "sha256:" + strings.Repeat("0f", 32), Spec: s,
			Created: now.Add(-time.Duration(5-n) * time.Hour), Note: note, Outcome: outcome,
		}
	}
	job := holdfast.Spec{Mode: holdfast.Job, Image: "report:1", Triggers: []holdfast.Trigger{{Cron: "@daily"}, {Cron: "0 6 * * *"}}}
	put(release("web", 1, holdfast.Done, "deployed: new service", spec), release("web", 2, "", "deployed: image changed", spec),
		release("api", 1, holdfast.Halted, "deployed", spec), release("idle", 1, holdfast.Done, "", spec), release("report", 1, holdfast.Done, "", job))
	replica := func(id, service string, slot, rel int, st holdfast.Status) {
		st.ID, st.Node = id, "n1"
		rep := &holdfast.Replica{ID: id, App: "arcade", Service: service, Slot: slot, Release: rel, Node: "n1", Desired: holdfast.Run, Created: now.Add(-time.Minute)}
		if st.State == holdfast.Draining || st.State == holdfast.Stopping {
			rep.Desired, rep.StopReason, rep.StopSince = holdfast.Stop, "updated to release 2", now
		}
		put(rep)
		if st.State != "" {
			put(&st)
		}
	}
	replica("arcade-web-1-aa", "web", 1, 1, holdfast.Status{State: holdfast.Draining})
	put(&holdfast.Drain{Replica: "arcade-web-1-aa", Node: "n1", InFlight: 3})
	replica("arcade-web-1-bb", "web", 1, 2, holdfast.Status{State: holdfast.Running, Ready: true, Started: now, ReadyAt: now})
	replica("arcade-web-2-cc", "web", 2, 1, holdfast.Status{State: holdfast.Stopping})
	replica("arcade-web-2-dd", "web", 2, 2, holdfast.Status{State: holdfast.Starting, Reason: "waiting for its readiness probe: GET / gave 503"})
	replica("arcade-web-3-ee", "web", 3, 2, holdfast.Status{})
	replica("arcade-web-3-ff", "web", 3, 2, holdfast.Status{State: holdfast.Failed, ExitCode: 1, Finished: now})
	replica("arcade-report-1-gg", "report", 1, 1, holdfast.Status{State: holdfast.Stopped, Finished: now})
}

// Rollout returns the current rollout status of an app.
func Rollout(t *testing.T, agent *servertest.Agent, app string) api.RolloutStatus {
	t.Helper()
	for status, err := range agent.Client.WatchRollout(t.Context(), app, api.RolloutRequest{}) {
		if err != nil {
			t.Fatal(err)
		}
		return status
	}
	t.Fatalf("app %s is gone", app)
	return api.RolloutStatus{}
}
