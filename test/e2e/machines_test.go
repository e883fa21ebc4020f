package e2e

import (
	"errors"
	"flag"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/container/containertest"
	"github.com/holdfast/holdfast/internal/image/build"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/netlab"
)

var (
	releases = flag.String("machines", "", "releases of Debian, such as bookworm,trixie, that TestStockMachines boots; `make run SUITE=machines`")
	deb      = flag.String("deb", "", "package that TestStockMachines installs")
)

// stock is an app on a stock Debian machine.
type stock struct {
	app
	t       *testing.T
	machine *netlab.Machine
	next    string // another build, to upgrade to
}

// TestStockMachines runs an operator's whole workflow on stock machines, from installation to
// removal.
func TestStockMachines(t *testing.T) {
	if *releases == "" {
		t.Skip("it takes an hour: make run SUITE=machines")
	}
	next := buildOf(t, "v0.1.0")
	for release := range strings.SplitSeq(*releases, ",") {
		t.Run(release, func(t *testing.T) {
			m := netlab.BootMachine(t, release)
			for i, step := range []struct {
				name string
				run  func(stock)
			}{
				{"install", stock.install},
				{"package upgrade", stock.reinstall},
				{"group", stock.group},
				{"AppArmor", stock.confined},
				{"examples", func(s stock) { runExamples(s.t, s.Node) }},
				{"load", stock.changeUnderLoad},
				{"firewalls", stock.firewalls},
				{"reboot", stock.reboot},
				{"purge", stock.purge},
				{"node add", stock.nodeAdd},
				{"supervisor", stock.supervisor},
			} {
				ok := t.Run(step.name, func(t *testing.T) {
					node, machine := *m.Node, *m
					node.T, machine.Node = t, &node
					step.run(stock{app{&node, t.TempDir()}, t, &machine, next})
				})
				if !ok && i == 0 {
					t.FailNow() // the later steps depend on this one
				}
			}
		})
	}
}

// A replicated volume grows, and survives a power cut, a killed storage process and a reboot on each release.
func TestStockMachinesFailOver(t *testing.T) {
	if *releases == "" {
		t.Skip("it takes long: make run SUITE=machines")
	}
	for suite := range strings.SplitSeq(*releases, ",") {
		t.Run(suite, func(t *testing.T) {
			t.Parallel()
			failOverStockMachine(t, suite)
		})
	}
}

// failOverStockMachine joins a stock machine to two of the lab's nodes. Before each fault, the machine takes over as the primary.
func failOverStockMachine(t *testing.T, suite string) {
	lease := []string{"--lease", "15s"} // emulated machines stall
	s := netlab.Cluster(t, 2)
	s.StartAgents(lease...)
	m := s.BootMachine(suite)
	for _, n := range s.Nodes {
		n.Slow = m.Slow // they wait for it
	}
	stock{app: app{Node: m.Node}, t: t}.copyTo("/usr/local/bin/holdfast", netlab.Binary(t))
	m.Output("holdfast", slices.Concat([]string{"agent", "install", "--node", m.Name, "--advertise", m.Address().String()}, lease, joinFlags(t, s.Nodes[0]))...)
	expectMembers(t, m.Node, 3)
	l := &volumeLab{app: deploy(t, s.Nodes[0], twoVolumeApp(t, threeCopies)), segment: s, server: "notes"}
	takeOver := func() {
		if l.awaitSafe(true); l.home() != m.Node {
			l.Eventually(time.Minute, "the machine is fit to take over", func() error { // after a boot, its gateway is slow to start
				if r := l.Try(l.dir, "volume", "move", "shop_data", "--to", m.Name); r.Code != 0 {
					return errors.New(r.Err)
				}
				return nil
			})
			l.awaitSafe(true)
		}
	}

	takeOver()
	replica := l.waitReady("notes", 1)[0].ID
	l.during("growth", m.Node, func() {
		l.write(twoVolumeApp(t, strings.Replace(threeCopies, "1g", "3g", 1)))
		l.run("up")
		l.Eventually(time.Minute, "the file system has grown", func() error {
			return m.Command("sh", "-c", "fallocate -l 2g $0/large && rm $0/large", "/var/lib/holdfast/volumes/shop_data/_data").Run()
		})
	})
	if now := l.waitReady("notes", 1)[0].ID; now != replica {
		t.Errorf("growth has replaced replica %s", replica)
	}
	l.during("killed storage process", m.Node, func() { m.Output("pkill", "-KILL", "-f", "^[^ ]* storage --") })
	takeOver()
	l.during("power cut", m.Node, m.PowerOff)
	m.PowerOn()
	takeOver()
	l.during("reboot", m.Node, func() { rebootCleanly(t, m) })
}

