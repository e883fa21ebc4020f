package e2e

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/netlab"
)

// safetyApp has one service of each kind. Those with one replica start on the node that has the label.
const safetyApp = `name: shop
x-server: &server
  go: {dir: %[1]q, package: ./test/e2e/server}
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
  volatile:
    x-holdfast: {<<: *server, route: {path: /volatile, port: 8080, strip: true}, sessions: {mode: shared, durability: memory}}
    deploy: {mode: global}
  owned:
    x-holdfast: {<<: *server, route: {path: /owned, port: 8080, strip: true}, sessions: {mode: owned, by: {query: text}}}
    deploy: {mode: global}
  sticky:
    user: "0"
    x-holdfast: {<<: *server, route: {path: /sticky, port: 8080, strip: true}, kind: stateless, sessions: {mode: sticky, by: {query: text}}}
    tmpfs: [/data]
    deploy: {mode: global}
  memory:
    <<: *single
    x-holdfast: {<<: *server, route: {path: /memory, port: 8080, strip: true}, kind: stateful}
    tmpfs: [/data]
  volume:
    <<: *single
    x-holdfast: {<<: *server, route: {path: /volume, port: 8080, strip: true}}
    volumes: ["data:/data"]
  copied:
    <<: *single
    x-holdfast: {<<: *server, route: {path: /copied, port: 8080, strip: true}}
    volumes: ["copied:/data"]
  shared:
    <<: *single
    x-holdfast: {<<: *server, route: {path: /shared, port: 8080, strip: true}}
    volumes: [{type: bind, source: %[2]q, target: /data, x-holdfast: {shared: true}}]
  bind:
    user: "0"
    x-holdfast: {<<: *server, route: {path: /bind, port: 8080, strip: true}}
    volumes: ["./data:/data"]
volumes: {data: {}, copied: {x-holdfast: {snapshots: {every: 24h, copies: 1}}}}
`

var (
	safetyGlobals  = []string{"web", "sessions", "volatile", "owned", "sticky"}
	safetyServices = slices.Concat(safetyGlobals, []string{"memory", "volume", "copied", "shared", "bind"})
)

// safetyRequests is how many requests store sends through each gateway.
const safetyRequests = 10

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
	fault    api.Fault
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
		{api.FaultReplicaDies, l.killReplicas, all, nothing, false},
		{api.FaultAgentRestarts, func() { l.victim.StopAgent(); l.victim.StartAgain() }, all, nothing, true},
		{api.FaultAgentDown, func() { l.victim.KillAgent(); l.awaitDead() }, all, l.victim.StartAgain, true},
		{api.FaultNodeDown, func() { l.segment.Isolate(l.victim); l.awaitDead() }, l.others, func() { l.segment.Heal() }, true},
		{api.FaultQuorumLost, func() { powerOff(l.others) }, victim, func() { netlab.PowerOn(l.others...) }, true},
		{api.FaultPowerCut, func() { powerOff(all); netlab.PowerOn(all...) }, all, nothing, false},
		{api.FaultNodeLost, func() { l.victim.PowerOff(); l.awaitDead() }, l.others, l.replaceVictim, false},
	} {
		l.try(e)
	}
	if !l.has("copied", "before-the-copy") {
		t.Error("the recovered volume lacks what was written before its copy was taken")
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
	l.copyVolume()
	return l
}

// copyVolume writes to the volume that has copies, and waits until another node has a copy of that.
func (l *safetyLab) copyVolume() {
	l.Eventually(time.Minute, "copied stores a note", func() error { return l.store(l.others, "copied", "before-the-copy") })
	written := time.Now()
	l.run("volume", "snapshot", "shop_copied")
	l.Eventually(time.Minute, "the snapshot is copied", func() error {
		for _, v := range volumes(l.Node) {
			if slices.ContainsFunc(v.Backups, func(b holdfast.Backup) bool { return b.Copy() && b.Taken.After(written) }) {
				return nil
			}
		}
		return errors.New("there is no copy")
	})
	if p := l.predictions(api.FaultNodeLost)["copied"]; !strings.Contains(p.Lost, "data written to shop_copied after") {
		l.T.Errorf("the copy does not count: %+v", p)
	}
}

