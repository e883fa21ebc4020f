//go:build linux && amd64

// Command start measures container start latency, from the request to the first instruction, with a
// warm image and the default seccomp profile. It compares the native runtime, in-process and
// through the supervisor's socket, with crun, runc, podman and, if its daemon is running, docker.
// The candidates alternate in one run, and ratios are relative to the supervisor's median. It then
// measures how many containers per second the native runtime starts, runs and removes. It needs
// root.
//
//	go run ./test/bench/start [-n 50] [-seconds 5] [-only supervisor,crun]
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container/supervisor"
	"github.com/holdfast/holdfast/test/bench/must"
	"github.com/holdfast/holdfast/test/bench/result"
)

func main() {
	must.Main("bench start", func(ctx context.Context) {
		if len(os.Args) > 1 && os.Args[1] == "supervisor" { // this binary is the supervisor that it starts
			os.Args = os.Args[1:]
			must.Do(supervisor.Run(ctx, os.Args[1:]))
		} else {
			run(ctx, os.Args[1:])
		}
	})
}

// candidate is one way to start a container.
type candidate struct {
	name string
	// start starts a container, waits for its end and returns the time to its first instruction.
	start func(ctx context.Context) time.Duration
	close func() error

	times []time.Duration
}

func run(ctx context.Context, args []string) {
	flags := flag.NewFlagSet("start", flag.ContinueOnError)
	n := flags.Int("n", 50, "starts of each")
	seconds := flags.Int("seconds", 5, "length of each measurement of throughput; 0: none")
	only := flags.String("only", "", "comma-separated names of what to measure; all if empty")
	must.Do(flags.Parse(args))
	dir := must.Get(os.MkdirTemp("", "hf-bench-"))
	defer os.RemoveAll(dir)
	image := newImage(dir)
	var candidates []*candidate
	for _, way := range ways {
		if *only != "" && !slices.Contains(strings.Split(*only, ","), way.name) {
			continue
		}
		var c *candidate
		if err := must.Try(func() { c = way.open(ctx, dir, image) }); errors.Is(err, errMissing) {
			fmt.Printf("%s is left out: %v\n", way.name, err)
			continue
		} else if err != nil {
			must.Failf("prepare %s: %w", way.name, err)
		}
		c.name, candidates = way.name, append(candidates, c)
		defer func() {
			if err := c.close(); err != nil {
				fmt.Fprintln(os.Stderr, "close", c.name+":", err)
			}
		}()
	}
	takeTurns(ctx, candidates, *n)
	printTimes(candidates)
	if *seconds != 0 {
		throughput(ctx, dir, image, time.Duration(*seconds)*time.Second)
	}
}

// ways prepares each candidate. One that is not installed fails with errMissing.
var ways = []struct {
	name string
	open func(ctx context.Context, dir string, im *image) *candidate
}{
	{"supervisor", openSupervisor},
	{"supervisor-cold", openCold},
	{"in-process", openInProcess},
	{"host-userns", openHostUserNS},
	{"crun", ociRuntime("crun").open},
	{"runc", ociRuntime("runc").open},
	{"podman", openPodman},
	{"docker", openDocker},
}

var errMissing = errors.New("not here")

// takeTurns runs each candidate n times, after two warm-up runs.
func takeTurns(ctx context.Context, candidates []*candidate, n int) {
	const warmUp = 2
	for range n + warmUp {
		for _, c := range candidates {
			if err := must.Try(func() { c.times = append(c.times, c.start(ctx)) }); err != nil {
				must.Failf("start by %s: %w", c.name, err)
			}
		}
	}
	for _, c := range candidates {
		c.times = c.times[warmUp:]
	}
}

func printTimes(candidates []*candidate) {
	if len(candidates) == 0 {
		return
	}
	base := percentile(candidates[0].times, 50)
	w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', tabwriter.AlignRight)
	defer w.Flush() //nolint:errcheck // prints to the terminal
	fmt.Fprintf(w, "to the first instruction\tp50 ms\tp90 ms\tp99 ms\tp50 / %s\t\n", candidates[0].name)
	for _, c := range candidates {
		p50 := percentile(c.times, 50)
		result.Record("start", "ms", c.name, ms(p50))
		fmt.Fprintf(w, "%s\t%.1f\t%.1f\t%.1f\t%.1f\t\n", c.name, ms(p50), ms(percentile(c.times, 90)), ms(percentile(c.times, 99)), float64(p50)/float64(base))
	}
}

func ms(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

func percentile(list []time.Duration, p int) time.Duration {
	sorted := slices.SortedFunc(slices.Values(list), cmp.Compare)
	return sorted[(len(sorted)-1)*p/100]
}

func monotonic() time.Duration {
	var ts unix.Timespec
	must.Do(unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts))
	return time.Duration(ts.Nano())
}
