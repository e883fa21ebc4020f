// Command plan measures the planner on one core with a cluster that is held in memory: at 1, 4 and 16 times 625 nodes with
// 62,500 replicas, so that the last has 10,000 nodes with 1,000,000.
//
//	go run ./test/bench/plan [-scales 1,4,16] [-new 10000] [-rounds 7]
package main

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"runtime/pprof"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
)

func main() {
	scales := flag.String("scales", "1,4,16", "sizes, each a multiple of 625 nodes with 62,500 replicas")
	more := flag.Int("new", 10_000, "replicas to place")
	rounds := flag.Int("rounds", 7, "of each measurement; the shortest counts: others on the machine only add to it")
	profile := flag.String("cpuprofile", "", "FILE for a profile of the planning")
	flag.Parse()
	runtime.GOMAXPROCS(1)
	out := tabwriter.NewWriter(os.Stdout, 0, 0, 3, ' ', tabwriter.AlignRight)
	fmt.Fprintln(out, "nodes\treplicas\tstate, MB\twhat changed\tlook at all, ms\tat what changed, ms\tplacements/s\tallocated, MB\t")
	if *profile != "" {
		f, err := os.Create(*profile)
		if err == nil {
			err = pprof.StartCPUProfile(f)
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, "plan: start the profile:", err)
			os.Exit(1)
		}
		defer pprof.StopCPUProfile()
	}
	for _, text := range strings.Split(*scales, ",") {
		scale, err := strconv.Atoi(text)
		if err != nil || scale < 1 {
			fmt.Fprintf(os.Stderr, "plan: --scales %s: want numbers from 1\n", *scales)
			os.Exit(2)
		}
		measure(out, world{nodes: 625 * scale}, *more, *rounds)
		out.Flush() //nolint:errcheck // prints to the terminal
	}
}

// measure prints the planning times for one cluster: full plans, like a new leader's first, and
// incremental plans.
func measure(out *tabwriter.Writer, w world, more, rounds int) {
	before := heap()
	snap := store.NewSnapshot(1, w.records()...)
	state := heap() - before
	for _, c := range w.changes(more) {
		all, _ := timed(c.actions, rounds, func() (*plan.Planner, *store.Snapshot) { return new(plan.Planner), try(snap, c.change) })
		took, allocated := timed(c.actions, rounds, func() (*plan.Planner, *store.Snapshot) {
			leader, rests := experienced(snap)
			return leader, try(rests, c.change)
		})
		speed := "-"
		if c.placed > 1 {
			speed = strconv.Itoa(int(float64(c.placed) / took.Seconds()))
		}
		fmt.Fprintf(out, "%d\t%d\t%d\t%s\t%.1f\t%.2f\t%s\t%d\t\n", w.nodes, w.replicas(), state>>20, c.what, ms(all), ms(took), speed, allocated>>20)
	}
	runtime.KeepAlive(snap)
}

// experienced returns a planner that has already placed replicas, and the converged state that it
// last saw.
func experienced(snap *store.Snapshot) (*plan.Planner, *store.Snapshot) {
	leader := new(plan.Planner)
	for _, change := range []func(*store.Tx) error{failed, func(tx *store.Tx) error { tx.Put(ready(oneReplica())); return nil }} {
		leader.Plan(snap, start, rand.New(rand.NewPCG(0, 1)))
		snap = try(snap, change)
	}
	leader.Plan(snap, start, rand.New(rand.NewPCG(0, 1)))
	return leader, snap
}

func try(snap *store.Snapshot, change func(*store.Tx) error) *store.Snapshot {
	changed, err := snap.Try(start, change)
	if err != nil {
		fmt.Fprintln(os.Stderr, "plan: make a cluster:", err)
		os.Exit(1)
	}
	return changed
}

// timed returns the minimum CPU time of several plans, including garbage collection, and the bytes
// that one allocated. Each plan must produce the given number of actions.
func timed(actions, rounds int, prepare func() (*plan.Planner, *store.Snapshot)) (took time.Duration, allocated uint64) {
	var all []time.Duration
	for round := range rounds {
		random := rand.New(rand.NewPCG(uint64(round), 1))
		leader, snap := prepare()
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		was, began := m.TotalAlloc, used()
		got, _ := leader.Plan(snap, start, random)
		all = append(all, used()-began)
		runtime.ReadMemStats(&m)
		allocated = m.TotalAlloc - was
		if len(got) != actions {
			fmt.Fprintf(os.Stderr, "plan: %d actions, want %d; the first: %v\n", len(got), actions, got[:min(3, len(got))])
			os.Exit(1)
		}
	}
	return slices.Min(all), allocated
}

// used returns this process's CPU time. On an otherwise idle core, that equals a plan's duration.
func used() time.Duration {
	var u unix.Rusage
	if err := unix.Getrusage(unix.RUSAGE_SELF, &u); err != nil {
		fmt.Fprintln(os.Stderr, "plan: read the time used:", err)
		os.Exit(1)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// heap returns the live heap size.
func heap() uint64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}

func ms(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
