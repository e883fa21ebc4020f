// Command volume compares a volume that has three copies with a local directory, and with three local writers at once. The
// nodes share one disk, so that is the floor for three copies. It also runs QEMU's quorum driver and GlusterFS. It then moves a
// large volume, and measures the storage process with idle volumes.
//
// It needs root, and the Debian packages that `make run SUITE=bench-volume` installs.
//
//	go run ./test/bench/volume [-peers=false] [-move 10] [-idle 50]
package main

import (
	_ "embed"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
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
	peers := flag.Bool("peers", true, "also measure QEMU's quorum driver and GlusterFS")
	move := flag.Int("move", 10, "GiB in the volume that is moved; 0 skips that part")
	netlab.Program("bench volume", func(t netlab.TB) {
		flag.Parse()
		s := netlab.Cluster(t, 3)
		s.StartAgents()
		deploy(t, s.Nodes[0], 1)
		volume := func(n *netlab.Node) string { return filepath.Join(n.DataDir(), "volumes/bench_v0/_data") }
		home := slices.IndexFunc(s.Nodes, func(n *netlab.Node) bool { _, err := os.Lstat(volume(n)); return err == nil })
		nodes := slices.Concat(s.Nodes[home:], s.Nodes[:home])
		n := nodes[0]
		rivals := []rival{{"local", n.DataDir(), 1}, {"three local writers", n.DataDir(), 3}}
		if *peers {
			rivals = append(rivals, rival{"QEMU quorum", qemuQuorum(t, nodes), 1}, rival{"GlusterFS", glusterFS(t, nodes), 1})
		}
		for _, w := range [][2]string{{"commit", "SQLite commit, ms"}, {"write", "sequential write, MiB/s"}, {"create", "new 4 KiB files/s"}, {"read", "cached reads/s"}} {
			if w[0] == "create" { // no target compares it with the peers, and they take minutes
				rivals = rivals[:2]
			}
			own := measure(n, w[0], volume(n), 1)
			fmt.Printf("%s (median of 3)\n  %-20s %10.2f\n", w[1], "Holdfast", own)
			for _, r := range rivals {
				figure := measure(n, w[0], r.dir, r.writers)
				fmt.Printf("  %-20s %10.2f   Holdfast has %.2f times that\n", r.name, figure, own/figure)
			}
		}
		if *move > 0 {
			measureMove(nodes, volume(n), *move)
		}
		if *idle > 0 {
			deploy(t, s.Nodes[0], *idle)
			measureIdle(t, n, *idle)
		}
	})
}

// rival is a directory that the volume is compared with.
type rival struct {
	name, dir string
	writers   int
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

// measureMove fills the volume at dir on nodes[0], and times moves to each node in turn. They include the server's stop and start.
func measureMove(nodes []*netlab.Node, dir string, gib int) {
	n := nodes[0]
	n.Output("sh", "-c", "yes | dd of=$0/large bs=1M count=$1 iflag=fullblock conv=fsync status=none", dir, strconv.Itoa(gib<<10))
	for _, to := range slices.Concat(nodes[1:], nodes[:1]) {
		n.Eventually(10*time.Minute, "the copies are current", func() error {
			if out := n.Holdfast(n.Dir, "safety", "--app", "bench", "server"); !safe.MatchString(out) {
				return errors.New(out)
			}
			return nil
		})
		began := time.Now()
		n.Holdfast(n.Dir, "volume", "move", "bench_v0", "--to", to.Name)
		fmt.Printf("volume move with %d GiB: %.2f s\n", gib, time.Since(began).Seconds())
	}
}

var safe = regexp.MustCompile(`a node is down.* yes `)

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
