package cli

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/cli/command"
	contextscmd "github.com/holdfast/holdfast/internal/cli/contexts"
	"github.com/holdfast/holdfast/internal/server/servertest"
)

// remoteRig is a rig whose agent listens for users, with a home of its own.
func remoteRig(t *testing.T) *rig {
	t.Helper()
	r := newRig(t)
	r.deployed()
	r.agent.Cluster.Listen(t)
	r.vars["HOME"] = t.TempDir()
	r.env.Now = time.Now // certificates go by the clock
	return r
}

// away removes the rig's socket, so that later commands must use a context.
func (r *rig) away() { delete(r.vars, "HOLDFAST_SOCKET") }

func TestContexts(t *testing.T) {
	r := remoteRig(t)
	r.ok("cluster", "user", "add", "ada", "--role", "deployer", "--app", "arcade")
	info, err := os.Stat("ada.context")
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Fatalf("the file is %v, %v", info, err)
	}
	if got := r.run("cluster", "user", "add", "bob", "--role", "viewer", "--out", "ada.context"); got.code != command.ExitUsage || !strings.Contains(got.errout, "file exists") {
		t.Errorf("written over a file: %d %s", got.code, got.errout)
	}
	if got := r.run("cluster", "user", "add", "ada", "--role", "viewer", "--out", "again"); got.code != command.ExitConflict {
		t.Errorf("a user twice: %d %s", got.code, got.errout)
	}
	if _, err := os.Stat("again"); err == nil {
		t.Error("a file of a user who was not made is left")
	}
	bob := r.ok("cluster", "user", "add", "bob", "--role", "viewer", "--out", "-", "--for", "12h", "--once")
	if err := os.WriteFile("bob.context", []byte(bob), 0o600); err != nil {
		t.Fatal(err)
	}
	users := r.ok("cluster", "user", "ls")
	if !strings.Contains(users, "ada") || !strings.Contains(users, "arcade") || !strings.Contains(users, "89d") || !strings.Contains(users, "11h59m") {
		t.Errorf("users are\n%s", users)
	}
	r.away()
	r.ok("context", "add", "prod", "ada.context")
	r.ok("context", "add", "look", "bob.context")
	for _, path := range []string{"contexts/prod.json", "contexts/look.json"} {
		info, err := os.Stat(filepath.Join(r.vars["HOME"], ".config/holdfast", path))
		if err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("%s is %v, %v", path, info, err)
		}
	}
	for _, args := range [][]string{
		{"ps", "-p", "arcade", "--context", "prod"},
		{"scale", "web=3", "-p", "arcade", "--context", "prod"},
		{"logs", "-p", "arcade", "--context", "look"},
		{"exec", "-p", "arcade", "web", "true", "--context", "prod"},
		{"audit", "--context", "look"},
	} {
		if args[0] == "exec" {
			args = []string{"--context", "prod", "exec", "-p", "arcade", "web", "true"}
		}
		r.ok(args...)
	}
	if got := r.run("scale", "web=1", "-p", "arcade", "--context", "look"); got.code != command.ExitForbidden || lastMessage(got.errout) != "user bob (viewer) may not do scale-service: it needs the role deployer" {
		t.Errorf("a viewer who scales: %d %s", got.code, got.errout)
	}
	r.ok("context", "use", "prod")
	r.ok("ps")
	if out := r.ok("version"); !strings.Contains(out, "context prod") {
		t.Errorf("version says %s", out)
	}
	var views []contextscmd.View
	if err := json.Unmarshal([]byte(r.ok("context", "ls", "--json")), &views); err != nil {
		t.Fatal(err)
	}
	if len(views) != 3 || views[0].InUse || !views[2].InUse || views[2].Name != "prod" || views[2].User != "ada" {
		t.Errorf("contexts are %+v", views)
	}
	if out := r.ok("context", "ls"); strings.Contains(out, "PRIVATE") || !strings.Contains(out, "prod *") {
		t.Errorf("contexts are\n%s", out)
	}
	r.project = arcade("nginx:1.28")
	r.ok("up")
	audit := r.ok("audit", "--json", "--app", "arcade")
	if !strings.Contains(audit, `"who":"user ada"`) || !strings.Contains(audit, `"operation":"deploy-app"`) || !strings.Contains(audit, `"operation":"exec"`) {
		t.Errorf("the audit log is\n%s", audit)
	}
	for _, node := range r.agent.Cluster.Members() {
		r.ok("ps", "--node", node)
	}
	r.ok("context", "rm", "prod")
	if got := r.run("ps"); got.code != command.ExitUnavailable {
		t.Errorf("after its removal the context is used: %d %s", got.code, got.errout)
	}
	r.vars["HOLDFAST_SOCKET"] = r.agent.Socket
	r.ok("cluster", "user", "rm", "bob")
	if got := r.run("ps", "--context", "look"); got.code != command.ExitForbidden || !strings.Contains(got.errout, "the cluster refuses the certificate of user bob") {
		t.Errorf("a removed user: %d %s", got.code, got.errout)
	}
}

