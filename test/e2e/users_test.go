package e2e

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/netlab"
)

// laptop is a machine without an agent, on which one user works.
type laptop struct {
	*netlab.Node
	home string
}

func (l laptop) command(dir string, args ...string) *exec.Cmd {
	cmd := l.Command("env", append([]string{"-C", dir, netlab.Binary(l.T)}, args...)...)
	cmd.Env = append(os.Environ(), "XDG_CONFIG_HOME="+l.home, "NO_COLOR=1")
	return cmd
}

func (l laptop) try(dir string, args ...string) (out, errs string, code int) {
	l.T.Helper()
	cmd := l.command(dir, args...)
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); err != nil && cmd.ProcessState == nil {
		l.T.Fatalf("holdfast %s: %v", strings.Join(args, " "), err)
	}
	return stdout.String(), stderr.String(), cmd.ProcessState.ExitCode()
}

func (l laptop) ok(dir string, args ...string) string {
	l.T.Helper()
	out, errs, code := l.try(dir, args...)
	if code != 0 {
		l.T.Fatalf("holdfast %s: exit %d\n%s%s", strings.Join(args, " "), code, out, errs)
	}
	return out
}

// forbidden expects a permission error that contains says.
func (l laptop) forbidden(says, dir string, args ...string) {
	l.T.Helper()
	if out, errs, code := l.try(dir, args...); code != 8 || !strings.Contains(errs, says) {
		l.T.Errorf("holdfast %s: exit %d, want 8 and %q\n%s%s", strings.Join(args, " "), code, says, out, errs)
	}
}

// join creates a user on a node and saves the user's context on the laptop.
func (l laptop) join(at *netlab.Node, name string, flags ...string) {
	l.T.Helper()
	file := filepath.Join(l.home, name+".context")
	at.Holdfast(at.Dir, append([]string{"cluster", "user", "add", name, "--out", file}, flags...)...)
	l.ok(l.home, "context", "add", name, file)
}

