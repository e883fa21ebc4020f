package cli

import (
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/cli/clitest"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// A standalone network is referenced as external, cannot be removed while in use, and is not listed
// as an app.
func TestNetworks(t *testing.T) {
	r := newRig(t)
	r.agent.World.Run(t)
	r.project = arcade("nginx:1.27")
	r.project.Deployment.Networks = map[string]holdfast.Network{"default": {Name: "Proxy", External: true}}
	if got := r.run("up"); got.code != command.ExitNotFound || !strings.Contains(got.errout, "holdfast network create Proxy") {
		t.Errorf("without the network: %d %s", got.code, got.errout)
	}
	if out := r.ok("network", "create", "Proxy", "--subnet", "10.5.0.0/24"); out != "Proxy\n" {
		t.Errorf("create printed %q", out)
	}
	if got := r.run("network", "create", "Proxy"); got.code != command.ExitConflict {
		t.Errorf("create it again: %d %s", got.code, got.errout)
	}
	if out := r.ok("ps"); strings.Contains(out, "Proxy") {
		t.Errorf("ps: %s", out)
	}
	r.ok("up")
	clitest.Golden(t, "networks.txt", r.ok("network", "ls"))
	if got := r.run("network", "rm", "Proxy"); got.code != command.ExitConflict || !strings.Contains(got.errout, "in use by arcade") {
		t.Errorf("remove it in use: %d %s", got.code, got.errout)
	}
	r.ok("down")
	r.ok("network", "rm", "Proxy")
	if out := r.ok("network", "ls", "-q"); out != "" {
		t.Errorf("left are %s", out)
	}
	if got := r.run("network", "rm", "Proxy"); got.code != command.ExitNotFound {
		t.Errorf("remove it again: %d %s", got.code, got.errout)
	}
}

func TestNetworkCreatePrintsJSON(t *testing.T) {
	var network struct{ Name, Subnet string }
	if newRig(t).okJSON(&network, "network", "create", "proxy"); network.Name != "proxy" || network.Subnet == "" {
		t.Errorf("create printed %+v", network)
	}
}
