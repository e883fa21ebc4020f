package e2e

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/test/netlab"
)

var longVMs = flag.Bool("vms", false, "run the long tests of virtual machines")

func longVMTest(t *testing.T) {
	if !*longVMs {
		t.Skip("make run SUITE=vms")
	}
}

// withVMs sets n up for virtual machines.
func withVMs(t *testing.T, n *netlab.Node) *netlab.Node {
	t.Helper()
	if runtime.GOARCH != "amd64" {
		t.Skip("virtual machines need amd64")
	}
	n.Holdfast("", "vm", "setup", "--emulate")
	return n
}

// qemu returns the PID of a replica's QEMU on the node.
func qemu(n *netlab.Node, r api.ReplicaView) string {
	return strings.TrimSpace(n.Output("pgrep", "-P", fmt.Sprint(r.Status.PID), "qemu"))
}

// waitBooted waits until another replica is ready instead of victim.
func (a app) waitBooted(victim api.ReplicaView) {
	a.T.Helper()
	a.Eventually(3*time.Minute, victim.ID+" is replaced", func() error {
		if ready := a.ready(victim.Service); len(ready) != 1 || ready[0].ID == victim.ID {
			return fmt.Errorf("%d are ready", len(ready))
		}
		return nil
	})
}

func nginxApp(t *testing.T, isolation string) string {
	return fmt.Sprintf(`name: shop
services:
  web:
    extends: {file: %s/examples/debian/compose.yaml, service: web}
    x-holdfast: {isolation: %s, route: {path: /, port: 80}}
    ports: !reset []
    configs: [motd]
    deploy: {update_config: {monitor: 1s}}
configs: {motd: {content: hello}}
`, repository(t), isolation)
}

// nginx goes from a container to a VM and back without a failed request.
func TestVMIsARollingUpdate(t *testing.T) {
	t.Parallel()
	a := deploy(t, started(t), nginxApp(t, "container"))
	bootID := func() string { return a.run("exec", "web", "cat", "/proc/sys/kernel/random/boot_id") }
	node := bootID()
	a.write(nginxApp(t, "vm"))
	if r := a.Try(a.dir, "up"); r.Code == 0 || !strings.Contains(r.Err, "holdfast node vm setup") {
		t.Fatalf("up before the setup: %+v", r)
	}
	withVMs(t, a.Node)
	a.underLoad(10, "/", func() {
		a.run("up")
		vm := a.waitReady("web", 1)[0]
		t.Logf("the VM was ready after %v (%s)", vm.Status.ReadyAt.Sub(vm.Created), vm.Accelerator)
		a.run("exec", "web", "sh", "-c", "echo nameserver 127.0.0.11 >/etc/resolv.conf && getent ahostsv4 shop_web")
		a.KillAgent()
		a.StartAgent()
		if bootID() == node || !sameReplica(vm, a.waitReady("web", 1)[0]) {
			t.Error("the replica runs on the node's kernel, or was not adopted")
		}
		a.run("cp", "compose.yaml", "web:/tmp/")
		if out := a.run("exec", "web", "sh", "-c", "cat /motd; head -1 /tmp/compose.yaml; getent hosts 1.web"); !strings.HasPrefix(out, "helloname: shop\n") {
			t.Errorf("the config, the copied file and the replica's name: %q", out)
		}
		root, _ := strconv.Atoi(strings.Fields(a.Output("cat", fmt.Sprintf("/proc/%d/uid_map", vm.Status.PID)))[1])
		status := a.Output("cat", "/proc/"+qemu(a.Node, vm)+"/status")
		if !strings.Contains(status, fmt.Sprint("Uid:\t", root+65534, "\t")) || !strings.Contains(status, "CapPrm:\t0000000000000000") || !strings.Contains(status, "Seccomp_filters:\t2") {
			t.Errorf("QEMU is not confined:\n%s", status)
		}
		a.run("rollback", "web")
	})
	if bootID() != node {
		t.Error("the replica is still a VM after the rollback")
	}
}