func (l *safetyLab) try(e safetyCase) {
	begin := time.Now()
	l.gather()
	marker := strings.ReplaceAll(string(e.fault), " ", "-")
	l.awaitServing(l.segment.Nodes, marker)
	before := slices.Concat(l.ready("volume"), l.ready("copied"), l.ready("bind"))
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
		// Whether the surviving node had received the last writes is chance, so a loss must be predicted and need not occur.
		chance := service == "volatile" && e.fault == api.FaultQuorumLost
		if lost := !l.has(service, marker); (lost || chance) != p.DataLoss {
			l.T.Errorf("%s: data lost: %t, predicted %+v", service, lost, p)
		}
	}
	if after := slices.Concat(l.ready("volume"), l.ready("copied"), l.ready("bind")); e.spares && !slices.EqualFunc(before, after, sameReplica) {
		l.T.Errorf("%s: servers on local storage were restarted: %+v", e.fault, after)
	}
	l.T.Logf("%s: checked in %v", e.fault, time.Since(begin).Round(time.Second))
}

// compare asks all services at once, and names those that serve although an outage is predicted, or the reverse.
func (l *safetyLab) compare(gateways []*netlab.Node, predicted map[string]api.FaultOutcome) error {
	var asking errgroup.Group
	for service, p := range predicted {
		asking.Go(func() error {
			if err := l.store(gateways, service, "probe"); (err != nil) != p.Outage {
				return fmt.Errorf("requests to %s end with %v, predicted %+v", service, err, p) //nolint:errorlint // the error may be nil
			}
			return nil
		})
	}
	return asking.Wait()
}

func (l *safetyLab) predictions(fault api.Fault) map[string]api.FaultOutcome {
	var reports []api.SafetyReport
	l.runJSON(&reports, "safety")
	out := map[string]api.FaultOutcome{}
	for _, r := range reports {
		out[r.Service] = r.Outcomes[slices.IndexFunc(r.Outcomes, func(o api.FaultOutcome) bool { return o.Fault == fault })]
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
	for _, service := range safetyGlobals {
		l.waitReady(service, 3)
	}
}

// store has a service store text, several times through each gateway so that every replica is asked. For owned and sticky
// sessions each request is a session of its own.
func (l *safetyLab) store(gateways []*netlab.Node, service, text string) error {
	path := "/note?text="
	switch service {
	case "web":
		path = "/?"
	case "sessions", "volatile":
		path = "/remember?name="
	case "owned":
		path = "/count?text="
	}
	for g, n := range gateways {
		client := n.Client()
		client.Timeout = time.Second
		defer client.CloseIdleConnections()
		for i := range safetyRequests {
			text := text
			if service == "owned" || service == "sticky" {
				text = sessionName(text, g*safetyRequests+i)
			}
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

func sessionName(text string, n int) string { return fmt.Sprintf("%s-%02d", text, n) }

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
	case "sessions", "volatile":
		return l.mustGet("/"+service+"/recall?name="+text) == ":1"
	case "owned":
		return l.allSessions(text, func(name string) bool { return !strings.HasPrefix(l.mustGet("/owned/count?text="+name), "0 ") })
	case "sticky":
		return l.allSessions(text, func(name string) bool {
			notes, _ := l.get("/sticky/note?text=" + name) // a new replica answers 404
			return strings.Contains(notes, name)
		})
	}
	return strings.Contains(l.mustGet("/"+service+"/note"), text)
}

// allSessions reports whether kept is true for each session in which store has put text through all gateways.
func (l *safetyLab) allSessions(text string, kept func(name string) bool) bool {
	for n := range len(l.segment.Nodes) * safetyRequests {
		if !kept(sessionName(text, n)) {
			return false
		}
	}
	return true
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
		if n, err := client.Node(l.T.Context(), l.victimID); err != nil || !n.Status.Dead() {
			return fmt.Errorf("it is %q, %v", n.Status.Liveness, err) //nolint:errorlint // the error may be nil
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
	l.run("volume", "recover", "shop_copied")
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
