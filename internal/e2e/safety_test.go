package e2e

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/netlab"
	"github.com/holdfast/holdfast/plan/safety"
)

// safetyApp has one service of each kind. Those with one replica start on the node that has the label.
const safetyApp = `name: shop
x-server: &server
  go: {dir: %[1]q, package: ./internal/e2e/server}
x-single: &single
  user: "0"
  deploy: {update_config: {monitor: 1ms}, placement: {constraints: [node.labels.run == yes]}}
services:
  web:
    x-holdfast: {<<: *server, route: {path: /web, port: 8080, strip: true}}
    deploy: {mode: global}
  sessions:
    x-holdfast: {<<: *server, route: {path: /sessions, port: 8080, strip: true}, sessions: shared}
    deploy: {mode: global}
  memory:
    <<: *single
    x-holdfast: {<<: *server, route: {path: /memory, port: 8080, strip: true}, kind: stateful}
    tmpfs: [/data]
  volume:
    <<: *single
    x-holdfast: {<<: *server, route: {path: /volume, port: 8080, strip: true}}
    volumes: ["data:/data"]
  shared:
    <<: *single
    x-holdfast: {<<: *server, route: {path: /shared, port: 8080, strip: true}}
    volumes: [{type: bind, source: %[2]q, target: /data, x-holdfast: {shared: true}}]
  bind:
    user: "0"
    x-holdfast: {<<: *server, route: {path: /bind, port: 8080, strip: true}}
    volumes: ["./data:/data"]
volumes: {data: {}}
`

var safetyServices = []string{"web", "sessions", "memory", "volume", "shared", "bind"}

// safetyLab runs safetyApp with a replica of every service on victim. Commands go to another node.
type safetyLab struct {
	app
	segment  *netlab.Segment
	victim   *netlab.Node
	victimID string
	others   []*netlab.Node
}

// safetyCase causes one fault of the safety report.
type safetyCase struct {
	fault    safety.Fault
	cause    func()
	gateways []*netlab.Node // that run during the fault
	repair   func()
	spares   bool // the servers on local storage keep their processes
}

// Each fault of `holdfast safety` is caused for each kind of service. The outage and the data loss must be as predicted.
func TestSafetyPredictsEachFault(t *testing.T) {
	l := newSafetyLab(t)
	all, victim := l.segment.Nodes, []*netlab.Node{l.victim}
	nothing := func() {}
	for _, e := range []safetyCase{
		{safety.ReplicaDies, l.killReplicas, all, nothing, false},
		{safety.AgentRestarts, func() { l.victim.StopAgent(); l.victim.StartAgain() }, all, nothing, true},
		{safety.AgentDown, func() { l.victim.KillAgent(); l.awaitDead() }, all, l.victim.StartAgain, true},
		{safety.NodeDown, func() { l.segment.Isolate(l.victim); l.awaitDead() }, l.others, func() { l.segment.Heal() }, true},
		{safety.QuorumLost, func() { powerOff(l.others) }, victim, func() { netlab.PowerOn(l.others...) }, true},
		{safety.PowerCut, func() { powerOff(all); netlab.PowerOn(all...) }, all, nothing, false},
		{safety.NodeLost, func() { l.victim.PowerOff(); l.awaitDead() }, l.others, l.replaceVictim, false},
	} {
		l.try(e)
	}
}

func newSafetyLab(t *testing.T) *safetyLab {
	l := &safetyLab{segment: three(t)}
	l.victim, l.victimID, l.others = choose(l.segment, expectMembers(t, l.segment.Nodes[0], 3), false)
	l.app = app{l.others[0], t.TempDir()}
	l.victim.Own(l.dir)
	l.victim.Output("sh", "-c", "cd "+l.dir+" && mkdir data && echo original >data/notes")
	l.write(fmt.Sprintf(safetyApp, repository(t), t.TempDir()))
	l.run("node", "label", l.victim.Name, "run=yes")
	if r := l.Try(l.dir, "up"); r.Code != 0 || !strings.Contains(r.Err, "service bind runs only on node "+l.victim.Name) {
		t.Fatalf("up at a node without ./data: %+v", r)
	}
	if !l.has("bind", "original") {
		t.Fatal("bind did not start on the node that has its data")
	}
	return l
}

func (l *safetyLab) try(e safetyCase) {
	begin := time.Now()
	l.gather()
	marker := strings.ReplaceAll(string(e.fault), " ", "-")
	l.awaitServing(l.segment.Nodes, marker)
	before := slices.Concat(l.ready("volume"), l.ready("bind"))
	predicted := l.predictions(e.fault)

	e.cause()
	// Failovers take a moment and leases expire late, so the predictions must hold in several rounds in a row.
	l.Eventually(2*time.Minute, "the outages are as predicted", func() error {
		for range 3 {
			if err := l.compare(e.gateways, predicted); err != nil {
				return err
			}
		}
		return nil
	})
	e.repair()
	l.awaitServing(l.others, "probe")
	for service, p := range predicted {
		if lost := !l.has(service, marker); lost != p.DataLoss {
			l.T.Errorf("%s: data lost: %t, predicted %+v", service, lost, p)
		}
	}
	if after := slices.Concat(l.ready("volume"), l.ready("bind")); e.spares && !slices.EqualFunc(before, after, sameReplica) {
		l.T.Errorf("%s: servers on local storage were restarted: %+v", e.fault, after)
	}
	l.T.Logf("%s: checked in %v", e.fault, time.Since(begin).Round(time.Second))
}