func TestVMKeepsCommittedTransactions(t *testing.T) {
	longVMTest(t)
	a := arcade{app: app{withVMs(t, started(t)), t.TempDir()}, password: "secret"}
	if err := os.WriteFile(filepath.Join(a.dir, "password"), []byte(a.password), 0o600); err != nil {
		t.Fatal(err)
	}
	up := func(isolation string) {
		a.write(fmt.Sprintf(`name: arcade
services:
  db:
    extends: {file: %s/examples/arcade/compose.yaml, service: db}
    x-holdfast: {database: !reset null, isolation: %s}
    deploy: {replicas: 1, update_config: {monitor: 1s}}
    stop_signal: SIGINT
    healthcheck: {test: [CMD, pg_isready, -h, 127.0.0.1], start_period: 5m}
volumes: {data: {}}
secrets: {db_password: {file: ./password}}
`, repository(t), isolation))
		a.run("up")
	}
	up("vm")
	l := newLedger(a)
	for _, program := range []string{"qemu", "virtiofsd"} {
		l.during("kill -9 of "+program, func() {
			victim := l.waitReady("db", 1)[0]
			l.Output("pkill", "-KILL", "-P", fmt.Sprint(victim.Status.PID), program)
			l.waitBooted(victim)
		})
	}
	l.during("the change to a container", func() { up("container") })
}

// A VM uses the session store and loses its connections to a dead node. The fence kills it although its guest hangs.
func TestVMInACluster(t *testing.T) {
	longVMTest(t)
	s := three(t)
	host, lost := withVMs(t, s.Nodes[1]), s.Nodes[2]
	a := deploy(t, s.Nodes[0], fmt.Sprintf(`name: shop
services:
  web:
    x-holdfast: {go: &server {dir: %q, package: ./test/e2e/server}, isolation: vm, kind: stateful, sessions: shared, route: {path: /, port: 8080}}
  far:
    x-holdfast: {go: *server}
    deploy: {placement: {constraints: [node.hostname == %s]}}
`, repository(t), lost.Name))
	if got := a.hostOf("web", s.Nodes); got != host {
		t.Fatalf("the VM runs on %s", got.Name)
	}
	a.mustGet("/remember?name=ada")
	connection := func(query, want string) {
		a.becomes(query, want, func() (string, error) { return a.in("web", "get", "http://127.0.0.1:8080/hold?name="+query) })
	}
	connection("idle&to=far:8080", "open")
	s.Isolate(lost)
	connection("idle", "closed")
	s.Heal()
	a.waitReady("far", 1)

	victim := a.waitReady("web", 1)[0]
	pid := qemu(host, victim)
	host.Output("kill", "-STOP", pid)
	s.Isolate(host)
	host.Eventually(time.Minute, "the fence kills QEMU", func() error { return host.Command("test", "!", "-e", "/proc/"+pid).Run() })
	s.Heal()
	a.waitBooted(victim)
	if got := a.mustGet("/recall?name=ada"); !strings.HasPrefix(got, ":1") {
		t.Errorf("the session after the fence: %q", got)
	}
}

// A worker has no probe, so it would be ready as soon as the next agent adopted it.
func TestVMIsNotReadyWhileItBoots(t *testing.T) {
	longVMTest(t)
	a := app{withVMs(t, started(t)), t.TempDir()}
	a.write(fmt.Sprintf("name: shop\nservices: {web: {x-holdfast: {go: {dir: %q, package: ./test/e2e/server}, isolation: vm}}}", repository(t)))
	var up sync.WaitGroup
	defer up.Wait()
	up.Go(func() { a.Try(a.dir, "up", "--detach") })
	a.Output("timeout", "300", "sh", "-c", "until pkill -STOP qemu; do sleep 0.05; done") // it sees only the node's processes
	victim := a.replicas("web", false)[0]
	a.KillAgent()
	a.StartAgent()
	a.waitBooted(victim)
}
