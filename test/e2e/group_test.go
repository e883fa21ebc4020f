package e2e

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/test/netlab"
)

// Users in the holdfast group can use the agent without root. Others are told how to join the
// group.
func TestGroupMembersUseAgentWithoutRoot(t *testing.T) {
	t.Parallel()
	n := netlab.New(t, "one")
	groups := filepath.Join(n.Dir, "group")
	if err := os.WriteFile(groups, []byte("root:x:0:\nholdfast:x:54321:daemon\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	n.Output("mount", "--bind", groups, "/etc/group")
	n.StartAgent()
	dir, err := os.MkdirTemp("", "hf") // other users cannot enter t.TempDir
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	program := filepath.Join(dir, "holdfast")
	text, err := os.ReadFile(netlab.Binary(t))
	if err := errors.Join(err, os.Chmod(dir, 0o755), os.WriteFile(program, text, 0o755)); err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct {
		group, says string
		code        int
	}{{"54321", n.Name, 0}, {"54322", "sudo usermod -aG holdfast nobody and log in again", 8}} {
		cmd := n.Command("setpriv", "--reuid", "65534", "--regid", "65534", "--groups", tc.group, program, "--socket", n.Socket(), "node", "ls")
		out, _ := cmd.CombinedOutput() // the exit code is checked instead
		if code := cmd.ProcessState.ExitCode(); code != tc.code || !strings.Contains(string(out), tc.says) {
			t.Errorf("node ls in group %s: exit %d: %s", tc.group, code, out)
		}
	}
	for user, want := range map[string]string{"root": "200 202 ", "daemon": "200 202 ", "nobody": "403 403 "} {
		const ask = `curl -so /dev/null -w '%{http_code} ' http://127.0.0.1:5050/v2`
		if got, _ := n.Command("setpriv", "--reuid", user, "sh", "-c", ask+"/_catalog; "+ask+"/web/blobs/uploads/ -XPOST").CombinedOutput(); string(got) != want {
			t.Errorf("%s lists images and begins a push: %q, want %q", user, got, want)
		}
	}
	sockets, err := filepath.Glob(filepath.Join(n.RunDir(), "*.sock"))
	if err != nil || len(sockets) < 3 {
		t.Fatalf("sockets %v, %v", sockets, err)
	}
	for _, socket := range sockets {
		info, err := os.Stat(socket)
		if err != nil {
			t.Fatal(err)
		}
		if open := info.Mode().Perm()&0o077 != 0; open != (socket == n.Socket()) {
			t.Errorf("%s has mode %s", socket, info.Mode())
		}
	}
}
