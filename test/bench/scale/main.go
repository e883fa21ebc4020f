// Command scale simulates the Holdfast, Kubernetes and Knative autoscalers on the same ten hours of
// load. It prints each one's resource use and request wait times. The results are deterministic.
//
//	go run ./test/bench/scale [-start 1s] [-takes 100ms]
package main

import (
	"flag"
	"fmt"
	"os"
	"text/tabwriter"
	"time"

	"github.com/holdfast/holdfast/internal/plan/autoscale"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const each = 10 // concurrent requests per replica

func main() {
	start := flag.Duration("start", time.Second, "from a replica's being wanted until it answers, the same for all")
	takes := flag.Duration("takes", 100*time.Millisecond, "that a request takes")
	length := flag.Duration("length", 10*time.Hour, "of the traces")
	flag.Parse()
	world := autoscale.World{Each: each, Takes: *takes, Start: *start}
	out := tabwriter.NewWriter(os.Stdout, 0, 0, 3, ' ', tabwriter.AlignRight)
	fmt.Fprintln(out, "trace\trule\tused / needed\ttime over target\tchanges\tturns\t")
	for _, t := range traces(*length) {
		for _, r := range rules(*takes) {
			got := autoscale.Simulate(world, t.trace, r.rule)
			fmt.Fprintf(out, "%s\t%s\t%.3f\t%s\t%d\t%d\t\n", t.name, r.name, got.Used/got.Needed, got.Over.Round(100*time.Millisecond), got.Changes, got.Turns)
		}
	}
	out.Flush() //nolint:errcheck // prints to the terminal
}

type namedTrace struct {
	name  string
	trace autoscale.Trace
}

func traces(length time.Duration) []namedTrace {
	return []namedTrace{
		{"sine, 20 min", autoscale.Sine(20, 2000, 20*time.Minute, length)},
		{"sine, 5 min", autoscale.Sine(20, 2000, 5*time.Minute, length)},
		{"spikes", autoscale.Spikes(100, 2000, length, 1)},
	}
}

type namedRule struct {
	name string
	rule autoscale.Rule
}

func rules(takes time.Duration) []namedRule {
	by := func(signal holdfast.Signal) autoscale.Rule {
		p := autoscale.Defaults(1, 1000)
		p.Signals = []holdfast.Signal{signal}
		return autoscale.NewPolicy(&p)
	}
	return []namedRule{
		{"holdfast", by(holdfast.Signal{Kind: holdfast.InFlight, Target: each})},
		{"holdfast, latency alone", by(holdfast.Signal{Kind: holdfast.Latency, Target: 2 * takes.Seconds()})},
		{"knative", &kpa{each: each}},
		{"kubernetes", &hpa{each: each}},
	}
}
