// Command volume compares a volume that has three copies with a local directory, and with three local writers at once. The
// nodes share one disk, so that is the floor for three copies. It then measures the storage process with idle volumes.
//
// It needs root and python3.
//
//	go run ./test/bench/volume [-idle 50]
package main

import (
	_ "embed"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/holdfast/holdfast/test/bench/procs"
	"github.com/holdfast/holdfast/test/netlab"
)

//go:embed workload.py
var workload string

func main() {
	idle := flag.Int("idle", 50, "number of idle volumes; 0 skips that part")
	netlab.Program("bench volume", func(t netlab.TB) {
		flag.Parse()
		s := netlab.Cluster(t, 3)
		s.StartAgents()
		deploy(t, s.Nodes[0], 1)
		volume := func(n *netlab.Node) string { return filepath.Join(n.DataDir(), "volumes/bench_v0/_data") }
		n := s.Nodes[slices.IndexFunc(s.Nodes, func(n *netlab.Node) bool { _, err := os.Lstat(volume(n)); return err == nil })]
		fmt.Printf("%-26s %10s %10s %10s %9s %9s\n", "median of 3", "local", "3 at once", "replicated", "of local", "of three")
		for _, w := range [][2]string{{"commit", "SQLite commit, ms"}, {"write", "sequential write, MiB/s"}, {"create", "new 4 KiB files/s"}, {"read", "cached reads/s"}} {
			local, three, replicated := measure(n, w[0], n.DataDir(), 1), measure(n, w[0], n.DataDir(), 3), measure(n, w[0], volume(n), 1)
			fmt.Printf("%-26s %10.2f %10.2f %10.2f %9.2f %9.2f\n", w[1], local, three, replicated, replicated/local, replicated/three)
		}
		if *idle > 0 {
			deploy(t, s.Nodes[0], *idle)
			measureIdle(t, n, *idle)
		}
	})
}

func deploy(t netlab.TB, n *netlab.Node, volumes int) {
	var mounts, declared string
	for i := range volumes {
		mounts, declared = mounts+fmt.Sprintf("'v%d:/v%[1]d', ", i), declared+fmt.Sprintf("v%d: {}, ", i)
	}
	dir, file := t.TempDir(), fmt.Sprintf(`name: bench
x-holdfast: {volumes: {replicas: 3}}
services: {server: {x-holdfast: {go: {dir: %q, package: ./test/e2e/server}}, volumes: [%s]}}
volumes: {%s}
`, netlab.Repository(t), mounts, declared)
	if err := os.WriteFile(filepath.Join(dir, "compose.yaml"), []byte(file), 0o600); err != nil {
		t.Fatal(err)
	}
	n.Holdfast(dir, "up")
}

// measure returns the median figure of a workload over three rounds.
func measure(n *netlab.Node, name, dir string, writers int) float64 {
	figures := make([]float64, 3*writers)
	for round := range slices.Chunk(figures, writers) {
		n.Output("sync")
		var running sync.WaitGroup
		for i := range round {
			running.Go(func() {
				round[i], _ = strconv.ParseFloat(strings.TrimSpace(n.Output("python3", "-c", workload, name, dir)), 64) // it prints a number or fails
			})
		}
		running.Wait()
	}
	slices.Sort(figures)
	return figures[len(figures)/2]
}

func measureIdle(t netlab.TB, n *netlab.Node, volumes int) {
	const settle, window = 90 * time.Second, 20 * time.Second // new copies are scrubbed after a minute
	time.Sleep(settle)
	before := procs.Of(t, n, "")
	time.Sleep(window)
	for pid, p := range procs.Of(t, n, "") {
		if p.Group == "storage" || p.Group == "agent" {
			fmt.Printf("%d idle primaries, %s: %d MiB PSS, %.2f%% of a core\n", volumes, p.Group, p.PSS>>20, 100*float64(p.CPU-before[pid].CPU)/float64(window))
		}
	}
}
