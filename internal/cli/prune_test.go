package cli

import (
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/pkg/api"
)

// Prune must not delete a database by accident: it keeps named volumes by default and asks for
// confirmation.
func TestVolumePruneAsks(t *testing.T) {
	r := newRig(t)
	for _, v := range []api.VolumeInfo{
		{Name: "shop_db"},
		{Name: "left-over", Anonymous: true, SizeBytes: 2048},
		{Name: "busy", Anonymous: true, UsedBy: []string{"web-1"}},
		{Name: "named", App: "blog"},
		{Name: "far", Unavailable: "node two is dead"},
	} {
		r.agent.Volumes.Add(v)
	}
	left := func(want string) {
		t.Helper()
		if got := strings.Join(strings.Fields(r.ok("volume", "ls", "-q")), " "); got != want {
			t.Errorf("left are %s, want %s", got, want)
		}
	}
	if got := r.run("volume", "prune"); got.code != command.ExitUsage || !strings.Contains(got.errout, "left-over   2.0 KiB") || !strings.Contains(lastMessage(got.errout), "--force") {
		t.Errorf("with nobody to ask: exit code %d\n%s", got.code, got.errout)
	}
	s := r.onTerminal("volume", "prune")
	s.await("[y/N] ")
	s.typed("\n")
	if code := s.end(); code != command.ExitFailed {
		t.Errorf("without a yes the exit code is %d", code)
	}
	left("shop_db left-over busy named far")
	s = r.onTerminal("volume", "prune")
	s.await("[y/N] ")
	s.typed("y\n")
	s.await("removed left-over")
	s.end()
	left("shop_db busy named far")
	if got := r.run("volume", "prune"); got.code != command.ExitOK || !strings.Contains(got.errout, "kept 1 unused volume") {
		t.Errorf("with nothing to do: exit code %d\n%s", got.code, got.errout)
	}
	r.ok("volume", "prune", "-a", "-f")
	left("busy named far")
}

// An imported or pushed image may be the only copy, so prune keeps it by default.
func TestImagePruneAsks(t *testing.T) {
	r := newRig(t)
	build := "shop/web:" + strings.Repeat("0a", 16)
	for _, i := range []api.Image{{Name: "web:1", InUse: true}, {Name: "imported:1"}, {Name: build, SizeBytes: 2048}} {
		r.agent.Images.Add(i)
	}
	if got := r.run("image", "prune"); got.code != command.ExitUsage || !strings.Contains(got.errout, build) || strings.Contains(got.errout, "imported:1") {
		t.Errorf("with nobody to ask: exit code %d\n%s", got.code, got.errout)
	}
	s := r.onTerminal("image", "prune")
	s.await("[y/N] ")
	s.typed("y\n")
	s.await("removed " + build)
	s.end()
	if got := r.run("image", "prune"); got.code != command.ExitOK || !strings.Contains(got.errout, "kept 1 unused image") {
		t.Errorf("with nothing to do: exit code %d\n%s", got.code, got.errout)
	}
	r.ok("image", "prune", "-a", "-f")
	if got := strings.TrimSpace(r.ok("image", "ls", "-q")); got != "web:1" {
		t.Errorf("left are %s", got)
	}
}

func TestVolumePruneListsNodesOnce(t *testing.T) {
	var listed atomic.Int32
	agent := http.NewServeMux()
	agent.HandleFunc("GET /v1/volumes", func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, `[{"name": "a", "node": "n1"}, {"name": "b", "node": "n1"}]`)
	})
	agent.HandleFunc("GET /v1/nodes", func(w http.ResponseWriter, _ *http.Request) {
		listed.Add(1)
		io.WriteString(w, `[{"id": "n1", "name": "berlin"}]`)
	})
	r := newRig(t)
	r.connectTo(agent)
	if got := r.run("volume", "prune", "--all"); listed.Load() != 1 || strings.Count(got.errout, "berlin") != 2 {
		t.Errorf("listed the nodes %d times:\n%s", listed.Load(), got.errout)
	}
}
