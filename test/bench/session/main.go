// Command session compares the session store with Redis: the same client, redis-benchmark, against both in turn, and the
// processor time that each server's process took. It then fills both with a million sessions. It needs redis-server and
// redis-benchmark. The three nodes are simulated machines with real agents, and need root.
//
//	go run ./test/bench/session [-targets] [-n requests] [-sessions n] [-only memory|disk|'three nodes'|sessions|restart]
package main

import (
	"flag"
	"fmt"
	"slices"

	"github.com/holdfast/holdfast/test/bench/result"
	"github.com/holdfast/holdfast/test/netlab"
)

var targets = flag.Bool("targets", false, "measure only durable stores with 50 clients and no pipelining")

func main() {
	netlab.BeNode()
	requests := flag.Int("n", 200_000, "requests of each run without a disk; those with one have a quarter")
	sessions := flag.Int("sessions", 1_000_000, "sessions of 500 bytes in the measurement of memory; 0 leaves it out")
	only := flag.String("only", "", "one of memory, disk, three nodes, sessions, restart (which sessions has, too); all when empty")
	serve := flag.String("serve", "", "be the server of a run (internal)")
	flag.Parse()
	netlab.Program("bench-session", func(t netlab.TB) {
		var err error
		if *serve != "" {
			err = runServer(t.Context(), *serve)
		} else {
			err = run(t, *only, *requests, *sessions)
		}
		if err != nil {
			t.Fatal(err)
		}
	})
}

// comparison is a pair of servers with similar guarantees.
type comparison struct {
	name    string
	flags   []string // of Redis
	part    int      // of the requests
	replica bool     // Redis has a replica, and clients WAIT for it
}

var durable = []string{"--appendonly", "yes", "--appendfsync", "always"}

var comparisons = []comparison{
	{name: "memory", flags: []string{"--appendonly", "no"}, part: 1},
	{name: "disk", flags: durable, part: 4},
	{name: "three nodes", flags: durable, part: 4, replica: true},
}

func run(t netlab.TB, only string, requests, sessions int) error {
	for _, c := range comparisons {
		if only != "" && only != c.name || *targets && c.name == "memory" {
			continue
		}
		if err := c.run(t, requests/c.part); err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
	}
	if only == "restart" {
		return restart(sessions)
	}
	if *targets || sessions == 0 || only != "" && only != "sessions" {
		return nil
	}
	return memory(sessions)
}

func (c comparison) run(t netlab.TB, requests int) error {
	if c.replica {
		leader, follower := deployOurs(t, netlab.Cluster(t, 3))
		local, remote := deployRedis(t, leader.node, follower.node, c.flags)
		if err := c.compare(leader, local, requests); err != nil {
			return err
		}
		c.name += ", clients at a follower"
		return c.compare(follower, remote, requests)
	}
	ours, err := startOurs(c.name, "")
	if err != nil {
		return err
	}
	defer ours.stop()
	theirs, err := startRedis(c.flags)
	if err != nil {
		return err
	}
	defer theirs.stop()
	return c.compare(ours, theirs, requests)
}

func (c comparison) compare(ours, theirs *server, requests int) error {
	fmt.Printf("\n%s: holdfast against redis-server %v\n", c.name, c.flags)
	fmt.Printf("%-22s %14s %14s %8s %12s %12s %8s %18s\n",
		"", "CPU s/100k", "Redis", "ratio", "req/s", "Redis", "ratio", "p99 ms, Redis")
	for _, clients := range []int{50, 500} {
		for _, pipeline := range []int{1, 16} {
			if *targets && (clients != 50 || pipeline != 1) {
				continue
			}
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
