package cli

import (
	"strings"
	"testing"
)

func TestSafety(t *testing.T) {
	r := newRig(t)
	r.deployed()
	out := strings.Join(strings.Fields(r.ok("safety")), " ")
	for _, want := range []string{
		"api (stateless)", "web (stateless) WHEN SAFE LOST CLIENTS WAIT a replica dies yes nothing not at all: other replicas serve requests",
		"a node is down no nothing until the node is back", "to be safe when a node is down: add nodes",
	} {
		if !strings.Contains(out, want) {
			t.Errorf("safety does not say %q:\n%s", want, out)
		}
	}
	if out := r.ok("safety", "api"); strings.Contains(out, "web (") {
		t.Errorf("safety api printed\n%s", out)
	}
	if got := r.run("safety", "wbe"); got.code != 3 || !strings.Contains(got.errout, "did you mean web?") {
		t.Errorf("safety wbe: %d %s", got.code, got.errout)
	}
}
