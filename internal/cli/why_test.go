package cli

import (
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/server/servertest"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestPlanWhy(t *testing.T) {
	r := newRig(t)
	r.deployed()
	r.agent.Put(t, &holdfast.Node{ID: "n9", Name: "spare", CPUs: 1}, &holdfast.NodeStatus{Node: "n9", Drained: true})
	out := strings.Join(strings.Fields(r.ok("plan", "--why", "web")), " ")
	for _, want := range []string{
		"web (replicated) SLOT REPLICA STATE NODE REASON 1 arcade-web-1-r1 running one",
		"slots 1, 2, current node eligibility: NODE FITS REASON one best",
		"1 of the service on it, 0 % reserved, 3 replicas in total spare no drained",
	} {
		if !strings.Contains(out, want) {
			t.Errorf("plan --why does not say %q:\n%s", want, out)
		}
	}
	if got := r.run("plan", "--why", "wbe"); got.code != 3 || !strings.Contains(got.errout, "did you mean web?") {
		t.Errorf("plan --why wbe: %d %s", got.code, got.errout)
	}
	for _, more := range [][]string{{"web"}, {"--scale", "web=3"}} {
		if got := r.run(append([]string{"plan", "--why", "web"}, more...)...); got.code != 2 || !strings.Contains(got.errout, "it takes one SERVICE") {
			t.Errorf("plan --why web %v: %d %s", more, got.code, got.errout)
		}
	}
}

// ps explains why a service has fewer replicas than desired.
func TestPsTellsOfReplicasThatAreNowhere(t *testing.T) {
	r := newRig(t)
	r.agent.Put(t,
		&holdfast.App{Name: "arcade"},
		&holdfast.Service{App: "arcade", Name: "web", Release: 1, Backoff: holdfast.Backoff{Reason: "no node fits (1 node: drained)"}},
		&holdfast.Release{App: "arcade", Service: "web", Number: 1, Spec: holdfast.Spec{Name: "web", Mode: holdfast.Replicated, Replicas: 3}},
		&holdfast.Replica{ID: "arcade-web-1-abc", App: "arcade", Service: "web", Release: 1, Slot: 1, Node: "n1", Desired: holdfast.Run, Created: servertest.Epoch},
	)
	r.project = arcade("nginx:1.27")
	out := strings.Join(strings.Fields(r.ok("ps")), " ")
	for _, want := range []string{
		"web - (2 more) 1 waiting - - - no node fits (1 node: drained)",
		"web: 2 of 3 replicas are not placed (holdfast plan --why web)",
	} {
		if !strings.Contains(out, want) {
			t.Errorf("ps does not say %q:\n%s", want, out)
		}
	}
}

// ps shows a running replica's placement reason, unless there is only one node.
func TestPsSaysWhyReplicasAreWhereTheyAre(t *testing.T) {
	r := newRig(t)
	r.agent.Put(t,
		&holdfast.App{Name: "arcade"}, &holdfast.Service{App: "arcade", Name: "web", Release: 1},
		&holdfast.Release{App: "arcade", Service: "web", Number: 1, Spec: holdfast.Spec{Name: "web", Mode: holdfast.Replicated, Replicas: 1}},
		&holdfast.Replica{ID: "arcade-web-1-abc", App: "arcade", Service: "web", Release: 1, Slot: 1, Node: "n1", Desired: holdfast.Run, Placed: "0 % reserved", Created: servertest.Epoch},
		&holdfast.Status{ID: "arcade-web-1-abc", Node: "n1", State: holdfast.Running, Ready: true},
	)
	r.project = arcade("nginx:1.27")
	if out := r.ok("ps"); strings.Contains(out, "reserved") {
		t.Errorf("of the only node it says\n%s", out)
	}
	r.agent.Put(t, &holdfast.Node{ID: "n2", Name: "two"})
	if out := r.ok("ps"); !strings.Contains(out, "0 % reserved") {
		t.Errorf("of one of two nodes it says\n%s", out)
	}
}
