package e2e

import (
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/holdfast/holdfast/test/netlab"
)

// scaledApp returns a Compose file with one test server service, web, and the given scaling policy.
func scaledApp(t netlab.TB, scale string) string {
	t.Helper()
	return fmt.Sprintf(`name: shop
services:
  web:
    x-holdfast:
      go: {dir: %q, package: ./test/e2e/server}
      route: {path: /, port: 8080}
      health: {readiness: {http: {port: 8080, path: /healthz}, interval: 500ms, start_interval: 5ms}}
      scale: %s
    environment: [VERSION=one]
    stop_grace_period: 5s
    deploy: {update_config: {monitor: 1s}}
`, repository(t), scale)
}

// The timings are logged for the benchmarks page.
func TestScaleFromNone(t *testing.T) {
	t.Parallel()
	a := deploy(t, started(t), scaledApp(t, "{min: 0, max: 20, target: {in_flight: 50}, window: 1s, burst: 500ms, down: 1s, idle: 1s}"))
	var took []time.Duration
	for range 10 {
		a.Eventually(time.Minute, "no replica is left", func() error { return a.counts("web", 0) })
		begin := time.Now()
		a.mustGet("/")
		took = append(took, time.Since(begin))
	}
	slices.Sort(took)
	t.Logf("first answer from none: p50 %s, longest %s", took[len(took)/2], took[len(took)-1])

	a.Eventually(time.Minute, "no replica is left", func() error { return a.counts("web", 0) })
	const clients = 500
	failures := make(chan error, clients)
	begin := time.Now()
	var all sync.WaitGroup
	for range clients {
		all.Go(func() {
			if _, err := a.get("/slow?ms=100"); err != nil {
				failures <- err
			}
		})
	}
	all.Wait()
	t.Logf("%d at once from none: all answered after %s", clients, time.Since(begin))
	close(failures)
	for err := range failures {
		t.Errorf("a request of %d to a service of no replicas: %v", clients, err)
	}
}

// A replica handles four requests at a time and each takes 100 ms, so 200 requests per second need
// at least five replicas.
func TestLoadStepScalesUp(t *testing.T) {
	variantOf(t, TestAutoscaleOnEachSignal)
	a := deploy(t, started(t), scaledApp(t, "{min: 1, max: 20, target: {in_flight: 4}, window: 2s, burst: 500ms, down: 3s}"))
	const busy = "/busy?ms=100"
	a.underLoad(4, busy, func() {
		a.waitReady("web", 1)
		for range 20 { // let the autoscaler learn the request duration
			a.mustGet(busy)
		}
		r := a.underLoad(200, busy, func() {
			a.Eventually(time.Minute, "5 replicas", func() error { return a.atLeast("web", 5) })
			if why := a.run("scale", "--why", "web"); !strings.Contains(why, "in_flight") {
				t.Errorf("scale --why does not say what it scaled by: %s", why)
			}
		})
		t.Logf("1 → 50 times the load: p95 was back under 200 ms after %s", r.Settled(200*time.Millisecond, 0.95))
		a.Eventually(time.Minute, "one replica again", func() error { return a.counts("web", 1) })
	})
}

// Each service scales on a different signal. It has one replica until the signal demands more, and
// reports the reason.
func TestAutoscaleOnEachSignal(t *testing.T) {
	t.Parallel()
	signals := []struct {
		name, target string
		more         string // extra service configuration
		ask          string // path to request until there are two replicas; "" if no load is needed
		why          string // expected in scale --why
	}{
		{"cpu", "target: {cpu: 70%}", `deploy: {resources: {reservations: {cpus: "0.1"}}}`, "/compute?ms=40", "cpu of"},
		{"memory", "target: {memory: 50%}", "mem_limit: 128m", "/keep?mib=80", "memory of"},
		{"latency", "target: {latency: 50ms}", "", "/slow?ms=80", "latency"},
		{"rate", "target: {rate: 10}", "", "/", "rate of"},
		{"sessions", "target: {sessions: 5}", "", "/remember?name=%d", "sessions of"},
		{"external", `target: {external: {url: "http://queue:8080/length", target: 10}}`, "", "", "external of"},
		{"schedule", `schedule: [{cron: "* * * * *", for: 1h, min: 2}]`, "", "", "between 2 and 2 by schedule"},
	}
	file := fmt.Sprintf("name: shop\nservices:\n  queue:\n    x-holdfast: {go: {dir: %q, package: ./test/e2e/server}}\n"+
		"    expose: [\"8080\"]\n    environment: [LENGTH=15]\n", repository(t))
	for _, s := range signals {
		sessions := ""
		if s.name == "sessions" {
			sessions = "sessions: shared, "
		}
		file += fmt.Sprintf("  %s:\n    x-holdfast: {go: {dir: %q, package: ./test/e2e/server}, kind: stateless, %sroute: {path: /%s, strip: true, port: 8080}, "+
			"scale: {min: 1, max: 2, window: 2s, burst: 500ms, %s}}\n    %s\n", s.name, repository(t), sessions, s.name, s.target, s.more)
	}
	a := deploy(t, started(t), file)
	for _, s := range signals {
		asked := 0
		a.Eventually(time.Minute, "two replicas by "+s.name, func() error {
			for range 5 {
				if s.ask == "" {
					break
				}
				asked++
				path := s.ask
				if strings.Contains(path, "%d") {
					path = fmt.Sprintf(path, asked)
				}
				if _, err := a.get("/" + s.name + path); err != nil {
					return err
				}
			}
			return a.atLeast(s.name, 2)
		})
		if why := a.run("scale", "--why", s.name); !strings.Contains(why, s.why) {
			t.Errorf("scale --why does not say %q: %s", s.why, why)
		}
	}
}

