package main

import (
	"cmp"
	"context"
	"fmt"
	"os/exec"
	"regexp"
	"strconv"

	"github.com/holdfast/holdfast/test/bench/must"
)

// http2 measures HTTP/2: few connections with many streams, and many with one.
func (b *bench) http2(ctx context.Context, rounds int, sizes []int, how string, candidates []*proxy, url func(*proxy, int) string) {
	for _, size := range sizes {
		for _, load := range []struct{ conns, streams int }{{16, 32}, {64, 1}} {
			what := fmt.Sprintf("HTTP/2 %s, %d bytes, %d connections of %d streams", how, size, load.conns, load.streams)
			b.turns(what, rounds, candidates, func(p *proxy) sample {
				return b.h2load(ctx, p, url(p, size), load.conns, load.streams)
			})
		}
	}
}

// clear returns the candidate's cleartext HTTP/2 URL.
func (p *proxy) clear(size int) string {
	return fmt.Sprintf("http://127.0.0.1:%d/%d", cmp.Or(p.h2, p.port), size)
}

// speakers are the candidates that speak HTTP/2 in clear text.
func (b *bench) speakers() (all []*proxy) {
	for _, p := range b.proxies[1:] {
		if p.name != "holdfast std" {
			all = append(all, p)
		}
	}
	return all
}

var (
	h2loadDone = regexp.MustCompile(`(\d+) succeeded, (\d+) failed, (\d+) errored`)
	h2loadRate = regexp.MustCompile(`([\d.]+) req/s`)
)

func (b *bench) h2load(ctx context.Context, p *proxy, url string, conns, streams int) sample {
	return b.used(p, func() (r sample, requests int) {
		out, err := exec.CommandContext(ctx, "taskset", "-c", loadCPU, "h2load", "-t1", "-c", strconv.Itoa(conns),
			"-m", strconv.Itoa(streams), "-D", strconv.Itoa(int(b.length.Seconds())), url).CombinedOutput()
		if err != nil {
			must.Failf("run h2load: %w: %s", err, out)
		}
		done, rate := h2loadDone.FindSubmatch(out), h2loadRate.FindSubmatch(out)
		if done == nil || rate == nil || string(done[2]) != "0" || string(done[3]) != "0" {
			must.Failf("requests failed: %s", out)
		}
		requests, _ = strconv.Atoi(string(done[1])) // the regexp matched only digits
		r.rate, _ = strconv.ParseFloat(string(rate[1]), 64)
		return r, requests
	})
}
