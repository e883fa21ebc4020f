// Package pause provides cancelable sleeps and retry backoff.
//
// May import only the standard library.
package pause

import (
	"context"
	"time"
)

// For waits for d. If ctx is done by then, it returns ctx's cause.
func For(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-ctx.Done():
	}
	return context.Cause(ctx)
}

// Aligned returns the time until the wall clock's next multiple of period, which is at most period.
// Periodic work waits for that instead of period. All such work of a node then runs in a few
// wakeups, each of which costs an idle process more than the work itself.
func Aligned(period time.Duration) time.Duration {
	if period <= 0 {
		return 0
	}
	return period - time.Duration(time.Now().UnixNano())%period
}
