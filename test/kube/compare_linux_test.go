package kube

import (
	"bytes"
	"context"
	"crypto/rand"
	"flag"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/holdfast/holdfast/internal/load"
	"github.com/holdfast/holdfast/test/netlab"
)

var long = flag.Bool("long", false, "run TestCompare; `make run SUITE=kube-compare`")

// contender is one way to run testdata/compare on three nodes.
type contender struct {
	site
	prepare  func(version string) (deploy func()) // builds; deploy returns once all replicas are of that version and ready
	remove   func()
	cutPower func() (restore func()) // of a node that has a replica of web, and that clients do not connect to
}

var comparedRows = []string{"deploy, s", "crash recovery, s", "failed requests in an update", "failed requests after a power cut", "last of those, s", "idle memory, MiB"}

// TestCompare runs the same app on the native engine, on Holdfast on Kubernetes, and as exported manifests.
func TestCompare(t *testing.T) {
	if !*long {
		t.Skip("it takes ten minutes: make run SUITE=kube-compare")
	}
	t.Setenv("MARK", rand.Text())
	others := processes()
	var native, engine, plain []float64
	t.Run("native", func(t *testing.T) {
		cluster := netlab.Cluster(t, 3)
		cluster.StartAgents()
		s := nativeSite(t, cluster.Nodes[0])
		native = holdfastOn(s, func() func() {
			s.await("ps --app compare web", `\nweb .* `+cluster.Nodes[2].Name+`\s`)
			cluster.Nodes[2].PowerOff()
			return func() { netlab.PowerOn(cluster.Nodes[2]) }
		}).measure(others)
	})
	l := startLab(t)
	t.Run("plain", func(t *testing.T) { plain = l.on(t).plain().measure(others) })
	t.Run("engine", func(t *testing.T) { engine = holdfastOn(l.on(t).install(), l.on(t).cutPower).measure(others) })
	if len(native) == 0 || len(engine) == 0 || len(plain) == 0 {
		return
	}
	w := tabwriter.NewWriter(os.Stdout, 0, 0, 3, ' ', 0)
	fmt.Fprintln(w, "\tnative\tHoldfast on Kubernetes\tplain Kubernetes\tratios to plain")
	for i, row := range comparedRows {
		fmt.Fprintf(w, "%s\t%.4g\t%.4g\t%.4g", row, native[i], engine[i], plain[i])
		if plain[i] > 0 {
			fmt.Fprintf(w, "\t%.2f, %.2f", native[i]/plain[i], engine[i]/plain[i])
		}
		fmt.Fprintln(w)
	}
	w.Flush()
}

func holdfastOn(s site, cutPower func() func()) contender {
	s = s.app("testdata/compare")
	return contender{site: s, cutPower: cutPower, remove: func() { s.run("down") }, prepare: func(version string) func() {
		s.run("build")
		return func() { s.run("VERSION=" + version + " up --no-build") }
	}}
}

func (l lab) cutPower() (restore func()) {
	nodes := l.kubectl("get pods -n compare -l app.kubernetes.io/name=web -o jsonpath={.items[*].spec.nodeName}")
	node := slices.Max(strings.Fields(nodes))
	if l.Logf("web runs on %s; cutting %s", nodes, node); node == "node1" {
		l.Fatal("all replicas are on the clients' node")
	}
	l.must(exec.Command("./lab.sh", "kill-node", l.dir, node))
	return func() {
		l.must(exec.Command("./lab.sh", "start-node", l.dir, node))
		l.kubectl("wait --for=condition=Ready --timeout=3m node/" + node)
	}
}

func (l lab) plain() contender {
	addresses := map[string]string{}
	c := contender{cutPower: l.cutPower, remove: func() { l.kubectl("delete namespace compare") }, prepare: func(version string) func() {
		export := l.exportCommand("testdata/compare", "--push", "registry.example/me")
		export.Env = append(export.Env, "VERSION="+version)
		manifests := l.must(export)
		return func() { l.apply(manifests); l.awaitRollouts("compare") }
	}}
	l.Cleanup(c.remove)
	c.T, c.dial = l.T, func(ctx context.Context, port string) (net.Conn, error) {
		if addresses[port] == "" { // the first request to each port is sent alone
			addresses[port] = l.kubectl("get service -n compare -o jsonpath={.spec.clusterIP}", map[string]string{"8081": "web-public", "8082": "solo-public"}[port])
		}
		return inNetwork(l, func() (net.Conn, error) { return new(net.Dialer).DialContext(ctx, "tcp", addresses[port]+":"+port) })
	}
	return c
}

// measure returns the figures of comparedRows. others are the processes that do not belong to the test.
func (c contender) measure(others []int) []float64 {
	deploy := c.prepare("1")
	deploy() // puts the images on the nodes
	var deploys []float64
	for range 3 {
		c.remove()
		deploys = append(deploys, timed(deploy))
	}
	slices.Sort(deploys)
	c.expect("GET :8081/", `^200`)
	c.expect("GET :8082/", `^200`)
	time.Sleep(10 * time.Second) // lets it become idle
	memory := platformMemory(others)

	recovery := timed(func() {
		killed := false
		for _, pid := range processes() {
			if env, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid)); bytes.Contains(env, []byte("VERSION="+os.Getenv("MARK"))) {
				killed = syscall.Kill(pid, syscall.SIGKILL) == nil || killed
			}
		}
		if !killed {
			c.Fatal("found no process of solo")
		}
		for deadline := time.Now().Add(time.Minute); matches(request(c.Context(), c.client(), "GET :8082/"), `^200`) != nil; time.Sleep(10 * time.Millisecond) {
			if time.Now().After(deadline) {
				c.Fatal("solo does not recover")
			}
		}
	})

	deploy = c.prepare("2")
	update := c.loadDuring(func() { deploy(); time.Sleep(8 * time.Second) }) // until the last old pod is gone
	var restore func()
	cut := c.loadDuring(func() { restore = c.cutPower(); time.Sleep(70 * time.Second) }) // longer than Kubernetes needs to notice
	restore()
	c.Logf("update: %v\npower cut: %v", update, cut)
	return []float64{deploys[1], recovery, float64(update.Failed), float64(cut.Failed), cut.Settled(time.Hour, 0).Seconds(), memory}
}

// loadDuring sends 50 requests a second to web, each on a new connection and with a timeout of 5 s.
func (c contender) loadDuring(do func()) *load.Result {
	client := c.client()
	client.Timeout = 5 * time.Second
	return during(c.Context(), load.Get(client, "http://gateway:8081/slow?ms=100", nil), do)
}

func timed(do func()) (seconds float64) {
	began := time.Now()
	do()
	return time.Since(began).Seconds()
}

func processes() (pids []int) {
	entries, _ := os.ReadDir("/proc")
	for _, e := range entries {
		if pid, err := strconv.Atoi(e.Name()); err == nil {
			pids = append(pids, pid)
		}
	}
	return pids
}

// platformMemory returns the proportional set size, in MiB, of the new processes other than the app's and the test's own.
func platformMemory(others []int) (mib float64) {
	self, _ := os.Executable()
	for _, pid := range processes() {
		program, _ := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid))
		if slices.Contains(others, pid) || program == self || slices.Contains([]string{"server", "bash", "nsenter", "sleep"}, filepath.Base(program)) {
			continue
		}
		rollup, _ := os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", pid))
		var kib float64
		if _, pss, ok := strings.Cut(string(rollup), "\nPss:"); ok {
			fmt.Sscan(pss, &kib)
		}
		mib += kib / 1024
	}
	return mib
}
