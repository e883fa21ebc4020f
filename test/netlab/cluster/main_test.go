package main

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/test/netlab"
	"github.com/holdfast/holdfast/test/testenv"
)

func TestMain(m *testing.M) { netlab.Main(m) }

// A user creates, breaks, heals and removes a cluster, and nothing is left behind.
func TestPlaygroundCluster(t *testing.T) {
	testenv.Root(t)
	tmp := t.TempDir()
	program := filepath.Join(tmp, "cluster")
	build := exec.Command("go", "build", "-o", program, ".")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build the command: %v: %s", err, out)
	}
	bin := netlab.Binary(t)
	dir := filepath.Join(tmp, "run")
	do := func(fails bool, args ...string) string {
		t.Helper()
		cmd := exec.Command(program, append([]string{"-dir", dir}, args...)...)
		cmd.Env = append(os.Environ(), "HOLDFAST_BIN="+bin)
		out, err := cmd.CombinedOutput()
		t.Logf("%s: cluster %s", time.Now().Format(time.TimeOnly), strings.Join(args, " "))
		if (err != nil) != fails {
			t.Fatalf("cluster %s: %v\n%s", strings.Join(args, " "), err, out)
		}
		return string(out)
	}
	expect := func(text string, wants ...string) {
		t.Helper()
		for _, want := range wants {
			if !strings.Contains(text, want) {
				t.Errorf("no %q in\n%s", want, text)
			}
		}
	}
	expect(do(true, "status"), "no cluster runs")
	t.Cleanup(func() { exec.Command(program, "-dir", dir, "down").Run() })
	expect(do(false, "up", "-host", "hftest0", "-disk", "1g"), "3 nodes are a cluster", "--socket", "kill n3", "examples/arcade")
	expect(do(true, "up"), "it runs already")
	status := do(false, "status")
	expect(status, "n1   192.168.77.1", "n3   192.168.77.3")
	socket := strings.Fields(status)[2]
	out, err := exec.Command(bin, "--socket", socket, "node", "ls").CombinedOutput()
	if err != nil {
		t.Fatalf("node ls: %v: %s", err, out)
	}
	expect(string(out), "n1", "n2", "n3")
	if conn, err := net.DialTimeout("tcp", "192.168.77.2:7443", 10*time.Second); err != nil {
		t.Errorf("this machine does not reach a node: %v", err)
	} else {
		conn.Close()
	}
	expect(do(false, "kill", "n3"), "is off")
	expect(do(true, "stop", "n3"), "no agent runs on n3")
	if text := do(false, "boot", "n3"); strings.Contains(text, "is off") {
		t.Errorf("n3 is off after a boot:\n%s", text)
	}
	expect(do(false, "stop", "n2"), "has no agent")
	do(false, "boot", "n2")
	for _, fault := range []string{
		"cut n1 n2", "isolate n3", "slow n2 1mbit", "lose n1 30", "cut-containers n2", "flap n1", "flush n1 routes", "mtu n2 1400",
		"disk n3 hang", "clock n1 -3h", "pause n2 gateway", "heal",
	} {
		do(false, strings.Fields(fault)...)
	}
	expect(do(true, "slow", "n2", "much"), "much")
	expect(do(true, "disk", "n2", "melt"), "want one of fail, hang")
	expect(do(true, "kill", "n9"), "no node n9")
	do(false, "down")
	waitGone(t, dir)
	if _, err := os.Stat("/sys/class/net/hftest0"); !os.IsNotExist(err) {
		t.Errorf("its device is left: %v", err)
	}
}

// waitGone waits until the process that held the cluster has cleaned up: its directory goes last.
func waitGone(t *testing.T, dir string) {
	t.Helper()
	n := &netlab.Node{T: t}
	n.Eventually(time.Minute, "the cluster is gone", func() error {
		_, err := os.Stat(dir)
		if os.IsNotExist(err) {
			return nil
		}
		return os.ErrExist
	})
}
