package cli

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/cli/clitest"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/server/servertest"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestSnapshots(t *testing.T) {
	r := newRig(t)
	r.agent.Volumes.Add(api.VolumeInfo{Name: "data", App: "arcade", SizeBytes: 5 << 30, Created: servertest.Epoch, Node: "n1"})
	r.agent.Volumes.Add(api.VolumeInfo{Name: "busy", UsedBy: []string{"arcade-db-1-x"}})
	out := r.ok("volume", "snapshot", "data", "busy", "--why", "before the migration") + r.ok("volume", "snapshots") + r.ok("volume", "snapshots", "busy")
	out += r.ok("volume", "restore", "data") + r.ok("volume", "restore", "data@s1")
	out += r.ok("volume", "export", "data@s1") + "\n"
	file := filepath.Join(t.TempDir(), "data.tar")
	r.ok("volume", "export", "data", file)
	out += r.ok("volume", "import", "copy", file)
	r.env.Stdin = strings.NewReader("tar")
	out += r.ok("volume", "import", "again") + r.ok("volume", "rm", "data@s1", "copy")
	clitest.Golden(t, "snapshots.txt", out)
	for _, c := range []struct {
		args string
		code int
		want string
	}{
		{"volume snapshot none", command.ExitNotFound, `no volume "none"`},
		{"volume restore busy", command.ExitConflict, "volume busy is in use by arcade-db-1-x; scale its service to 0 first"},
		{"volume rm data@s1", command.ExitNotFound, "volume data has no snapshot s1 on this node"},
		{"volume import data none.tar", command.ExitUsage, "import: open none.tar: no such file or directory"},
	} {
		if got := r.run(strings.Fields(c.args)...); got.code != c.code || lastMessage(got.errout) != c.want {
			t.Errorf("%s: exit code %d, %s", c.args, got.code, got.errout)
		}
	}
}

func TestCopiesOfSnapshots(t *testing.T) {
	r := newRig(t)
	policy := &holdfast.SnapshotPolicy{Every: holdfast.Duration(time.Minute), Keep: 7, Copies: 1}
	taken := servertest.Epoch.Add(time.Minute)
	r.agent.Volumes.Add(api.VolumeInfo{Name: "copied", Node: "n1", Policy: policy, Backups: []holdfast.Backup{
		{Volume: "copied", Node: "n1", From: "n1", Snapshot: "s1", Taken: taken}, {Volume: "copied", Node: "n2", From: "n1", Snapshot: "s1", Taken: taken},
	}})
	r.agent.Volumes.Add(api.VolumeInfo{Name: "failed", Node: "n1", Policy: policy, Backups: []holdfast.Backup{
		{Volume: "failed", Node: "n1", From: "n1", Failed: "take snapshot: the disk is full"},
	}})
	r.agent.Volumes.Add(api.VolumeInfo{Name: "lost", Node: "n2", Unavailable: "node two is dead", Policy: policy, Backups: []holdfast.Backup{
		{Volume: "lost", Node: "n1", From: "n2", Snapshot: "s1", Taken: taken},
	}})
	clitest.Golden(t, "copies.txt", r.ok("volume", "ls"))
	if got := r.run("volume", "recover", "lost"); got.code != command.ExitNotFound || !strings.Contains(got.errout, "is not bound to a node") {
		t.Errorf("recover what the state does not know: %d, %s", got.code, got.errout)
	}
}
