// Command session compares the session store with Redis: the same client, redis-benchmark, against both in turn, and the
// processor time that each server's process took. It then fills both with a million sessions. It needs redis-server and
// redis-benchmark.
//
//	go run ./test/bench/session [-n requests] [-sessions n] [-only memory|disk|'three nodes'|sessions|restart]
package main

import (
	"flag"
	"fmt"
	"os"
	"slices"

	"github.com/holdfast/holdfast/test/bench/result"
)

func main() {
	requests := flag.Int("n", 200_000, "requests of each run without a disk; those with one have a quarter")
	sessions := flag.Int("sessions", 1_000_000, "sessions of 500 bytes in the measurement of memory; 0 leaves it out")
	only := flag.String("only", "", "one of memory, disk, three nodes, sessions, restart (which sessions has, too); all when empty")
	serve := flag.String("serve", "", "be the server of a run (internal)")
	flag.Parse()
	var err error
	if *serve != "" {
		err = runServer(*serve)
	} else {
		err = run(*only, *requests, *sessions)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench/session:", err)
		os.Exit(1)
	}
}

// comparison is a pair of servers with similar guarantees.
type comparison struct {
	name         string
	ours, theirs []string // session store modes and Redis flags
	part         int      // of the requests
	pipelines    []int
	clients      []int
	replica      bool // Redis has a replica, and clients WAIT for it
}

var comparisons = []comparison{
	{name: "memory", ours: []string{"memory"}, theirs: []string{"--appendonly", "no"}, part: 1, pipelines: []int{1, 16}, clients: []int{50, 500}},
	{
		name: "disk", ours: []string{"disk"}, theirs: []string{"--appendonly", "yes", "--appendfsync", "always"},
		part: 4, pipelines: []int{1, 16}, clients: []int{50, 500},
	},
	{
		name: "three nodes", ours: []string{"three"}, theirs: []string{"--appendonly", "yes", "--appendfsync", "always"},
		part: 4, pipelines: []int{1, 16}, clients: []int{50, 500}, replica: true,
	},
}

func run(only string, requests, sessions int) error {
	for _, c := range comparisons {
		if only != "" && only != c.name {
			continue
		}
		if err := c.run(requests / c.part); err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
	}
	if only == "restart" {
		return restart(sessions)
	}
	if sessions == 0 || only != "" && only != "sessions" {
		return nil
	}
	return memory(sessions)
}

func (c comparison) run(requests int) error {
	fmt.Printf("\n%s: holdfast against redis-server %v\n", c.name, c.theirs)
	fmt.Printf("%-22s %14s %14s %8s %12s %12s %8s %18s\n",
		"", "CPU s/100k", "Redis", "ratio", "req/s", "Redis", "ratio", "p99 ms, Redis")
	ours, err := startOurs(c.ours[0], "")
	if err != nil {
		return err
	}
	defer ours.stop()
	theirs, err := startRedis(c.theirs, c.replica)
	if err != nil {
		return err
	}
	defer theirs.stop()
	for _, clients := range c.clients {
		for _, pipeline := range c.pipelines {
			for _, test := range []string{"set", "get"} {
				load := func(s *server) (figures, error) { return s.load(test, requests, clients, pipeline) }
				name := fmt.Sprintf("%s c=%d P=%d", test, clients, pipeline)
				if c.replica && test == "set" {
					name += " WAIT 1"
					load = func(s *server) (figures, error) { return s.loadWaiting(requests, clients, pipeline) }
				}
				if err := c.alternate(ours, theirs, name, load); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// rounds of each measurement; the two servers take turns, and the median counts.
const rounds = 3

func (c comparison) alternate(ours, theirs *server, name string, load func(*server) (figures, error)) error {
	var a, b []figures
	for range rounds {
		for _, s := range []struct {
			*server
			to *[]figures
		}{{ours, &a}, {theirs, &b}} {
			f, err := load(s.server)
			if err != nil {
				return err
			}
			*s.to = append(*s.to, f)
		}
	}
	x, y := median(a), median(b)
	result.Record(c.name+": "+name, "requests/s", "holdfast", x.rate)
	result.Record(c.name+": "+name, "requests/s", "redis", y.rate)
	fmt.Printf("%-22s %14.3f %14.3f %8.2f %12.0f %12.0f %8.2f %10.2f %7.2f\n",
		name, x.cpu, y.cpu, x.cpu/y.cpu, x.rate, y.rate, x.rate/y.rate, x.p99, y.p99)
	return nil
}

// figures of one run.
type figures struct {
	cpu  float64 // seconds of the server per 100,000 requests
	rate float64 // requests a second
	p99  float64 // ms
}

func median(all []figures) figures {
	pick := func(of func(figures) float64) float64 {
		var v []float64
		for _, f := range all {
			v = append(v, of(f))
		}
		slices.Sort(v)
		return v[len(v)/2]
	}
	return figures{
		pick(func(f figures) float64 { return f.cpu }),
		pick(func(f figures) float64 { return f.rate }),
		pick(func(f figures) float64 { return f.p99 }),
	}
}