// TestCertificatesAreRenewed checks that a command renews a certificate with a third of its
// lifetime left, and that an expired one gives a helpful error.
func TestCertificatesAreRenewed(t *testing.T) {
	r := remoteRig(t)
	r.ok("cluster", "user", "add", "ada", "--role", "viewer")
	r.ok("context", "add", "prod", "ada.context", "--use")
	r.away()
	file := filepath.Join(r.vars["HOME"], ".config/holdfast/contexts/prod.json")
	read := func() string {
		t.Helper()
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	first := read()
	r.ok("ps", "-p", "arcade")
	if read() != first {
		t.Error("renewed at once")
	}
	r.env.Now = func() time.Time { return time.Now().Add(70 * 24 * time.Hour) }
	r.ok("ps", "-p", "arcade")
	if read() == first {
		t.Error("not renewed")
	}
	r.env.Now = func() time.Time { return time.Now().Add(100 * 24 * time.Hour) }
	if got := r.run("ps"); got.code != command.ExitForbidden || !strings.Contains(got.errout, "the certificate in context prod expired at") {
		t.Errorf("one that ended: %d %s", got.code, got.errout)
	}
}

func TestMistakesWithContexts(t *testing.T) {
	r := remoteRig(t)
	if err := os.WriteFile("empty", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	r.ok("cluster", "user", "add", "ada", "--role", "viewer")
	r.ok("context", "add", "prod", "ada.context")
	other := servertest.Start(t)
	r.vars["HOLDFAST_SOCKET"] = other.Socket
	r.ok("cluster", "user", "add", "eve", "--role", "viewer")
	for _, tt := range []struct {
		args string
		code int
		text string
	}{
		{"cluster user add eve", 2, `--role : want admin, deployer, viewer, allocator or metrics`},
		{"cluster user add eve --role root", 2, `--role root: want admin, deployer, viewer, allocator or metrics`},
		{"cluster user add e/ve --role viewer", 2, `user "e/ve": want letters, digits and . _ @ -, at most 63`},
		{"cluster user add bob --role viewer --for soon", 2, `--for soon: want days like 90d, or a duration of at least a minute, like 12h`},
		{"cluster user set bob --role viewer", 3, "no user bob; `holdfast cluster user ls` lists them"},
		{"cluster user set ada", 2, "nothing to change: use --role, --app or --all-apps"},
		{"cluster user set ada --role root", 2, "--role root: want admin, deployer, viewer, allocator or metrics"},
		{"cluster user set ada --app shop --all-apps", 2, "--all-apps cannot be used with --app"},
		{"cluster user rm bob", 3, "no user bob; `holdfast cluster user ls` lists them"},
		{"context add local ada.context", 2, `context "local": want letters, digits and . _ @ -, at most 63, and not "local"`},
		{"context add ../x ada.context", 2, `context "../x": want letters, digits and . _ @ -, at most 63, and not "local"`},
		{"context add test nosuchfile", 2, `read context: open nosuchfile: no such file or directory`},
		{"context add test empty", 2, "read empty: not a context: want the file that `holdfast cluster user add` wrote"},
		{"context add prod eve.context", 4, `context prod belongs to a different cluster: choose another name, or run holdfast context rm prod first`},
		{"context use prd", 3, `no context "prd": did you mean prod?`},
		{"context rm prd", 3, `no context "prd": did you mean prod?`},
		{"ps --context prd", 3, `no context "prd": did you mean prod?`},
		{"ps --context ../x", 2, `context "../x": want letters, digits and . _ @ -, at most 63, and not "local"`},
		{"trust --print --context prod", 2, `route trust acts on this machine only: it cannot be used with --context or --node`},
		{"audit --since yesterday", 2, `--since yesterday: want a duration like 10m or a time like 2026-01-02T15:04:05Z`},
		{"audit --tail few", 2, `--tail few: want a number of entries, or all`},
	} {
		got := r.run(strings.Fields(tt.args)...)
		if got.code != tt.code || lastMessage(got.errout) != tt.text {
			t.Errorf("holdfast %s: exit code %d, want %d\n got: %s\nwant: %s", tt.args, got.code, tt.code, lastMessage(got.errout), tt.text)
		}
	}
}
