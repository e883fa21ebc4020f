// Package load is an open-loop load generator. Requests start on schedule whether or not earlier
// ones have completed, like those of many independent clients. A stall therefore shows as latency
// rather than as a lower rate (Schroeder et al., "Open Versus Closed: A Cautionary Tale", NSDI
// 2006).
package load

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"time"
)

// Result is the result of a run.
type Result struct {
	Sent      int
	Failed    int
	Skipped   int            // not sent: see AtMost
	Failures  map[string]int // by error text, at most maxKinds of them
	Latencies []time.Duration
	samples   []sample
}

// sample is one request: its scheduled time since the start of the run, its latency and its
// outcome.
type sample struct {
	due, took time.Duration
	failed    bool
}

// window is the interval that Settled evaluates at a time.
const window = 100 * time.Millisecond

// Settled returns the time from which the run was stable: in every later 100 ms window, no request
// failed and at least the fraction share took no longer than limit. It returns the run's length if
// the run never settled.
func (r *Result) Settled(limit time.Duration, share float64) time.Duration {
	type count struct{ all, good int }
	counts := map[time.Duration]count{}
	failed := map[time.Duration]bool{}
	var last time.Duration
	for _, a := range r.samples {
		at := a.due / window
		c := counts[at]
		c.all++
		if a.failed {
			failed[at] = true
		} else if a.took <= limit {
			c.good++
		}
		counts[at], last = c, max(last, at)
	}
	settled := time.Duration(0)
	for at := time.Duration(0); at <= last; at++ {
		if c := counts[at]; failed[at] || float64(c.good) < share*float64(c.all) {
			settled = (at + 1) * window
		}
	}
	return settled
}

const maxKinds = 20

// Quantile returns the q-quantile of the latencies of successful requests.
func (r *Result) Quantile(q float64) time.Duration {
	if len(r.Latencies) == 0 {
		return 0
	}
	slices.Sort(r.Latencies)
	return r.Latencies[min(len(r.Latencies)-1, int(q*float64(len(r.Latencies))))]
}

func (r *Result) String() string {
	return fmt.Sprintf("%d requests, %d skipped, %d failed %v, p50 %s, p99 %s, max %s", r.Sent, r.Skipped, r.Failed, r.Failures,
		r.Quantile(0.5).Round(10*time.Microsecond), r.Quantile(0.99).Round(10*time.Microsecond), r.Quantile(1).Round(10*time.Microsecond))
}

// Run calls send rate times a second until ctx is done, waits for the outstanding calls, and
// returns the result.
func Run(ctx context.Context, rate float64, send func(context.Context) error) *Result {
	result := &Result{Failures: map[string]int{}}
	var mu sync.Mutex
	var sends sync.WaitGroup
	// Requests in flight when the run ends finish under their own timeouts.
	finish := context.WithoutCancel(ctx)
	begin := time.Now()
	for n := 0; ; n++ {
		due := begin.Add(time.Duration(float64(n) / rate * float64(time.Second)))
		if !waitUntil(ctx, due) {
			break
		}
		sends.Go(func() {
			err := send(finish)
			took := time.Since(due)
			mu.Lock()
			defer mu.Unlock()
			if errors.Is(err, errBehind) {
				result.Skipped++
				return
			}
			result.Sent++
			result.record(err, took)
			result.samples = append(result.samples, sample{due.Sub(begin), took, err != nil})
		})
	}
	sends.Wait()
	return result
}

// Saturate calls send from n clients, each as fast as it can, until ctx is done. This closed loop measures throughput;
// use Run for latency. A client stops at its first failure.
func Saturate(ctx context.Context, n int, send func(context.Context) error) *Result {
	result := &Result{Failures: map[string]int{}}
	var mu sync.Mutex
	var clients sync.WaitGroup
	for range n {
		clients.Go(func() {
			for err := error(nil); err == nil && ctx.Err() == nil; {
				begin := time.Now()
				err = send(context.WithoutCancel(ctx))
				mu.Lock()
				result.Sent++
				result.record(err, time.Since(begin))
				mu.Unlock()
			}
		})
	}
	clients.Wait()
	return result
}

var errBehind = errors.New("too many requests in flight")

// AtMost wraps send so that calls are skipped while n are outstanding. On an overloaded test
// machine, requests would otherwise pile up and fail through no fault of the server. A server that
// hangs still fails those n.
func AtMost(n int, send func(context.Context) error) func(context.Context) error {
	places := make(chan struct{}, n)
	return func(ctx context.Context) error {
		select {
		case places <- struct{}{}:
			defer func() { <-places }()
			return send(ctx)
		default:
			return errBehind
		}
	}
}

func (r *Result) record(err error, took time.Duration) {
	if err == nil {
		r.Latencies = append(r.Latencies, took)
		return
	}
	r.Failed++
	if len(r.Failures) < maxKinds || r.Failures[err.Error()] > 0 {
		r.Failures[err.Error()]++
	}
}

func waitUntil(ctx context.Context, due time.Time) bool {
	timer := time.NewTimer(time.Until(due))
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-timer.C:
		return true
	}
}

// Get returns a function for Run that GETs url and fails unless it receives a complete 200
// response.
func Get(client *http.Client, url string, header http.Header) func(context.Context) error {
	return func(ctx context.Context) error {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
		if err != nil {
			return err
		}
		for name, values := range header {
			req.Header[name] = values
		}
		if host := header.Get("Host"); host != "" {
			req.Host = host
		}
		resp, err := client.Do(req)
		if err != nil {
			return errors.Unwrap(err)
		}
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		if err != nil {
			return fmt.Errorf("read body: %w", err)
		}
		if resp.StatusCode != http.StatusOK {
			return fmt.Errorf("answered %d: %.80s", resp.StatusCode, body)
		}
		return nil
	}
}
