// Command session compares the session store with Redis: the same client, redis-benchmark, against both in turn, and the
// processor time that each server's process took. It then fills both with a million sessions. It needs redis-server and
// redis-benchmark. The three nodes are simulated machines with real agents, and need root.
//
//	go run ./test/bench/session [-targets] [-n requests] [-sessions n] [-only memory|disk|'three nodes'|sessions|restart]
package main

import (
	"flag"
	"fmt"

	"github.com/holdfast/holdfast/test/bench/must"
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
		err := must.Try(func() {
			if *serve != "" {
				runServer(t.Context(), *serve)
			} else {
				run(t, *only, *requests, *sessions)
			}
		})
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

func run(t netlab.TB, only string, requests, sessions int) {
	for _, c := range comparisons {
		if only != "" && only != c.name || *targets && c.name == "memory" {
			continue
		}
		c.run(t, requests/c.part)
	}
	switch {
	case only == "restart":
		restart(sessions)
	case !*targets && sessions != 0 && (only == "" || only == "sessions"):
		memory(sessions)
	}
}
func (c comparison) run(t netlab.TB, requests int) {
	if c.replica {
		leader, follower := deployOurs(t, netlab.Cluster(t, 3))
		local, remote := deployRedis(t, leader.node, follower.node, c.flags)
		c.compare(leader, local, requests)
		c.name += ", clients at a follower"
		c.compare(follower, remote, requests)
		return
	}
	ours := startOurs(c.name, "")
	defer ours.stop()
	theirs := startRedis(c.flags)
	defer theirs.stop()
	c.compare(ours, theirs, requests)
}

func (c comparison) compare(ours, theirs *server, requests int) {
	fmt.Printf("\n%s: holdfast against redis-server %v\n", c.name, c.flags)
	fmt.Printf("%-22s %14s %14s %8s %12s %12s %8s %18s\n",
		"", "CPU s/100k", "Redis", "ratio", "req/s", "Redis", "ratio", "p99 ms, Redis")
	for _, clients := range []int{50, 500} {
		for _, pipeline := range []int{1, 16} {
			if *targets && (clients != 50 || pipeline != 1) {
				continue
			}
			for _, test := range []string{"set", "get"} {
				load := func(s *server) figures { return s.load(test, requests, clients, pipeline) }
				name := fmt.Sprintf("%s c=%d P=%d", test, clients, pipeline)
				if c.replica && test == "set" {
					name += " WAIT 1"
					load = func(s *server) figures { return s.loadWaiting(requests, clients, pipeline) }
				}
				c.alternate(ours, theirs, name, load)
			}
		}
	}
}

// rounds of each measurement; the two servers take turns, and the median counts.
const rounds = 3

func (c comparison) alternate(ours, theirs *server, name string, load func(*server) figures) {
	var a, b []figures
	for range rounds {
		a = append(a, load(ours))
		b = append(b, load(theirs))
	}
	x, y := median(a), median(b)
	result.Record(c.name+": "+name, "requests/s", "holdfast", x.rate)
	result.Record(c.name+": "+name, "requests/s", "redis", y.rate)
	fmt.Printf("%-22s %14.3f %14.3f %8.2f %12.0f %12.0f %8.2f %10.2f %7.2f\n",
		name, x.cpu, y.cpu, x.cpu/y.cpu, x.rate, y.rate, x.rate/y.rate, x.p99, y.p99)
}

// figures of one run.
type figures struct {
	cpu  float64 // seconds of the server per 100,000 requests
	rate float64 // requests a second
	p99  float64 // ms
}

func median(all []figures) figures {
	return figures{
		result.Median(all, func(f figures) float64 { return f.cpu }),
		result.Median(all, func(f figures) float64 { return f.rate }),
		result.Median(all, func(f figures) float64 { return f.p99 }),
	}
}
