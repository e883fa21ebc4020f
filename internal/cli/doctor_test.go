package cli

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/agent/config"
	agentcmd "github.com/holdfast/holdfast/internal/cli/agent"
	"github.com/holdfast/holdfast/internal/cli/clitest"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/pkg/api"
)

func TestDoctor(t *testing.T) {
	r := newRig(t)
	found := []api.Check{
		{What: "kernel", Found: "Linux 6.1.0", Severe: true},
		{What: "clock", Found: "is not synchronised", Advice: "timedatectl set-ntp true"},
	}
	var agent config.Agent
	r.env.Examine = func(_ context.Context, opt config.Agent, _ bool) []api.Check {
		agent = opt
		return found
	}
	clitest.Golden(t, "doctor.txt", r.ok("doctor"))
	found[0].Advice = "install another"
	if got := r.run("doctor"); got.code != command.ExitUnsupported || !strings.Contains(got.errout, "kernel") {
		t.Errorf("without a kernel it ended with %d: %s", got.code, got.errout)
	}

	r.env.UnitPath = filepath.Join(t.TempDir(), agentcmd.UnitName)
	unit := r.ok("agent", "install", "--print", "--http", ":8080", "--node", `the "one" at 100%`)
	if err := os.WriteFile(r.env.UnitPath, []byte(unit), 0o600); err != nil {
		t.Fatal(err)
	}
	r.run("doctor")
	if agent.HTTP != ":8080" || agent.NodeName != `the "one" at 100%` {
		t.Errorf("it goes by the flags %+v", agent)
	}
}
