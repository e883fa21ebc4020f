package agent

import (
	"testing"
	"testing/synctest"
	"time"
)

// A server that has more to do than it can is not one that hangs.
func TestProgramsHaveTimeToAccept(t *testing.T) {
	for name, c := range map[string]struct {
		each, want time.Duration // between two that are accepted, and for all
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
