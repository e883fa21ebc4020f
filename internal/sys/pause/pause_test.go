package pause

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begin := time.Now()
		if err := For(t.Context(), time.Minute); err != nil || time.Since(begin) != time.Minute {
			t.Errorf("%v after %s", err, time.Since(begin))
		}
		why := errors.New("enough")
		ctx, cancel := context.WithCancelCause(t.Context())
		time.AfterFunc(time.Second, func() { cancel(why) })
		begin = time.Now()
		if err := For(ctx, time.Minute); err != why || time.Since(begin) != time.Second { //nolint:errorlint // the cause must be this exact error
			t.Errorf("%v after %s", err, time.Since(begin))
		}
	})
}

func TestAlignedWaitsEndTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // its clock starts at midnight
		if got := Aligned(time.Second); got != time.Second {
			t.Errorf("at a multiple of the period, the wait is %s", got)
		}
		if got := Aligned(0); got != 0 {
			t.Errorf("Aligned(0) = %s", got)
		}
		time.Sleep(870 * time.Millisecond)
		for _, period := range []time.Duration{250 * time.Millisecond, 500 * time.Millisecond, time.Second} {
			if got := Aligned(period); got != 130*time.Millisecond {
				t.Errorf("Aligned(%s) = %s, want 130ms", period, got)
			}
		}
	})
}

func TestACanceledContextWinsOverAnExpiredTimer(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	for range 100 {
		if For(ctx, 0) == nil {
			t.Fatal("For returned nil")
		}
	}
}
