package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast/holdfast/test/bench/must"
	"github.com/holdfast/holdfast/test/bench/result"
)

type bench struct {
	dir     string
	length  time.Duration
	proxies []*proxy // the backend first
	started []*exec.Cmd
}

// sample is one measurement of one candidate.
type sample struct {
	cpu      float64 // seconds per 100,000 requests
	rate     float64 // requests per second
	p50, p99 time.Duration
	rss      int64 // bytes, after the run
}

// proxied measures HTTP/1.1 to the backends.
func (b *bench) proxied(ctx context.Context, rounds int, sizes, conns []int, candidates []*proxy) {
	for _, size := range sizes {
		for _, n := range conns {
			what := fmt.Sprintf("%d bytes, %d connections", size, n)
			b.turns(what, rounds, candidates, func(p *proxy) sample { return b.wrk(ctx, p, p.url(size), n) })
		}
	}
}

// turns measures the candidates in alternation, and prints their medians and ratios to the first.
func (b *bench) turns(what string, rounds int, candidates []*proxy, measure func(*proxy) sample) {
	all := make([][]sample, len(candidates))
	for range rounds {
		for i, p := range candidates {
			var r sample
			if err := must.Try(func() { r = measure(p) }); err != nil {
				must.Failf("measure %s: %w", p.name, err)
			}
			all[i] = append(all[i], r)
		}
	}
	first := candidates[0].name
	fmt.Printf("\n%s; median of %d rounds of %v, at a load of %s\n\n", what, rounds, b.length, result.LoadAverage())
	fmt.Printf("| | CPU s/100k | ÷ %s | per second | ÷ %s | p50, p99 | RSS MB |\n|---|---|---|---|---|---|---|\n", first, first)
	base := median(all[0])
	for i, p := range candidates {
		m := median(all[i])
		result.Record(what, "CPU s per 100,000 requests", p.name, m.cpu)
		latency := ""
		if m.p99 > 0 { // h2load reports no p99
			latency = m.p99.Round(10 * time.Microsecond).String()
		}
		if m.p50 > 0 {
			latency = m.p50.Round(time.Microsecond).String() + ", " + latency
		}
		fmt.Printf("| %s | %.2f | %.2f | %.0f | %.2f | %s | %.1f |\n",
			p.name, m.cpu, m.cpu/base.cpu, m.rate, m.rate/base.rate, latency, float64(m.rss)/1e6)
	}
}

func median(all []sample) sample {
	return sample{
		cpu:  result.Median(all, func(r sample) float64 { return r.cpu }),
		rate: result.Median(all, func(r sample) float64 { return r.rate }),
		p50:  result.Median(all, func(r sample) time.Duration { return r.p50 }),
		p99:  result.Median(all, func(r sample) time.Duration { return r.p99 }),
		rss:  result.Median(all, func(r sample) int64 { return r.rss }),
	}
}

// wrk runs wrk against url, adding the header lines to each request.
func (b *bench) wrk(ctx context.Context, p *proxy, url string, conns int, header ...string) sample {
	argv := []string{"-c", loadCPU, "wrk", "--latency", "-t1", "-c" + strconv.Itoa(conns), fmt.Sprintf("-d%ds", int(b.length.Seconds()))}
	if p.script != "" {
		argv = append(argv, "-s", p.script)
	}
	for _, h := range header {
		argv = append(argv, "-H", h)
	}
	return b.used(p, func() (sample, int) {
		out, err := exec.CommandContext(ctx, "taskset", append(argv, url)...).CombinedOutput()
		if err != nil {
			must.Failf("run wrk: %w: %s", err, out)
		}
		return parseWrk(string(out))
	})
}

// used runs load and adds the candidate's resource usage to its result. load also returns the
// number of operations.
func (b *bench) used(p *proxy, load func() (sample, int)) sample {
	before, _ := usage(p.cmd.Process.Pid)
	r, done := load()
	if done == 0 {
		must.Failf("nothing was answered: -seconds is too short for this machine")
	}
	after, rss := usage(p.cmd.Process.Pid)
	r.cpu, r.rss = (after-before).Seconds()/float64(done)*1e5, rss
	return r
}

var (
	wrkRequests = regexp.MustCompile(`(\d+) requests in`)
	wrkRate     = regexp.MustCompile(`Requests/sec:\s+([\d.]+)`)
	wrk50       = regexp.MustCompile(`\s50%\s+([\d.]+\w+)`)
	wrk99       = regexp.MustCompile(`\s99%\s+([\d.]+\w+)`)
)

func parseWrk(out string) (r sample, requests int) {
	if strings.Contains(out, "Non-2xx") || strings.Contains(out, "Socket errors") {
		must.Failf("requests failed: %s", out)
	}
	field := func(re *regexp.Regexp) string {
		m := re.FindStringSubmatch(out)
		if m == nil {
			must.Failf("no %s in wrk's output: %s", re, out)
		}
		return m[1]
	}
	requests, _ = strconv.Atoi(field(wrkRequests))
	r.rate, _ = strconv.ParseFloat(field(wrkRate), 64)
	r.p50, _ = time.ParseDuration(field(wrk50))
	r.p99, _ = time.ParseDuration(field(wrk99))
	return r, requests
}

// usage returns the CPU time and resident memory of a process and its children.
func usage(pid int) (cpu time.Duration, rss int64) {
	data := must.Get(os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid)))
	pages, _ := strconv.ParseInt(strings.Fields(string(data))[1], 10, 64)
	rss = pages * int64(os.Getpagesize())
	tasks, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*", pid))
	for _, task := range tasks {
		ran, _ := os.ReadFile(task + "/schedstat") // a thread that ended has none
		ns, _, _ := strings.Cut(string(ran), " ")
		n, _ := strconv.ParseInt(ns, 10, 64)
		cpu += time.Duration(n) // /proc/PID/stat has whole hundredths of a second only
		list, _ := os.ReadFile(task + "/children")
		for _, child := range strings.Fields(string(list)) {
			n, _ := strconv.Atoi(child)
			more, moreRSS := usage(n)
			cpu, rss = cpu+more, rss+moreRSS
		}
	}
	return cpu, rss
}