// rebootCleanly reboots a machine, and checks that the agent has left systemd nothing to wait for.
func rebootCleanly(t *testing.T, m *netlab.Machine) {
	t.Helper()
	down := m.Reboot()
	journal := m.Output("journalctl", "--boot=-1", "--unit=holdfast", "--lines=60", "--output=short-monotonic")
	if strings.Contains(down, "Sending SIGKILL to PID") || strings.Contains(down, "Waiting for process") {
		t.Errorf("processes were left:\n%s\n%s", down, journal)
	}
}

// as runs a script in a new login session of user, and checks its exit code and output.
func (s stock) as(user, script string, code int, text string) {
	s.t.Helper()
	out, got := s.machine.Login(user, script)
	if got != code || !strings.Contains(out, text) {
		s.t.Fatalf("%s: %s: exit %d, want %d and %q:\n%s", user, script, got, code, text, out)
	}
}

func (s stock) copyTo(path, file string) {
	s.t.Helper()
	f, err := os.Open(file)
	if err != nil {
		s.t.Fatal(err)
	}
	defer f.Close()
	cmd := s.Command("sh", "-ec", "mkdir -p $(dirname "+path+"); cat >"+path+"; chmod 755 "+path)
	cmd.Stdin = f
	if out, err := cmd.CombinedOutput(); err != nil {
		s.t.Fatalf("copy %s to the machine: %v: %s", file, err, out)
	}
}

func (s stock) install() {
	image, err := build.Build(s.t.Context(), holdfast.ImageSource{
		Ref: "hello", Go: &holdfast.GoSource{Dir: filepath.Join(repository(s.t), "examples"), Package: "./hello"},
	}, build.Options{CacheDir: s.t.TempDir()})
	if err != nil {
		s.t.Fatal(err)
	}
	s.copyTo("/srv/holdfast.deb", *deb)
	s.as("root", "apt-get install -y /srv/holdfast.deb", 0, "To start it: sudo holdfast agent install")
	s.copyTo("/srv/hello/hello.tar", image.Path)
	s.write(`services: {web: {x-holdfast: {tar: hello.tar}, ports: ["18001:8080"], deploy: {replicas: 3}}}`)
	s.copyTo("/srv/hello/compose.yaml", filepath.Join(s.dir, "compose.yaml"))
	s.as("root", "cd /srv/hello && holdfast up", 0, "3 of 3 ready")
	if got := s.mustGet(":18001/"); !strings.HasPrefix(got, "hello from") {
		s.t.Errorf("the published port answers %q", got)
	}
	s.as("root", "holdfast doctor", 0, "the agent starts at boot")
}

// reinstall installs the package over itself, then removes it and installs it again. The agent must
// come back each time, with the same replicas.
func (s stock) reinstall() {
	const replicas = "holdfast ps --app hello --quiet"
	before, _ := s.machine.Login("root", replicas)
	s.as("root", "dpkg -i /srv/holdfast.deb && "+replicas, 0, before)
	s.as("root", "dpkg -r holdfast && ! systemctl is-active holdfast", 0, "were kept")
	s.as("root", "dpkg -i /srv/holdfast.deb && "+replicas, 0, before)
}

