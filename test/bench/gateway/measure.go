package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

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
func (b *bench) proxied(ctx context.Context, rounds int, sizes, conns []int, candidates []*proxy) error {
	for _, size := range sizes {
		for _, n := range conns {
			what := fmt.Sprintf("%d bytes, %d connections", size, n)
			err := b.turns(what, rounds, candidates, func(p *proxy) (sample, error) { return b.wrk(ctx, p, p.url(size), n) })
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// turns measures the candidates in alternation, and prints their medians and ratios to the first.
func (b *bench) turns(what string, rounds int, candidates []*proxy, measure func(*proxy) (sample, error)) error {
	all := make([][]sample, len(candidates))
	for range rounds {
		for i, p := range candidates {
			r, err := measure(p)
			if err != nil {
				return fmt.Errorf("measure %s: %w", p.name, err)
			}
			all[i] = append(all[i], r)
		}
	}
	first := candidates[0].name
	fmt.Printf("\n%s; median of %d rounds of %v, at a load of %s\n\n", what, rounds, b.length, load())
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
	return nil
}

// load returns the one-minute load average.
func load() string {
	data, err := os.ReadFile("/proc/loadavg")
	if err != nil {
		return "unknown"
	}
	first, _, _ := strings.Cut(string(data), " ")
	return first
}

func median(all []sample) sample {
	pick := func(key func(sample) float64) float64 {
		v := make([]float64, len(all))
		for i, r := range all {
			v[i] = key(r)
		}
		slices.Sort(v)
		return v[len(v)/2]
	}
	return sample{
		cpu:  pick(func(r sample) float64 { return r.cpu }),
		rate: pick(func(r sample) float64 { return r.rate }),
		p50:  time.Duration(pick(func(r sample) float64 { return float64(r.p50) })),
		p99:  time.Duration(pick(func(r sample) float64 { return float64(r.p99) })),
		rss:  int64(pick(func(r sample) float64 { return float64(r.rss) })),
	}
}

// wrk runs wrk against url, adding the header lines to each request.
func (b *bench) wrk(ctx context.Context, p *proxy, url string, conns int, header ...string) (sample, error) {
	argv := []string{"-c", loadCPU, "wrk", "--latency", "-t1", "-c" + strconv.Itoa(conns), fmt.Sprintf("-d%ds", int(b.length.Seconds()))}
	if p.script != "" {
		argv = append(argv, "-s", p.script)
	}
	for _, h := range header {
		argv = append(argv, "-H", h)
	}
	return b.used(p, func() (sample, int, error) {
		out, err := exec.CommandContext(ctx, "taskset", append(argv, url)...).CombinedOutput()
		if err != nil {
			return sample{}, 0, fmt.Errorf("run wrk: %w: %s", err, out)
		}
		return parseWrk(string(out))
	})
}

// used runs load and adds the candidate's resource usage to its result. load also returns the
// number of operations.
func (b *bench) used(p *proxy, load func() (sample, int, error)) (sample, error) {
	before, _, err := usage(p.cmd.Process.Pid)
	if err != nil {
		return sample{}, err
	}
	r, done, err := load()
	if err != nil {
		return sample{}, err
	}
	if done == 0 {
		return sample{}, errors.New("nothing was answered: -seconds is too short for this machine")
	}
	after, rss, err := usage(p.cmd.Process.Pid)
	r.cpu, r.rss = (after-before).Seconds()/float64(done)*1e5, rss
	return r, err
}

var (
	wrkRequests = regexp.MustCompile(`(\d+) requests in`)
	wrkRate     = regexp.MustCompile(`Requests/sec:\s+([\d.]+)`)
	wrk50       = regexp.MustCompile(`\s50%\s+([\d.]+\w+)`)
	wrk99       = regexp.MustCompile(`\s99%\s+([\d.]+\w+)`)
)

func parseWrk(out string) (r sample, requests int, err error) {
	if strings.Contains(out, "Non-2xx") || strings.Contains(out, "Socket errors") {
		return r, 0, errors.New("requests failed: " + out)
	}
	field := func(re *regexp.Regexp) string {
		if m := re.FindStringSubmatch(out); m != nil {
			return m[1]
		}
		err = errors.Join(err, fmt.Errorf("no %s in wrk's output: %s", re, out))
		return "0"
	}
	requests, _ = strconv.Atoi(field(wrkRequests))
	r.rate, _ = strconv.ParseFloat(field(wrkRate), 64)
	r.p50, _ = time.ParseDuration(field(wrk50))
	r.p99, _ = time.ParseDuration(field(wrk99))
	return r, requests, err
}

// usage returns the CPU time and resident memory of a process and its children.
func usage(pid int) (cpu time.Duration, rss int64, err error) {
	data, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	if err != nil {
		return 0, 0, err
	}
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
			more, moreRSS, err := usage(n)
			if err != nil {
				return 0, 0, err
			}
			cpu, rss = cpu+more, rss+moreRSS
		}
	}
	return cpu, rss, nil
}
