package e2e

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/test/netlab"
)

// A drill kills the session leader's node with all of its processes, and the node recovers by
// itself.
func TestDrillOfANode(t *testing.T) {
	s := three(t)
	a := deploy(t, s.Nodes[0], shop(t, "web", 3))
	a.waitReady("web", 3)
	id := a.threeKeepSessions()
	victim, rest := nodeOf(t, s, id)
	on := app{rest[0], a.dir}
	v := visit(on, "", "ada")
	v.buys("tea")
	// The drill outlasts the restart lease that the node took when it became a member. Until then it cannot be declared dead.
	drill := func(node string, more ...string) []string {
		return append([]string{"drill", "web", "--on", node, "--for", "22s", "--url", "http://127.0.0.1/healthz"}, more...)
	}
	for want, args := range map[string][]string{
		"with its replicas of shop/web? Cannot prompt": drill(victim.Name),
		"is serving this request":                      drill(on.Name, "--yes"),
	} {
		if out, err := on.inside(args...); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, %s; want %q", args, err, out, want)
		}
	}
	gateway, store := victim.Process("gateway"), victim.Process("session-store")

	out, err := on.inside(drill(victim.Name, "--yes", "--json")...)
	t.Logf("%s", out)
	if err != nil {
		t.Fatal(err)
	}
	var found struct {
		Killed, ReplacedBy                       []string
		Requests, Failed, Sessions, SessionsGone int
	}
	if err := json.Unmarshal([]byte(out), &found); err != nil {
		t.Fatal(err)
	}
	if len(found.Killed) == 0 || len(found.ReplacedBy) == 0 || found.Requests == 0 || found.Failed > 0 || found.Sessions != 1 || found.SessionsGone > 0 {
		t.Errorf("the drill found %+v", found)
	}
	if victim.Process("gateway") == gateway || victim.Process("session-store") == store {
		t.Error("the node's gateway or its session store went on")
	}
	if events := on.run("events", "--json"); !strings.Contains(events, "node.lost") {
		t.Errorf("the others never took it for dead:\n%s", events)
	}
	v.buys("tea")
	visit(app{victim, a.dir}, "", "bob").buys("tea")
}

// inside runs a command for the shop in the node's network namespace. The error includes its
// standard error.
func (a app) inside(args ...string) (string, error) {
	cmd := a.Command(netlab.Binary(a.T), append([]string{"--socket", a.Socket(), "-p", "shop"}, args...)...)
	var said strings.Builder
	cmd.Stderr = &said
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%w: %s", err, &said)
	}
	return string(out), err
}
