// Command idle measures Holdfast's idle overhead. It runs examples/arcade without traffic and
// prints the memory and CPU time of each process on the node. RSS counts shared pages in every
// process, and PSS divides them. With several nodes, up to three of them members, nothing is
// deployed.
//
// It needs root, and Debian's archive for the first build of the arcade's images.
//
//	go run ./test/bench/idle [-seconds 60] [-nodes 4]
package main

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"text/tabwriter"
	"time"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/test/bench/procs"
	"github.com/holdfast/holdfast/test/bench/result"
	"github.com/holdfast/holdfast/test/netlab"
)

func main() {
	seconds := flag.Int("seconds", 60, "how long to look")
	nodes := flag.Int("nodes", 1, "how many")
	netlab.Program("bench idle", func(t netlab.TB) {
		flag.Parse()
		if *nodes == 1 {
			node := netlab.New(t, "idle")
			node.StartAgent()
			deployArcade(t, node)
			look(t, *seconds, func() map[int]procs.Process { return procs.Of(t, node, "") })
			return
		}
		s := netlab.Cluster(t, *nodes)
		s.StartAgents()
		look(t, *seconds, func() map[int]procs.Process {
			all := map[int]procs.Process{}
			for _, n := range s.Nodes {
				maps.Copy(all, procs.Of(t, n, nameOf(t, n)+": "))
			}
			return all
		})
	})
}

// nameOf labels a node as a member or a worker.
func nameOf(t netlab.TB, n *netlab.Node) string {
	client := api.Dial(n.Socket())
	defer client.Close()
	v, err := client.Cluster(t.Context())
	if err != nil {
		t.Fatalf("ask node %s for its cluster: %v", n.Name, err)
	}
	if v.Member {
		return n.Name + ", member"
	}
	return n.Name
}

// look reports resource usage over the given number of seconds.
func look(t netlab.TB, seconds int, processes func() map[int]procs.Process) {
	before, began := processes(), time.Now()
	select {
	case <-time.After(time.Duration(seconds) * time.Second):
	case <-t.Context().Done():
		t.Fatal("interrupted")
	}
	report(before, processes(), time.Since(began))
}

// deployArcade brings the arcade up and waits until its rollouts are over.
func deployArcade(t netlab.TB, node *netlab.Node) {
	dir := t.TempDir()
	for _, name := range []string{"db_password", "jwt_key"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte("0123456789abcdef0123456789abcdef"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	override := fmt.Sprintf("secrets: {db_password: {file: %s/db_password}, jwt_key: {file: %s/jwt_key}}\n", dir, dir)
	if err := os.WriteFile(filepath.Join(dir, "compose.yaml"), []byte(override), 0o600); err != nil {
		t.Fatal(err)
	}
	node.Holdfast(dir, "up", "-f", filepath.Join(netlab.Repository(t), "examples/arcade/compose.yaml"), "-f", "compose.yaml")
	client := api.Dial(node.Socket())
	defer client.Close()
	node.Eventually(time.Minute, "all releases are stable", func() error {
		app, err := client.App(t.Context(), "arcade")
		if err != nil {
			return err
		}
		for _, s := range app.Services {
			if s.Stable != s.Release {
				return fmt.Errorf("service %s is %s", s.Name, s.Rollout.Phase)
			}
		}
		return nil
	})
}

// report prints a line for each group of processes that ran for the whole interval.
func report(before, after map[int]procs.Process, took time.Duration) {
	var groups []string
	sums := map[string]*procs.Process{}
	counts := map[string]int{}
	for _, pid := range procs.SortedPIDs(after) {
		then, ok := before[pid]
		if !ok {
			continue
		}
		p := after[pid]
		sum := sums[p.Group]
		if sum == nil {
			sum = &procs.Process{}
			sums[p.Group], groups = sum, append(groups, p.Group)
		}
		counts[p.Group]++
		sum.RSS, sum.PSS, sum.Anonymous, sum.CPU = sum.RSS+p.RSS, sum.PSS+p.PSS, sum.Anonymous+p.Anonymous, sum.CPU+p.CPU-then.CPU
	}
	w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', tabwriter.AlignRight)
	defer w.Flush() //nolint:errcheck // prints to the terminal
	fmt.Fprintf(w, "idle for %.0f s\tprocesses\tRSS MiB\tPSS MiB\tanonymous MiB\tCPU %% of a core\t\n", took.Seconds())
	for _, group := range groups {
		s := sums[group]
		cpu := 100 * s.CPU.Seconds() / took.Seconds()
		result.Record("idle", "MiB", group, mib(s.RSS))
		result.Record("idle", "% of a core", group, cpu)
		fmt.Fprintf(w, "%s\t%d\t%.1f\t%.1f\t%.1f\t%.2f\t\n", group, counts[group], mib(s.RSS), mib(s.PSS), mib(s.Anonymous), cpu)
	}
}

func mib(bytes int64) float64 { return float64(bytes) / (1 << 20) }
