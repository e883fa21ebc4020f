package daemon_test

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/store/remote"
	"github.com/holdfast/holdfast/test/netlab"
)

func TestMain(m *testing.M) { netlab.Main(m) }

// hello is an app of one service that publishes a port and has a route.
const hello = `name: hello
services:
  web:
    x-holdfast: {go: {dir: "%s/examples", package: ./hello}, route: {port: 8080}}
    ports: ["18001:8080"]
    stop_grace_period: 1s
    deploy: {replicas: 2, update_config: {monitor: 0s}}
`

// deployHello gives up for hello, of which the texts of edits are replaced.
func deployHello(t *testing.T, n *netlab.Node, edits ...string) netlab.Result {
	t.Helper()
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	text := strings.NewReplacer(edits...).Replace(fmt.Sprintf(hello, root))
	if err := os.WriteFile(filepath.Join(dir, "compose.yaml"), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return n.Try(dir, "up")
}

// TestTakenPorts: an address that another program has is named, by up and by ps, with what to do
// about it, and keeps nothing else closed; what is free again is taken. Where no route needs it, a
// service has port 80.
func TestTakenPorts(t *testing.T) {
	n := netlab.New(t, "taken")
	http, port, nodes := n.Listen("0.0.0.0:80"), n.Listen("0.0.0.0:18001"), n.Listen("0.0.0.0:7443")
	n.StartAgent()
	const (
		routes = "web: its routes are not served over http: tcp :80 is taken by another program or listener on this node\n" +
			"  ss -ltnp 'sport = :80' shows the program; stop it, or run the agent with another --http, such as --http :8080\n"
		published = "web: published port is not open: tcp 0.0.0.0:18001 is taken by another program or listener on this node\n" +
			"  ss -ltnp 'sport = :18001' shows the program; stop it, or publish another port in the Compose file\n"
	)
	up := deployHello(t, n)
	if up.Code != 5 || !strings.HasSuffix(up.Err, "holdfast: hello is running, but is not fully reachable:\n"+routes+published) {
		t.Errorf("up: exit code %d\n%s", up.Code, up.Err)
	}
	http.Close()
	for _, step := range []struct {
		want  string
		after func()
	}{{published, func() { port.Close() }}, {"", func() {}}} {
		n.Eventually(20*time.Second, "ps tells of "+step.want, func() error {
			_, notes, _ := strings.Cut(n.Holdfast(t.TempDir(), "ps", "-p", "hello"), "\n\n")
			if notes != step.want {
				return fmt.Errorf("ps notes %q", notes)
			}
			return nil
		})
		step.after()
	}
	answers := func(url string) {
		t.Helper()
		n.Eventually(20*time.Second, url+" answers", func() error {
			resp, err := n.Client().Get(url)
			if err == nil {
				resp.Body.Close()
			}
			return err
		})
	}
	answers("http://127.0.0.1:18001/")
	if up := deployHello(t, n, ", route: {port: 8080}", "", "18001:", "80:"); up.Code != 0 {
		t.Errorf("up with port 80: exit code %d\n%s", up.Code, up.Err)
	}
	answers("http://127.0.0.1/")
	answers("http://[::1]/")
	nodes.Close()
	n.Eventually(20*time.Second, "other nodes may call", func() error {
		if _, err := n.Client().Get("http://127.0.0.1:7443/"); errors.Is(err, syscall.ECONNREFUSED) { // it speaks TLS
			return err
		}
		return nil
	})
}

// TestStopLeavesNothing: an agent that ends where nothing runs takes its helpers with it, and all
// that they made.
func TestStopLeavesNothing(t *testing.T) {
	n := netlab.New(t, "leaves")
	n.StartAgent()
	if up := deployHello(t, n); up.Code != 0 {
		t.Fatalf("up: exit code %d\n%s", up.Code, up.Err)
	}
	for what, made := range made(t, n) {
		if made == "" && what != "mount" { // containers' mounts are in namespaces of their own
			t.Errorf("while an app runs there is no %s: this test sees nothing", what)
		}
	}
	n.StopAgent()
	if made(t, n)["process"] == "" {
		t.Error("the replicas ended with their agent")
	}
	n.StartAgent()
	n.Holdfast(t.TempDir(), "down", "-p", "hello")
	n.StopAgent()
	for what, left := range made(t, n) {
		if left != "" {
			t.Errorf("left is a %s: %s", what, left)
		}
	}
}

// made lists what an agent makes on a node.
func made(t *testing.T, n *netlab.Node) map[string]string {
	t.Helper()
	out := map[string]string{
		"table": n.Output("nft", "list", "tables"),
		"link":  n.Output("sh", "-c", "ip -o link | grep -v ': lo:' || true"),
		"mount": n.Output("sh", "-c", "grep ' "+n.Dir+"' /proc/self/mountinfo || true"),
		// The first process of the node is the test's own, and so is what asks.
		"process": n.Output("sh", "-c", `for p in /proc/[0-9]*; do [ "${p#/proc/}" -gt 1 ] && [ -n "$(tr -d '\0' <$p/cmdline)" ] && grep -q holdfast $p/cgroup && tr '\0' ' ' <$p/cmdline; done 2>/dev/null || true`),
	}
	var cgroups []string
	for _, pattern := range []string{"/sys/fs/cgroup", "/sys/fs/cgroup/*"} {
		found, err := filepath.Glob(pattern + n.CgroupParent())
		if err != nil {
			t.Fatal(err)
		}
		cgroups = append(cgroups, found...)
	}
	out["cgroup"] = strings.Join(cgroups, " ")
	return out
}

// TestGatewayIsNotRoot: the process that clients reach may bind ports and no more, and the agent
// shows it no environment.
func TestGatewayIsNotRoot(t *testing.T) {
	n := netlab.New(t, "rights")
	n.StartAgent()
	if up := deployHello(t, n, "stop_grace_period: 1s", "environment: {PASSWORD: hidden}"); up.Code != 0 {
		t.Fatalf("up: exit code %d\n%s", up.Code, up.Err)
	}
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.Process("gateway")))
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		"Uid:\t2147352576\t2147352576\t2147352576\t2147352576\n", "Gid:\t2147352576\t2147352576\t2147352576\t2147352576\n", "Groups:\t \n",
		"CapPrm:\t0000000000002400\n", "CapEff:\t0000000000002400\n", "NoNewPrivs:\t1\n", "Seccomp:\t2\n",
	} {
		if !strings.Contains(string(status), want) {
			t.Errorf("no %q in\n%s", want, status)
		}
	}
	client := remote.Dial(remote.Unix(filepath.Join(filepath.Dir(n.Socket()), "gateway/store.sock")))
	defer client.Close()
	entries, _, err := client.Range(t.Context(), "holdfast/")
	if err != nil || len(entries) < 5 {
		t.Fatalf("it sees %d entries, %v", len(entries), err)
	}
	for _, e := range entries {
		if bytes.Contains(e.Value, []byte("hidden")) {
			t.Errorf("it sees the environment in %s", e.Key)
		}
	}
}