// TestRemoteUserRoles has an admin, a deployer of one app and a viewer use a two-node cluster from
// another machine. Each can do what their role allows, including streams. A removed user can do
// nothing. The audit log records who did what.
func TestRemoteUserRoles(t *testing.T) {
	t.Parallel()
	s := netlab.Cluster(t, 3)
	first, second := s.Nodes[0], s.Nodes[1]
	l := laptop{s.Nodes[2], t.TempDir()}
	first.StartAgent()
	second.StartAgent(joinFlags(t, first)...)
	l.join(first, "ada", "--role", "admin")
	l.join(first, "dan", "--role", "deployer", "--app", "shop")
	l.join(first, "vic", "--role", "viewer")

	dir, other := t.TempDir(), t.TempDir()
	compose := serverApp(t, 2, "", "")
	write := func(dir, text string) {
		t.Helper()
		if err := os.WriteFile(filepath.Join(dir, "compose.yaml"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write(dir, compose)
	write(other, strings.Replace(strings.Replace(compose, "name: shop", "name: blog", 1), "path: /,", "path: /blog,", 1))
	l.forbidden("it needs the role deployer", dir, "--context", "vic", "up")
	l.ok(dir, "--context", "dan", "up")
	l.forbidden("it belongs to another app", other, "--context", "dan", "up")
	l.ok(other, "--context", "ada", "up")
	if body, err := getFrom(l.Node, first, "/"); err != nil {
		t.Errorf("what dan deployed answers %q, %v", body, err)
	}

	// Read access: vic sees both apps, and dan only his own.
	if out := l.ok(l.home, "--context", "vic", "ps", "-a"); !strings.Contains(out, "shop") || !strings.Contains(out, "blog") {
		t.Errorf("vic sees\n%s", out)
	}
	if out := l.ok(l.home, "--context", "dan", "ps", "-a", "--json"); !strings.Contains(out, "shop") || strings.Contains(out, "blog") {
		t.Errorf("dan sees\n%s", out)
	}
	l.forbidden("user vic (viewer)", dir, "--context", "vic", "exec", "web", "/server", "-h")
	l.forbidden("role admin", dir, "--context", "dan", "node", "drain", second.Name)
	l.streams(dir)

	// Select a node by address. Workers do not serve users.
	l.ok(dir, "--context", "dan", "--node", fmt.Sprintf("%s:7443", first.Address()), "ps")
	if _, errs, code := l.try(dir, "--context", "dan", "--node", fmt.Sprintf("%s:7443", second.Address()), "ps"); code != 5 || !strings.Contains(errs, "connect to a member") {
		t.Errorf("a node without the state: exit %d, %s", code, errs)
	}

	// Removing a user closes open streams and rejects new requests.
	follow := l.command(dir, "--context", "vic", "logs", "-f", "web")
	out, err := follow.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := follow.Start(); err != nil {
		t.Fatal(err)
	}
	if !bufio.NewScanner(out).Scan() {
		t.Error("logs -f shows nothing")
	}
	l.ok(l.home, "--context", "ada", "cluster", "user", "rm", "vic")
	ended := make(chan error, 1)
	go func() { ended <- follow.Wait() }()
	select {
	case err := <-ended:
		if err == nil {
			t.Error("logs -f of a removed user ended well")
		}
	case <-time.After(30 * time.Second):
		t.Error("logs -f of a removed user goes on")
		follow.Process.Kill()
	}
	l.forbidden("refuses the certificate of user vic", l.home, "--context", "vic", "ps")

	l.audited(first)
}

// streams runs the streaming commands as the deployer.
func (l laptop) streams(dir string) {
	t := l.T
	t.Helper()
	as := func(args ...string) []string { return append([]string{"--context", "dan"}, args...) }
	if out := l.ok(dir, as("logs", "-n", "1", "web")...); out == "" {
		t.Errorf("no logs")
	}
	if err := os.WriteFile(filepath.Join(dir, "note"), []byte("carried"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, slot := range []string{"web.1", "web.2"} { // one is on the other node
		l.ok(dir, as("cp", "note", slot+":/tmp/note")...)
		l.ok(dir, as("cp", slot+":/tmp/note", "back")...)
		if text, err := os.ReadFile(filepath.Join(dir, "back")); err != nil || string(text) != "carried" {
			t.Errorf("copied to %s and back: %q, %v", slot, text, err)
		}
		if _, errs, code := l.try(dir, as("exec", slot, "/absent")...); code != 127 {
			t.Errorf("exec in %s of what is not there: exit %d, %s", slot, code, errs)
		}
	}
	forward := l.command(dir, as("port-forward", "web", "18080:8080")...)
	if err := forward.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { forward.Process.Kill(); forward.Wait() }()
	l.Eventually(20*time.Second, "a forwarded port answers", func() error {
		resp, err := l.Client().Get("http://127.0.0.1:18080/healthz")
		if err != nil {
			return err
		}
		return resp.Body.Close()
	})
}

// audited checks the audit log on a node.
func (l laptop) audited(at *netlab.Node) {
	t := l.T
	t.Helper()
	done := map[string]bool{}
	text := at.Holdfast(at.Dir, "audit", "--json", "--since", "1h")
	for line := range strings.Lines(text) {
		var e holdfast.AuditEntry
		if err := json.Unmarshal([]byte(line), &e); err != nil {
			t.Fatalf("%v: %s", err, line)
		}
		done[fmt.Sprintf("%s %s %s %s", e.Who, e.Operation, e.App, e.Outcome)] = true
		if e.Who == "user dan" && e.From != l.Address().String() {
			t.Errorf("dan came from %s, he is at %s", e.From, l.Address())
		}
	}
	for _, want := range []string{
		"user dan deploy-app shop done", "user ada deploy-app blog done", "user dan copy-to shop done",
		"user dan forward-port shop begun", "user vic exec shop refused", "user dan drain-node  refused", "user ada remove-user  done", "uid 0 add-user  done",
	} {
		if !done[want] {
			t.Errorf("the audit log lacks %q:\n%s", want, text)
		}
	}
}

// getFrom sends a request to a node's gateway from another machine.
func getFrom(from, at *netlab.Node, path string) (string, error) {
	client := from.Client()
	defer client.CloseIdleConnections()
	resp, err := client.Get("http://" + at.Address().String() + path)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	var body bytes.Buffer
	_, err = body.ReadFrom(resp.Body)
	if err == nil && resp.StatusCode != 200 {
		err = fmt.Errorf("status %d", resp.StatusCode)
	}
	return body.String(), err
}
