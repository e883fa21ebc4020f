package e2e

import (
	"encoding/binary"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/image/build"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/netlab"
	"github.com/holdfast/holdfast/test/testenv"
)

// workstation is a machine without an agent, on which a user without root runs the CLI.
type workstation struct {
	t    *testing.T
	node *netlab.Node
	home string
}

// nobody is the user ID of the workstation's user.
const nobody = "65534"

// newWorkstation creates the user's home directory, with the binary, an ssh key and an ssh configuration
// that names the servers.
func newWorkstation(t *testing.T, node *netlab.Node, servers []*netlab.Node) workstation {
	l := workstation{t, node, "/home/user"}
	config := "StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nLogLevel ERROR\nBatchMode yes\nIdentityFile /home/user/key\n"
	for _, s := range servers {
		config += fmt.Sprintf("Host %s\nHostName %s\n", s.Name, s.Address())
	}
	node.Output("sh", "-ec", `mkdir -p "$1/home/user"; cp "$2" "$1/home/user/holdfast"; mount --bind "$1/home" /home; cd /home/user
		ssh-keygen -q -t ed25519 -N '' -f key; printf %s "$3" >ssh_config; chown -R `+nobody+` .`, "sh", node.Dir, netlab.Binary(t), config)
	return l
}

// file returns the host's path of a file in the user's home directory.
func (l workstation) file(name string) string { return filepath.Join(l.node.Dir, l.home, name) }

func (l workstation) write(name string, data []byte) {
	l.t.Helper()
	if err := os.WriteFile(l.file(name), data, 0o644); err != nil {
		l.t.Fatal(err)
	}
}

func (l workstation) command(args ...string) *exec.Cmd {
	return l.node.Command("setpriv", append([]string{
		"--reuid", nobody, "--regid", nobody, "--clear-groups", "env", "-i", "-C", l.home, "HOME=" + l.home, "PATH=/usr/bin:/bin", l.home + "/holdfast",
	}, args...)...)
}

// run runs the CLI and checks its exit code and that its output has all of texts.
func (l workstation) run(line string, code int, texts ...string) string {
	l.t.Helper()
	cmd := l.command(strings.Fields(strings.Replace(line, "node add", "node add -F ssh_config", 1))...)
	out, _ := cmd.CombinedOutput()
	if got := cmd.ProcessState.ExitCode(); got != code {
		l.t.Fatalf("holdfast %s: exit %d, want %d:\n%s", line, got, code, out)
	}
	for _, text := range texts {
		if !strings.Contains(string(out), text) {
			l.t.Fatalf("holdfast %s: the output lacks %q:\n%s", line, text, out)
		}
	}
	return string(out)
}

// traces lists everything that an installation leaves on a server.
func traces(n *netlab.Node) string {
	return n.Output("sh", "-c", `find /usr/local/bin /etc/systemd/system /var/lib /run -mindepth 1 -maxdepth 1 -name '*holdfast*' ! -name '*.lock'
		getent group holdfast; pgrep -a holdfast; true`)
}

