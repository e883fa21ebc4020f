package e2e

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/pkg/api"
)

func TestNoRequestFailsWhileReplicasChange(t *testing.T) {
	a := deploy(t, started(t), serverApp(t, 3, `VERSION=one`, ""))
	a.waitReady("web", 3)
	a.underLoad(200, "/slow?ms=20", func() {
		a.write(serverApp(t, 3, `VERSION=two`, ""))
		a.run("up")
		if body := a.mustGet("/"); !strings.HasPrefix(body, "two ") {
			t.Errorf("after the update GET / answered %q", body)
		}
		a.run("rollback", "web")
		if body := a.mustGet("/"); !strings.HasPrefix(body, "one ") {
			t.Errorf("after the rollback GET / answered %q", body)
		}
		for _, n := range []int{2, 6, 2, 3} {
			a.run("scale", fmt.Sprintf("web=%d", n))
			a.waitReady("web", n)
		}
		victim := a.ready("web")[0]
		a.Kill(victim.Status.PID)
		a.waitReplaced(victim, 3)
	})
}

// tiers is an app with its own front proxy, such as nginx. The proxy reaches the other services by
// their virtual IPs, without a gateway.
func tiers(t *testing.T, version string) string {
	t.Helper()
	return strings.ReplaceAll(fmt.Sprintf(`name: shop
services:
  front:
    IMAGE
    ports: ["18090:8080"]
  api:
    IMAGE
    environment: [VERSION=%[1]s]
    deploy: {replicas: 3, update_config: {monitor: 1s}}
  sole:
    IMAGE
    environment: [VERSION=%[1]s]
    volumes: [data:/data]
    deploy: {update_config: {monitor: 1s}}
volumes: {data: {}}
`, version), "IMAGE", fmt.Sprintf("x-holdfast: {go: {dir: %q, package: ./test/e2e/server}, health: {readiness: {tcp: 8080}}}", repository(t)))
}

func TestNoRequestFailsBetweenServices(t *testing.T) {
	variantOf(t, TestNoRequestFailsBetweenNodes)
	a := deploy(t, started(t), tiers(t, "one"))
	for service, rate := range map[string]float64{"api": 200, "sole": 20} {
		path := ":18090/to/" + service + ":8080/slow?ms=20"
		a.underLoad(rate, path, func() {
			a.write(tiers(t, "two for "+service))
			a.run("up")
			a.run("restart", service)
		})
		if body := a.mustGet(path); !strings.HasPrefix(body, "two for "+service) {
			t.Errorf("after the update %s answers %q", service, body)
		}
	}
}

// Traffic to a replica is routed by the rules on the client's node.
func TestNoRequestFailsBetweenNodes(t *testing.T) {
	s := three(t)
	expectMembers(t, s.Nodes[0], 3)
	a := deploy(t, s.Nodes[0], tiers(t, "one"))
	a.underLoad(200, ":18090/to/api:8080/slow?ms=20", func() {
		for range 5 {
			a.run("restart", "api")
		}
	})
}

func TestBadReleaseRollsBack(t *testing.T) {
	t.Parallel()
	a := deploy(t, started(t), serverApp(t, 3, `VERSION=good`, ""))
	a.waitReady("web", 3)
	for _, tc := range []struct{ name, env, reason string }{
		{"exits at once", `VERSION=bad, EXIT=3`, "exited with code 3"},
		{"never listens", `VERSION=bad, DEAF=1`, "connection refused"},
		{"answers 500 to its health check", `VERSION=bad, UNHEALTHY=1`, "GET /healthz returned 500"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			a := app{a.Node, a.dir}
			a.T = t
			a.underLoad(100, "/", func() {
				a.write(serverApp(t, 3, tc.env, ""))
				r := a.Try(a.dir, "up")
				if r.Code != 6 {
					t.Errorf("up exited with %d, want 6: %s%s", r.Code, r.Out, r.Err)
				}
				if !strings.Contains(r.Out+r.Err, tc.reason) {
					t.Errorf("up does not say %q: %s%s", tc.reason, r.Out, r.Err)
				}
				if ready := a.ready("web"); len(ready) < 2 {
					t.Errorf("only %d old replicas are left", len(ready))
				}
			})
			a.waitReady("web", 3)
			if body := a.mustGet("/"); !strings.HasPrefix(body, "good ") {
				t.Errorf("GET / answered %q", body)
			}
		})
	}
}

// The replacement time is logged for the benchmarks page.
func TestKilledReplicaIsReplacedAtOnce(t *testing.T) {
	const replicas = 21
	a := deploy(t, started(t), serverApp(t, replicas, `VERSION=one`, ""))
	var all []replacement
	for _, victim := range a.waitReady("web", replicas) {
		all = append(all, a.replace(victim))
	}
	for _, leg := range []struct {
		what string
		took func(r replacement) time.Duration
	}{
		{"kill -9 to the replacement's first answered health check", func(r replacement) time.Duration { return r.ready.Sub(r.killed) }},
		{"  kill to the exit seen", func(r replacement) time.Duration { return r.finished.Sub(r.killed) }},
		{"  to the replacement decided", func(r replacement) time.Duration { return r.created.Sub(r.finished) }},
		{"  to its first instruction", func(r replacement) time.Duration { return r.started.Sub(r.created) }},
		{"  to its first answered health check", func(r replacement) time.Duration { return r.ready.Sub(r.started) }},
	} {
		slices.SortFunc(all, func(x, y replacement) int { return cmp.Compare(leg.took(x), leg.took(y)) })
		t.Logf("%s: median %s, max %s", leg.what, leg.took(all[len(all)/2]).Round(100*time.Microsecond),
			leg.took(all[len(all)-1]).Round(100*time.Microsecond))
	}
}

// replacement is the timeline from a replica's death until its replacement is ready.
type replacement struct{ killed, finished, created, started, ready time.Time }

// replace kills a replica and waits until another is ready in its slot.
func (a app) replace(victim api.ReplicaView) replacement {
	a.T.Helper()
	r := replacement{killed: a.Kill(victim.Status.PID)}
	a.Eventually(20*time.Second, "a replacement is ready", func() error {
		for _, now := range a.replicas(victim.Service, true) {
			switch {
			case now.ID == victim.ID:
				r.finished = now.Status.Finished
			case now.Slot == victim.Slot && now.Status.Ready:
				r.created, r.started, r.ready = now.Created, now.Status.Started, now.Status.ReadyAt
			}
		}
		if r.ready.IsZero() {
			return errors.New("none yet")
		}
		return nil
	})
	return r
}