// compare asks all services at once, and names those that serve although an outage is predicted, or the reverse.
func (l *safetyLab) compare(gateways []*netlab.Node, predicted map[string]safety.Outcome) error {
	var asking errgroup.Group
	for service, p := range predicted {
		asking.Go(func() error {
			if err := l.store(gateways, service, "probe"); (err != nil) != p.Outage {
				return fmt.Errorf("requests to %s end with %v, predicted %+v", service, err, p)
			}
			return nil
		})
	}
	return asking.Wait()
}

func (l *safetyLab) predictions(fault safety.Fault) map[string]safety.Outcome {
	var reports []safety.Report
	l.runJSON(&reports, "safety")
	out := map[string]safety.Outcome{}
	for _, r := range reports {
		out[r.Service] = r.Outcomes[slices.IndexFunc(r.Outcomes, func(o safety.Outcome) bool { return o.Fault == fault })]
	}
	return out
}

// gather brings the services that have failed over back to the victim, and leaves them free to fail over again.
func (l *safetyLab) gather() {
	label := func(value string) {
		for _, n := range l.others {
			l.run("node", "label", n.Name, "run="+value)
		}
	}
	label("no")
	for _, service := range []string{"memory", "shared"} {
		if l.waitReady(service, 1)[0].Node != l.victimID {
			l.run("restart", service)
		}
	}
	label("yes")
	l.waitReady("web", 3)
	l.waitReady("sessions", 3)
}

// store has a service store text, several times through each gateway so that every replica is asked.
func (l *safetyLab) store(gateways []*netlab.Node, service, text string) error {
	path := "/note?text="
	switch service {
	case "web":
		path = "/?"
	case "sessions":
		path = "/remember?name="
	}
	for _, n := range gateways {
		client := n.Client()
		client.Timeout = time.Second
		defer client.CloseIdleConnections()
		for range 10 {
			resp, err := client.Post("http://127.0.0.1/"+service+path+text, "", http.NoBody)
			if err != nil {
				return fmt.Errorf("at %s: %w", n.Name, err)
			}
			if resp.Body.Close(); resp.StatusCode != http.StatusOK {
				return fmt.Errorf("at %s: %s", n.Name, resp.Status)
			}
		}
	}
	return nil
}

func (l *safetyLab) awaitServing(gateways []*netlab.Node, text string) {
	for _, service := range safetyServices {
		l.Eventually(time.Minute, service+" stores "+text, func() error { return l.store(gateways, service, text) })
	}
}

// has reports whether a service still has the text that it stored.
func (l *safetyLab) has(service, text string) bool {
	switch service {
	case "web":
		return true
	case "sessions":
		return l.mustGet("/sessions/recall?name="+text) == ":1"
	}
	return strings.Contains(l.mustGet("/"+service+"/note"), text)
}

func (l *safetyLab) killReplicas() {
	for _, r := range l.ready("") {
		if r.Node == l.victimID {
			l.victim.Kill(r.Status.PID)
		}
	}
}

func (l *safetyLab) awaitDead() {
	client := api.Dial(l.Socket())
	defer client.Close()
	l.Eventually(time.Minute, "the node is dead", func() error {
		if n, err := client.Node(l.T.Context(), l.victimID); err != nil || !n.Standing.Dead() {
			return fmt.Errorf("it is %q, %v", n.Standing.Liveness, err)
		}
		return nil
	})
}

// replaceVictim does what the messages tell an operator who has no copy of the data.
func (l *safetyLab) replaceVictim() {
	data := filepath.Join(l.dir, "data")
	for _, n := range l.others {
		if n.Command("test", "-e", data).Run() == nil {
			l.T.Errorf("%s was created on %s", data, n.Name)
		}
	}
	l.run("node", "rm", l.victim.Name)
	l.run("volume", "recover", "shop_data", "--empty", "--on", l.Name)
	l.Output("mkdir", data)
	override := "services: {bind: {deploy: {update_config: {monitor: 1ms}, placement: {constraints: [node.hostname == " + l.Name + "]}}}}"
	if err := os.WriteFile(filepath.Join(l.dir, "compose.override.yaml"), []byte(override), 0o600); err != nil {
		l.T.Fatal(err)
	}
	l.run("up", "--wait-timeout", "2m", "bind")
}

func powerOff(nodes []*netlab.Node) {
	for _, n := range nodes {
		n.PowerOff()
	}
}