// nodeAdd installs Holdfast on the empty machine through sudo, and uses it through NAT. A closed
// firewall must be reported, and an installation that fails under the real systemd must be reverted.
func (s stock) nodeAdd() {
	config := s.t.TempDir()
	run := func(code int, text string, args ...string) {
		s.t.Helper()
		cmd := exec.Command(netlab.Binary(s.t), append([]string{"--context", "stock"}, args...)...)
		cmd.Env = append(os.Environ(), "XDG_CONFIG_HOME="+config)
		if out, _ := cmd.CombinedOutput(); cmd.ProcessState.ExitCode() != code || !strings.Contains(string(out), text) {
			s.t.Fatalf("holdfast %s: exit %d, want %d and %q:\n%s", args, cmd.ProcessState.ExitCode(), code, text, out)
		}
	}
	add := append(s.machine.NodeAdd("ada"), "--", "--listen", ":"+s.machine.ClusterPort)
	s.as("root", "systemctl start firewalld", 0, "")
	run(5, "allow TCP port "+s.machine.ClusterPort, add...)
	s.as("root", "firewall-cmd --permanent --add-port "+s.machine.ClusterPort+"/tcp && firewall-cmd --reload", 0, "")
	run(1, "want 1, 3 or 5\nThe installation was reverted", append(add, "--members", "2")...)
	s.expectNoTraces()
	run(0, "Saved and selected context stock", add...)
	run(0, "already node debian", add...)
	run(0, "leader", "node", "ls")
	s.as("root", "holdfast doctor", 0, "the agent starts at boot")
	s.as("root", "holdfast agent uninstall --purge --force && rm /usr/local/bin/holdfast", 0, "")
	s.expectNoTraces()
}

// group has user ada follow the advice in the agent's permission error.
func (s stock) group() {
	s.as("ada", "holdfast ps --app hello", 8, "sudo usermod -aG holdfast ada and log in again")
	s.as("ada", "sudo usermod -aG holdfast ada; holdfast ps --app hello", 8, "log in again")
	s.as("ada", "holdfast ps --app hello && holdfast exec --app hello web /hello say well && holdfast logs --app hello web", 0, "listens on")
	s.as("ada", "holdfast down --app hello", 0, "")
	s.as("ada", "ls /run/holdfast", 2, "Permission denied")
}

// confined checks the AppArmor labels of container processes, and the operations that they are
// denied.
func (s stock) confined() {
	s.as("root", "echo 'profile mine flags=(attach_disconnected) { file, network, capability, signal, }' | apparmor_parser --replace", 0, "")
	s.write(`name: armour
services:
  usual: &tools
    x-holdfast: {debian: {packages: [busybox-static]}}
    command: [busybox, sleep, inf]
    cap_add: [SYS_ADMIN]
  init: {<<: *tools, init: true}
  open: {<<: *tools, security_opt: ["apparmor=unconfined"]}
  own: {<<: *tools, security_opt: ["apparmor=mine"]}
`)
	s.run("up")
	busybox := func(service string, args ...string) string {
		r := s.Try(s.dir, append([]string{"exec", service, "busybox"}, args...)...)
		return strings.TrimSpace(r.Out + r.Err)
	}
	// Since AppArmor 4, busybox without a profile has one of its own, which allows everything: "busybox (unconfined)".
	for service, label := range map[string]string{
		"usual": "holdfast-default (enforce)", "init": "holdfast-default (enforce)", "open": "unconfined", "own": "mine (enforce)",
	} {
		for _, process := range []string{"1", "self"} {
			if got := busybox(service, "cat", "/proc/"+process+"/attr/apparmor/current"); !strings.Contains(got, label) {
				s.t.Errorf("process %s of %s runs under %q, want %q", process, service, got, label)
			}
		}
		if got := busybox(service, "kill", "-0", "1"); got != "" {
			s.t.Errorf("%s cannot signal its first process: %s", service, got)
		}
	}
	if got := busybox("usual", "mount", "-t", "tmpfs", "none", "/tmp"); !strings.Contains(got, "ermission denied") {
		s.t.Errorf("a container mounts something: %q", got)
	}
	if got := busybox("open", "mount", "-t", "tmpfs", "none", "/tmp"); got != "" {
		s.t.Errorf("one without a profile mounts nothing: %s", got)
	}
	s.write(`{name: armour, services: {own: {x-holdfast: {debian: {packages: [busybox-static]}}, security_opt: ["apparmor=lost"]}}}`)
	if r := s.Try(s.dir, "up"); r.Code == 0 || !strings.Contains(r.Out+r.Err, `"lost" is not loaded on this node`) {
		s.t.Errorf("a profile that is not there: exit %d: %s", r.Code, r.Err)
	}
	s.run("down")
}

