package e2e

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/test/netlab"
)

// buildOf builds holdfast with a different version stamp.
func buildOf(t *testing.T, version string, flags ...string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "holdfast-"+version)
	cmd := exec.Command("go", append(append([]string{"build"}, flags...), "-ldflags", "-s -X github.com/holdfast/holdfast/internal/daemon.Version="+version,
		"-o", path, "github.com/holdfast/holdfast/cmd/holdfast")...)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("build version %s: %v: %s", version, err, out)
	}
	return path
}

// ownProgram gives a node its own copy of the binary, which an upgrade can replace.
func ownProgram(t *testing.T, n *netlab.Node) {
	t.Helper()
	n.Program = filepath.Join(n.Dir, "holdfast")
	if out, err := exec.Command("cp", netlab.Binary(t), n.Program).CombinedOutput(); err != nil {
		t.Fatalf("copy the program: %v: %s", err, out)
	}
}

// writing runs work while a session store client writes on each node. No client may lose its
// connection.
func (a app) writing(nodes []*netlab.Node, url string, work func()) {
	a.T.Helper()
	ctx, cancel := context.WithCancel(a.T.Context())
	var clients sync.WaitGroup
	for _, n := range nodes {
		clients.Go(func() {
			var dials atomic.Int32
			opt := oneConnection(a.T, url)
			opt.ReadTimeout = time.Minute
			opt.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
				dials.Add(1)
				return n.Dial(ctx, network, addr)
			}
			client := redis.NewClient(opt)
			defer client.Close()
			written, longest := 0, time.Duration(0)
			for pace := time.NewTicker(20 * time.Millisecond); ctx.Err() == nil; <-pace.C {
				begin := time.Now()
				err := client.Incr(context.WithoutCancel(ctx), n.Name).Err()
				if longest = max(longest, time.Since(begin)); err == nil {
					written++
				} else if !strings.HasPrefix(err.Error(), "TRYAGAIN") && !strings.HasPrefix(err.Error(), "UNKNOWN") {
					a.T.Errorf("a session on %s: %v", n.Name, err)
				}
			}
			a.T.Logf("sessions on %s: %d writes, the longest took %s", n.Name, written, longest.Round(time.Millisecond))
			if dials.Load() != 1 || written == 0 {
				a.T.Errorf("a client of the session store on %s has written %d times over %d connections", n.Name, written, dials.Load())
			}
		})
	}
	work()
	cancel()
	clients.Wait()
}

// All three nodes are upgraded under load on every gateway and the session store. No request or DNS
// lookup fails, no client is disconnected, and no container restarts. A binary that does not run,
// or whose version skew is too large, changes nothing.
func TestAClusterIsUpgraded(t *testing.T) {
	next := buildOf(t, "v0.1.0")
	far := buildOf(t, "v0.9.0")
	s := netlab.Cluster(t, 3)
	for _, n := range s.Nodes {
		ownProgram(t, n)
	}
	startAll(t, s)
	a := deploy(t, s.Nodes[0], strings.Replace(serverApp(t, 6, `VERSION=one`, ""), "x-holdfast:", "x-holdfast:\n      kind: stateless\n      sessions: shared", 1))
	a.waitReady("web", 6)
	a.threeKeepSessions()
	first := a.ready("web")[0]
	on, _ := nodeOf(t, s, first.Node)
	url := app{on, a.dir}.environ(first, "REDIS_URL")
	before := map[string]int{}
	for _, r := range a.ready("web") {
		before[r.ID] = r.Status.PID
	}
	broken := filepath.Join(t.TempDir(), "broken")
	if err := os.WriteFile(broken, []byte("#!/bin/sh\nexit 1\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	a.underLoadAt(s.Nodes, 50, "/slow?ms=20", func() {
		if r := a.Try(a.dir, "cluster", "upgrade", "--binary", broken); r.Code == 0 || !strings.Contains(r.Err, "does not report its version") {
			t.Errorf("a broken program: exit %d, %s", r.Code, r.Err)
		}
		a.writing(s.Nodes, url, func() {
			a.underLoadAt(s.Nodes, 20, "/lookup?name=web", func() {
				begin := time.Now()
				out := a.run("cluster", "upgrade", "--binary", next)
				t.Logf("upgraded in %s:\n%s", time.Since(begin).Round(10*time.Millisecond), out)
			})
		})
		if again := a.run("cluster", "upgrade", "--binary", next); strings.Count(again, "already") != 3 {
			t.Errorf("once more: %s", again)
		}
		if r := a.Try(a.dir, "cluster", "upgrade", "--binary", far); r.Code == 0 || !strings.Contains(r.Err, "one minor release apart") {
			t.Errorf("a version far away: exit %d, %s", r.Code, r.Err)
		}
	})
	var v api.ClusterView
	a.runJSON(&v, "cluster", "status")
	for _, n := range v.Nodes {
		if n.Version != "v0.1.0" {
			t.Errorf("node %s runs %s", n.Name, n.Version)
		}
	}
	for _, r := range a.ready("web") {
		if before[r.ID] != r.Status.PID {
			t.Errorf("replica %s has process %d, had %d", r.ID, r.Status.PID, before[r.ID])
		}
	}
}

// A node detects a build whose agent starts but whose gateway does not. It rolls back, and no
// request fails.
func TestFailedUpgradeRollsBack(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	fault, overlay := filepath.Join(dir, "fault.go"), filepath.Join(dir, "overlay.json")
	at := filepath.Join(repository(t), "cmd", "holdfast", "fault.go")
	for path, text := range map[string]string{
		fault:   "package main\n\nimport \"os\"\n\nfunc init() {\n\tif len(os.Args) > 1 && os.Args[1] == \"gateway\" {\n\t\tos.Exit(1)\n\t}\n}\n",
		overlay: fmt.Sprintf(`{"Replace": {%q: %q}}`, at, fault),
	} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	bad := buildOf(t, "v0.1.0", "-overlay", overlay)
	n := netlab.New(t, "one")
	ownProgram(t, n)
	n.StartAgent("--trial", "10s")
	a := deploy(t, n, serverApp(t, 2, "VERSION=one", ""))
	var before, after api.ClusterView
	a.runJSON(&before, "cluster", "status")
	a.underLoadAt([]*netlab.Node{n}, 50, "/", func() {
		if r := a.Try(a.dir, "upgrade", "--binary", bad); r.Code == 0 || !strings.Contains(r.Err, "the new binary failed, and the node rolled back to") {
			t.Errorf("exit %d, %s", r.Code, r.Err)
		}
	})
	a.runJSON(&after, "cluster", "status")
	if was, is := before.Nodes[0].Version, after.Nodes[0].Version; was != is {
		t.Errorf("the node runs %s, and ran %s", is, was)
	}
}