// TestNodeAdd turns three empty servers into a cluster through their real sshd, from a machine on
// which the user is not root. Each failure on the way must leave the servers empty.
func TestNodeAdd(t *testing.T) {
	t.Parallel()
	for _, program := range []string{"ssh", "sshd", "sudo"} {
		testenv.Program(t, program)
	}
	segment := netlab.Cluster(t, 4)
	servers := segment.Nodes[:3]
	n1, n2, n3 := servers[0], servers[1], servers[2]
	l := newWorkstation(t, segment.Nodes[3], servers)
	for _, n := range servers {
		n.StartSSHD(l.file("key.pub"))
	}
	untouched := func(nodes ...*netlab.Node) {
		t.Helper()
		for _, n := range nodes {
			if left := traces(n); left != "" {
				t.Fatalf("a failed node add left this on %s:\n%s", n.Name, left)
			}
		}
	}
	block := func(n *netlab.Node, rule string) (unblock func()) {
		n.Output("nft", "add table inet test; add chain inet test in { type filter hook input priority 0; }; add rule inet test in "+rule+" reject")
		return func() { n.Output("nft", "delete table inet test") }
	}

	l.run("node add root@n1 stranger@n2", 5, "stranger@n2: ", "Permission denied", "Nothing was installed")
	l.run("node add root@n1 bob@n2", 8, "bob@n2: the user cannot run sudo without a password")
	// An ELF header is enough to name an architecture; this one is not the servers'.
	foreign := append([]byte("\x7fELF\x02\x01\x01"), make([]byte, 57)...)
	binary.LittleEndian.PutUint16(foreign[18:], map[string]uint16{"x86_64\n": 183, "aarch64\n": 62}[n1.Output("uname", "-m")])
	foreign[20] = 1
	l.write("foreign", foreign)
	l.run("node add --binary foreign root@n1", 7, "the machine needs a binary for linux/")
	unblock := block(n2, "tcp dport 7443")
	l.run("node add root@n1 ada@n2", 5, "root@n1: cannot connect to n2", "allow TCP port 7443")
	unblock()
	l.run("node add root@n1 -- --members 2", 1, "--members 2: want 1, 3 or 5", "The installation was reverted")
	untouched(servers...)
	if out := l.run("context ls", 0); strings.Contains(out, "default") {
		t.Errorf("a context was saved:\n%s", out)
	}

	l.run("node add root@n1", 0, "creating the cluster", "Saved and selected context default")
	// Only the cluster is blocked, so only the member's own probe can notice.
	unblock = block(n2, fmt.Sprintf("ip saddr %s tcp dport 7443", n1.Address()))
	l.run("node add ada@n2", 4, "the cluster cannot connect to the machine")
	unblock()
	l.run("node add n1=ada@n2", 4, "another node is named n1")
	// This join is refused after the agent has written to its directories. They are deleted unless they existed before.
	l.run("node add ada@n2 -- --etcd http://127.0.0.1:1", 1, "without --etcd", "The installation was reverted")
	untouched(n2, n3)
	n3.Output("sh", "-c", "mkdir /var/lib/holdfast && echo precious >/var/lib/holdfast/file")
	l.run("node add root@n3 -- --etcd http://127.0.0.1:1", 1, "without --etcd", "The installation was reverted")
	if left := traces(n3) + n3.Output("cat", "/var/lib/holdfast/file"); left != "/var/lib/holdfast\nprecious\n" {
		t.Fatalf("a reverted installation left this on n3:\n%s", left)
	}

	unblock = block(n3, "tcp dport 7446")
	out := l.run("node add root@n1 ada@n2 third=root@n3 -- --label zone=a", 0, "already node n1", "joining as n2", "joining as third",
		"the session store's port is taken or blocked", "ada@n2: cannot connect to third", n3.Address().String()+":7446")
	if strings.Contains(out, "cannot connect to n") {
		t.Errorf("an open port was reported:\n%s", out)
	}
	unblock()
	agents := n1.Output("pgrep", "-f", "^/usr/local/bin/holdfast agent") + n2.Output("pgrep", "-f", "^/usr/local/bin/holdfast agent")
	if out := l.run("node add root@n1 ada@n2 root@n3", 0, "already node n2", "already node third"); strings.Count(out, " member") != 3 || strings.Contains(out, "uploading") {
		t.Errorf("a repeated node add printed:\n%s", out)
	}
	if now := n1.Output("pgrep", "-f", "^/usr/local/bin/holdfast agent") + n2.Output("pgrep", "-f", "^/usr/local/bin/holdfast agent"); now != agents {
		t.Errorf("a repeated node add restarted an agent: %q, then %q", agents, now)
	}
	l.run("node inspect third", 0, `"zone": "a"`)
	if public := n2.Output("sh", "-c", "cat /etc/systemd/system/holdfast.service; ps -ef; ls -A /usr/local/bin"); strings.Contains(public, "hfjoin-") || strings.Contains(public, ".holdfast-") {
		t.Errorf("the join token or the upload is left where every user can see it:\n%s", public)
	}

	if mode := n2.Output("stat", "-c", "%a %U", "/etc/systemd/system/holdfast.service.token"); mode != "600 root\n" {
		t.Errorf("the token file has mode and owner %s", mode)
	}
	// A second context for the same cluster. The user name is taken, and its certificate must stay valid.
	l.run("--context second node add root@n2", 0, "Saved context second", "already node n2")

	image, err := build.Build(t.Context(), holdfast.ImageSource{
		Ref: "hello", Go: &holdfast.GoSource{Dir: filepath.Join(repository(t), "examples"), Package: "./hello"},
	}, build.Options{CacheDir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	tar, err := os.ReadFile(image.Path)
	if err != nil {
		t.Fatal(err)
	}
	l.write("hello.tar", tar)
	l.write("compose.yaml", []byte(`{name: hello, services: {web: {x-holdfast: {tar: hello.tar}, ports: ["18001:8080"], deploy: {replicas: 3}}}}`))
	l.run("up", 0, "3 of 3 ready")
	if got := l.node.Output("curl", "-fsS", fmt.Sprintf("http://%s:18001/", n3.Address())); !strings.HasPrefix(got, "hello from") {
		t.Errorf("the app responds %q", got)
	}

	// The context was created when n1 was the only node, and must have learned the others.
	n1.PowerOff()
	l.node.Eventually(2*time.Minute, "the context works without the first node", func() error {
		if out, err := l.command("cluster", "status").CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
}