// Open connections count as load and keep their replica running. The service scales to zero after
// they close.
func TestAutoscaleOnConnections(t *testing.T) {
	variantOf(t, TestAutoscaleOnEachSignal)
	t.Parallel()
	file := strings.Replace(scaledApp(t, "{min: 0, max: 3, target: {connections: 2}, window: 1s, burst: 500ms, down: 1s, idle: 1s}"),
		"    environment:", "    ports: [\"9000:8080\"]\n    environment:", 1)
	a := deploy(t, started(t), strings.Replace(file, "route: {path: /, port: 8080}", "client_connections: 100", 1))
	a.Eventually(time.Minute, "no replica is left", func() error { return a.counts("web", 0) })
	var open []net.Conn
	for range 4 {
		c, err := a.Dial(t.Context(), "tcp", "127.0.0.1:9000")
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		open = append(open, c)
	}
	a.waitReady("web", 3)
	for _, c := range open[1:] {
		c.Close()
	}
	a.Eventually(time.Minute, "one replica", func() error { return a.counts("web", 1) })
	if _, err := fmt.Fprint(open[0], "GET / HTTP/1.0\r\n\r\n"); err != nil {
		t.Error(err)
	}
	if answer, err := io.ReadAll(open[0]); err != nil || !strings.Contains(string(answer), "one web-") {
		t.Errorf("the client that stayed is answered %q, %v", answer, err)
	}
	open[0].Close()
	a.Eventually(time.Minute, "no replica is left", func() error { return a.counts("web", 0) })
}

// Four replicas are desired and two fit on the node. The status reports the shortage, and a second
// node is used as soon as it joins.
func TestANewNodeIsUsed(t *testing.T) {
	t.Parallel()
	s := netlab.Cluster(t, 2)
	s.Nodes[0].StartAgent()
	file := scaledApp(t, "{min: 1, max: 4, target: {rate: 5}, window: 2s, burst: 500ms}")
	file = strings.Replace(file, "deploy: {", "deploy: {resources: {reservations: {memory: 9g}}, ", 1)
	a := deploy(t, s.Nodes[0], file)
	a.waitReady("web", 1)
	a.underLoad(40, "/", func() {
		a.Eventually(time.Minute, "it is told that there is no room", func() error {
			why, events := a.run("scale", "--why", "web"), a.run("events")
			if !strings.Contains(why, "memory") || !strings.Contains(events, "service.short") {
				return fmt.Errorf("%s\n%s", why, events)
			}
			return a.atLeast("web", 2)
		})
		s.Nodes[1].StartAgent(joinFlags(t, s.Nodes[0])...)
		begin := time.Now()
		a.Eventually(time.Minute, "4 replicas", func() error { return a.atLeast("web", 4) })
		t.Logf("two replicas on the new node are ready %s after its agent has begun", time.Since(begin).Round(10*time.Millisecond))
		on := map[string]int{}
		for _, r := range a.ready("web") {
			if on[r.Node]++; on[r.Node] > 2 {
				t.Errorf("node %s has more replicas than room for them", r.Node)
			}
		}
	})
}

// counts returns nil when exactly n replicas of a service are meant to run.
func (a app) counts(service string, n int) error {
	if got := len(a.replicas(service, false)); got != n {
		return fmt.Errorf("%d replicas", got)
	}
	return nil
}

func (a app) atLeast(service string, n int) error {
	if got := len(a.ready(service)); got < n {
		return fmt.Errorf("%d replicas are ready", got)
	}
	return nil
}