// TestUselessDataDirectory: an agent whose data directory cannot be written ends at once and says
// so.
func TestUselessDataDirectory(t *testing.T) {
	n := netlab.New(t, "useless")
	for name, tt := range map[string]struct {
		options, want string
		code          int
	}{
		"read-only": {"ro", "read-only file system", 1},
		"full":      {"size=4k,nr_inodes=2", "no space left on device", 1},
		"too small": {"size=1m", "is full: ", 5},
	} {
		dir := filepath.Join(n.Dir, strings.ReplaceAll(name, " ", "-"))
		n.Output("mkdir", "-p", dir)
		n.Output("mount", "-t", "tmpfs", "-o", tt.options, "tmpfs", dir)
		if name == "full" {
			n.Output("touch", filepath.Join(dir, "last"))
		}
		cmd := n.Command(netlab.Binary(t), "agent", "--data", dir, "--run", filepath.Join(n.Dir, "run"), "--node", "n",
			"--cgroup-parent", n.CgroupParent(), "--http", "off", "--registry", "off")
		ended := time.AfterFunc(time.Minute, func() { cmd.Process.Kill() })
		out, err := cmd.CombinedOutput()
		ended.Stop()
		var exit *exec.ExitError
		if !errors.As(err, &exit) || exit.ExitCode() != tt.code {
			t.Errorf("%s: the agent ended with %v:\n%s", name, err, out)
		}
		lines := strings.Split(strings.TrimSpace(string(out)), "\n")
		last := lines[len(lines)-1]
		if !strings.HasPrefix(last, "holdfast: ") || !strings.Contains(last, tt.want) || !strings.Contains(last, dir) {
			t.Errorf("%s: the last words are %q", name, last)
		}
		if conn, err := net.Dial("unix", n.Socket()); err == nil {
			conn.Close()
			t.Errorf("%s: something answers", name)
		}
		n.Output("umount", "-l", dir)
	}
}