// changeUnderLoad makes every kind of change under load. No request may fail, and only a new release may
// replace replicas.
func (s stock) changeUnderLoad() {
	s.write(serverApp(s.t, 3, "VERSION=one", ""))
	s.run("up")
	resp, err := http.Get(s.machine.Web)
	if err != nil {
		s.t.Fatal(err)
	}
	resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		s.t.Errorf("clients from outside get %s", resp.Status)
	}
	s.underLoad(100, "/", func() {
		s.write(serverApp(s.t, 3, "VERSION=two", ""))
		s.run("up")
		s.run("rollback", "web")
	})
	before := s.ready("web")
	s.underLoad(100, "/", func() {
		s.as("root", "systemctl restart holdfast && holdfast ps && systemctl kill --signal KILL holdfast", 0, "")
		s.Eventually(time.Minute, "the agent is back", func() error {
			if r := s.Try(s.dir, "ps"); r.Code != 0 {
				return fmt.Errorf("%s", r.Err)
			}
			return nil
		})
		s.run("cluster", "upgrade", "--binary", s.next)
	})
	s.as("root", "holdfast version", 0, "v0.1.0")
	after := s.ready("web")
	for i, r := range before {
		if i >= len(after) || !sameReplica(r, after[i]) {
			s.t.Errorf("replica %s was replaced", r.ID)
		}
	}
	s.run("down")
}

// firewalls starts, reloads and stops firewalls while containers run.
func (s stock) firewalls() {
	outside, err := net.Listen("tcp", "127.0.0.1:0") // the machine reaches it at its default gateway
	if err != nil {
		s.t.Fatal(err)
	}
	defer outside.Close()
	go http.Serve(outside, http.NotFoundHandler())
	_, port, _ := net.SplitHostPort(outside.Addr().String())
	s.write(networksApp(s.t))
	s.run("up")
	stranger := s.addresses("db", "back")[0]
	connected := func(when string) {
		s.t.Helper()
		s.Eventually(20*time.Second, when+" containers reach what they may", func() error {
			for _, url := range []string{"http://api:8080/healthz", "http://10.0.2.2:" + port} {
				if _, err := s.in("web", "get", url); err != nil {
					return err
				}
			}
			return nil
		})
		if _, err := s.in("web", "get", "http://"+stranger+":8080/healthz"); err == nil {
			s.t.Errorf("%s web reaches a container that shares no network with it", when)
		}
	}
	connected("at first")
	for _, change := range []string{
		"systemctl restart nftables", "systemctl start firewalld", "firewall-cmd --reload", "systemctl restart holdfast", "systemctl stop firewalld",
	} {
		s.as("root", change, 0, "")
		connected("after " + change)
	}
	s.run("down")
}

// reboot reboots the machine while the arcade's database is committing.
func (s stock) reboot() {
	l := newLedger(deployArcade(s.t, s.Node))
	l.during("a reboot", func() { rebootCleanly(s.t, s.machine) })
	s.as("root", "systemctl --failed --no-legend", 0, "")
}

// supervisor kills the supervisor a hundred times during container starts, which differ between
// kernels.
func (s stock) supervisor() {
	tests, program := filepath.Join(s.dir, "tests"), filepath.Join(s.dir, "program")
	if out, err := exec.Command("go", "test", "-c", "-o", tests, "../../internal/container/supervisor").CombinedOutput(); err != nil {
		s.t.Fatalf("%v: %s", err, out)
	}
	containertest.Build(s.t, program, containertest.Program)
	s.copyTo("/srv/tests", tests)
	s.copyTo("/srv/program", program)
	s.t.Log(s.Output("env", "TMPDIR=/srv", containertest.ProgramEnv+"=/srv/program", "/srv/tests", "-test.v", "-test.run=TestKilledDuringAStart", "-kills=100"))
}

// purge checks that purging the agent and its package leaves nothing.
func (s stock) purge() {
	s.as("root", "systemctl start firewalld && sleep 2 && holdfast agent uninstall --purge --force", 0, "the binary was kept")
	s.as("root", "dpkg --purge holdfast", 0, "")
	s.expectNoTraces()
}

func (s stock) expectNoTraces() {
	s.t.Helper()
	s.as("root", `! { pgrep -a holdfast; nft list table ip holdfast; findmnt -l | grep holdfast; getent group holdfast; find /etc /usr/bin /usr/local/bin -name '*holdfast*'
		ls -d /sys/fs/cgroup/holdfast /var/lib/holdfast /run/holdfast; ip -o link | grep hf; } 2>/dev/null | grep .`, 0, "")
}
