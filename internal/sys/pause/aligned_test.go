package pause

import (
	"testing"
	"testing/synctest"
	"time"
)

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
