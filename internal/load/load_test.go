package load

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestRequestsStartOnSchedule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 995*time.Millisecond)
		defer cancel()
		var n atomic.Int32
		r := Run(ctx, 100, func(context.Context) error {
			time.Sleep(2 * time.Second) // a server that is slower than the run is long
			if n.Add(1)%10 == 0 {
				return errors.New("tenth")
			}
			return nil
		})
		if r.Sent != 100 || r.Failed != 10 || r.Failures["tenth"] != 10 {
			t.Fatalf("%s", r)
		}
		if p := r.Quantile(0.5); p < 2*time.Second || p > 2100*time.Millisecond {
			t.Fatalf("p50 is %s", p)
		}
	})
}

func TestAtMost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 995*time.Millisecond)
		defer cancel()
		r := Run(ctx, 100, AtMost(20, func(context.Context) error {
			time.Sleep(2 * time.Second)
			return errors.New("hangs")
		}))
		if r.Sent != 20 || r.Failed != 20 || r.Skipped != 80 {
			t.Fatalf("%s", r)
		}
	})
}

func TestSettled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 1995*time.Millisecond)
		defer cancel()
		begin := time.Now()
		r := Run(ctx, 100, func(context.Context) error {
			if at := time.Since(begin); at > 500*time.Millisecond && at < 740*time.Millisecond {
				time.Sleep(300 * time.Millisecond)
			}
			return nil
		})
		if got := r.Settled(200*time.Millisecond, 0.95); got != 800*time.Millisecond {
			t.Errorf("settled after %s, want 800ms", got)
		}
		if got := r.Settled(time.Second, 0.95); got != 0 {
			t.Errorf("a run without a slow answer settled after %s", got)
		}
	})
}
