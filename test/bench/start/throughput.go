//go:build linux && amd64

package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"text/tabwriter"
	"time"

	"github.com/holdfast/holdfast/test/bench/must"
)

// throughput counts complete container lifecycles: prewarm, start, exit and removal.
func throughput(ctx context.Context, dir string, image *image, length time.Duration) {
	w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', tabwriter.AlignRight)
	defer w.Flush() //nolint:errcheck // prints to the terminal
	fmt.Fprintf(w, "start, run and remove\tworkers\tper second\t\n")
	for _, open := range []struct {
		name string
		open func(name string) *own
	}{
		{"in-process", func(name string) *own { return inProcess(dir, name, image) }},
		{"supervisor", func(name string) *own { return bySocket(ctx, dir, name, image) }},
	} {
		for _, workers := range []int{4, 8} {
			o := open.open(fmt.Sprintf("many-%s-%d", open.name, workers))
			rate, err := churn(ctx, o, workers, length)
			if err := cmp.Or(err, o.close()); err != nil {
				must.Failf("%s with %d workers: %w", open.name, workers, err)
			}
			fmt.Fprintf(w, "%s\t%d\t%.0f\t\n", open.name, workers, rate)
		}
	}
}

func churn(ctx context.Context, o *own, workers int, length time.Duration) (float64, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	began := time.Now()
	var count atomic.Int64
	var all sync.WaitGroup
	for range workers {
		all.Go(func() {
			for time.Since(began) < length && ctx.Err() == nil {
				if err := must.Try(func() { o.start(ctx) }); err != nil {
					cancel(err)
					return
				}
				count.Add(1)
			}
		})
	}
	all.Wait()
	if err := context.Cause(ctx); err != nil {
		return 0, err
	}
	return float64(count.Load()) / time.Since(began).Seconds(), nil
}
