package cli

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/agent/config"
	agentcmd "github.com/holdfast/holdfast/internal/cli/agent"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/test/testenv"
)

// fakeSystemd puts a fake systemctl on PATH that records its calls and fails for fail. The agent
// responds once the unit is enabled.
func (r *rig) fakeSystemd(fail string) (calls func() string) {
	r.t.Helper()
	dir := r.t.TempDir()
	log := filepath.Join(dir, "log")
	script := "#!/bin/sh\necho \"$*\" >>" + log + "\ncase \"$*\" in '" + fail + "') echo no such luck >&2; exit 3;; enable*) /bin/ln -s " +
		r.vars["HOLDFAST_SOCKET"] + " " + dir + "/api.sock;; esac\n"
	if err := os.WriteFile(filepath.Join(dir, "systemctl"), []byte(script), 0o755); err != nil {
		r.t.Fatal(err)
	}
	groupadd := "#!/bin/sh\necho \"groupadd $*\" >>" + log + "\n"
	if err := os.WriteFile(filepath.Join(dir, "groupadd"), []byte(groupadd), 0o755); err != nil {
		r.t.Fatal(err)
	}
	r.t.Setenv("PATH", dir)
	r.env.UnitPath = filepath.Join(dir, agentcmd.UnitName)
	r.vars["HOLDFAST_SOCKET"] = filepath.Join(dir, "api.sock") // no agent to stop
	return func() string {
		text, err := os.ReadFile(log)
		if err != nil {
			r.t.Fatal(err)
		}
		return string(text)
	}
}

func TestInstallAndUninstall(t *testing.T) {
	r := newRig(t)
	calls := r.fakeSystemd("none")
	got := r.run("agent", "install", "--data", "/srv/holdfast", "--http", ":8080")
	if !strings.HasPrefix(got.out, "installed "+r.env.UnitPath) || !strings.HasSuffix(got.errout, "equivalent to root: usermod -aG holdfast NAME\n") {
		t.Errorf("install printed %q and %q", got.out, got.errout)
	}
	unit, err := os.ReadFile(r.env.UnitPath)
	if err != nil {
		t.Fatal(err)
	}
	for _, line := range []string{
		"KillMode=process", "Restart=always", "StartLimitIntervalSec=0", "Delegate=yes", "RequiresMountsFor=/srv/holdfast",
		"After=network-online.target local-fs.target", "WantedBy=multi-user.target",
	} {
		if !strings.Contains(string(unit), "\n"+line+"\n") {
			t.Errorf("the unit lacks %s:\n%s", line, unit)
		}
	}
	if out := r.ok("agent", "uninstall"); !strings.HasPrefix(out, "removed "+r.env.UnitPath) {
		t.Errorf("uninstall printed %q", out)
	}
	const want = "daemon-reload\nstop holdfast.service\ngroupadd --system --force holdfast\nenable --now holdfast.service\ndisable --now holdfast.service\ndaemon-reload\n"
	if got := calls(); got != want {
		t.Errorf("systemctl was called with\n%swant\n%s", got, want)
	}
	got = r.run("agent", "uninstall")
	if got.code != command.ExitNotFound || lastMessage(got.errout) != "no unit is installed at "+r.env.UnitPath {
		t.Errorf("uninstall twice: %d %s", got.code, got.errout)
	}
}

// TestPurgeOfARemovedNode checks that purge deletes the agent's files, but not files next to a
// custom socket.
func TestPurgeOfARemovedNode(t *testing.T) {
	testenv.Root(t)
	r := newRig(t)
	data, run := t.TempDir(), t.TempDir()
	left := filepath.Join(run, "letter")
	for _, file := range []string{filepath.Join(data, "removed"), left} {
		if err := os.WriteFile(file, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	r.vars["HOLDFAST_SOCKET"] = filepath.Join(run, "hf.sock")
	if got := r.run("agent", "uninstall", "--purge", "--force", "--data", data); got.code != command.ExitUsage {
		t.Errorf("beside a socket that is no agent's: exit code %d: %s", got.code, got.errout)
	}
	for _, file := range []string{filepath.Join(data, "removed"), left} {
		if _, err := os.Stat(file); err != nil {
			t.Error(err)
		}
	}
	r.vars["HOLDFAST_SOCKET"] = filepath.Join(run, "api.sock")
	r.ok("agent", "uninstall", "--purge", "--force", "--data", data)
	for _, dir := range []string{data, run} {
		if _, err := os.Stat(dir); err == nil {
			t.Errorf("%s is left", dir)
		}
	}
}

func TestInstallKeepsTheJoinTokenOutOfTheUnit(t *testing.T) {
	r := newRig(t)
	r.fakeSystemd("none")
	r.ok("agent", "install", "--join", "10.0.0.1:7443", "--token", "hfjoin-secret")
	file := r.env.UnitPath + ".token"
	unit, err := os.ReadFile(r.env.UnitPath)
	if err != nil || strings.Contains(string(unit), "secret") || !strings.Contains(string(unit), " --token-file="+file) {
		t.Errorf("the unit is\n%s%v", unit, err)
	}
	if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the token file is %v, %v", info, err)
	}
	var token string
	r.env.Agent = func(_ context.Context, opt config.Agent) error { token = opt.Token; return nil }
	if r.ok("agent", "--join", "10.0.0.1:7443", "--token-file", file); token != "hfjoin-secret" {
		t.Errorf("the agent got the token %q", token)
	}
	r.ok("agent", "uninstall")
	if _, err := os.Stat(file); err == nil {
		t.Error("uninstall left the token file")
	}
}

func TestInstallFails(t *testing.T) {
	r := newRig(t)
	r.fakeSystemd("enable --now holdfast.service")
	got := r.run("agent", "install")
	if got.code != command.ExitFailed || lastMessage(got.errout) != "systemctl enable --now holdfast.service: exit status 3: no such luck" {
		t.Errorf("exit code %d: %s", got.code, got.errout)
	}
	t.Setenv("PATH", t.TempDir())
	got = r.run("agent", "install")
	if got.code != command.ExitUnsupported || !strings.HasPrefix(lastMessage(got.errout), "install needs systemd, and systemctl is not here") {
		t.Errorf("without systemd: %d %s", got.code, got.errout)
	}
}

// TestUpLeavesTheUnitAlone checks that up does not start a second agent when systemd manages one.
func TestUpLeavesTheUnitAlone(t *testing.T) {
	r := newRig(t)
	r.fakeSystemd("none")
	r.project = arcade("nginx:1.27")
	delete(r.vars, "HOLDFAST_SOCKET")
	if _, err := os.Stat(command.DefaultSocket); err == nil {
		t.Skip("an agent runs on this machine")
	}
	if err := os.WriteFile(r.env.UnitPath, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	got := r.run("up")
	const want = "no agent is listening on " + command.DefaultSocket + ", and systemd manages it: systemctl start holdfast"
	if got.code != command.ExitUnavailable || lastMessage(got.errout) != want {
		t.Errorf("exit code %d: %s", got.code, got.errout)
	}
}
