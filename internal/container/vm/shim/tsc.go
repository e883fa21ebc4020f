//go:build linux

package shim

import "time"

// tscKHz measures the frequency of the CPU's time stamp counter, which Linux does not export.
func tscKHz() int64 {
	start, first := sampleTSC()
	time.Sleep(20 * time.Millisecond)
	end, last := sampleTSC()
	return int64(float64(last-first) / end.Sub(start).Seconds() / 1000)
}

// sampleTSC reads the clock and the counter together. It takes the quickest of several tries, because any one may be preempted.
func sampleTSC() (at time.Time, ticks uint64) {
	best := time.Hour
	for range 20 {
		before, counter := time.Now(), readTSC()
		if took := time.Since(before); took < best {
			best, at, ticks = took, before, counter
		}
	}
	return at, ticks
}
