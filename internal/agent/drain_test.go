package agent

import (
	"testing"
	"testing/synctest"
	"time"
)

// An overloaded server must not be treated as hung.
func TestProgramsHaveTimeToAccept(t *testing.T) {
	for name, c := range map[string]struct {
		each, want time.Duration // time between accepts, and expected total
	}{
		"nobody waits":        {0, 0},
		"one after the other": {time.Second, 5 * time.Second},
		"it hangs":            {time.Hour, stuckAfter},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				awaitAccepted(t.Context(), func() int {
					if c.each == 0 {
						return 0
					}
					return max(0, 5-int(time.Since(began)/c.each))
				})
				if got := time.Since(began); got != c.want {
					t.Errorf("it was waited for %s, want %s", got, c.want)
				}
			})
		})
	}
}
