package autoscale

import "time"

// Tick is the evaluation interval and the width of a window's buckets.
const Tick = 500 * time.Millisecond

// window is a ring buffer with one value per tick. Negative values are unknown. Samples within one
// tick are averaged.
type window struct {
	values []float64 // by tick modulo len
	last   int64     // newest tick that has a value
	first  int64     // oldest tick that has, or has had, a value
	parts  int       // samples in the newest tick
}

func newWindow(d time.Duration) window {
	return window{values: make([]float64, max(1, int((d+Tick-1)/Tick))), last: -1}
}

func tickOf(t time.Time) int64 { return t.UnixNano() / int64(Tick) }

// add records v at t. Skipped ticks repeat the previous value. A time in the past counts as the
// newest tick.
func (w *window) add(t time.Time, v float64) {
	tick := tickOf(t)
	switch {
	case w.last < 0:
		w.first, w.last, w.parts = tick, tick, 1
		*w.at(tick) = v
	case tick <= w.last && v < 0:
	case tick <= w.last && *w.at(w.last) < 0:
		*w.at(w.last), w.parts = v, 1
	case tick <= w.last:
		w.parts++
		*w.at(w.last) += (v - *w.at(w.last)) / float64(w.parts)
	default:
		before := *w.at(w.last)
		for gap := max(w.last+1, tick-int64(len(w.values))); gap < tick; gap++ {
			*w.at(gap) = before
		}
		w.last, w.parts = tick, 1
		*w.at(tick) = v
	}
}

func (w *window) at(tick int64) *float64 { return &w.values[tick%int64(len(w.values))] }

// span returns how many ticks of the last d have values, at most the window's length.
func (w *window) span(d time.Duration) int {
	if w.last < 0 {
		return 0
	}
	n := min(int64((d+Tick-1)/Tick), int64(len(w.values)), w.last-w.first+1)
	return int(max(n, 1))
}

// latest returns the available values of the last d, as two slices of the ring.
func (w *window) latest(d time.Duration) (newer, older []float64) {
	n := w.span(d)
	if n == 0 {
		return nil, nil
	}
	end := int(w.last%int64(len(w.values))) + 1
	if n <= end {
		return w.values[end-n : end], nil
	}
	return w.values[:end], w.values[len(w.values)-(n-end):]
}

// mean returns the average of the known values of the last d, or a negative number if there are
// none.
func (w *window) mean(d time.Duration) float64 {
	var sum, known float64
	newer, older := w.latest(d)
	for _, part := range [...][]float64{newer, older} {
		for _, v := range part {
			if v >= 0 {
				sum, known = sum+v, known+1
			}
		}
	}
	if known == 0 {
		return -1
	}
	return sum / known
}

// peak returns the largest value of the last d.
func (w *window) peak(d time.Duration) float64 {
	var most float64
	newer, older := w.latest(d)
	for _, v := range newer {
		most = max(most, v)
	}
	for _, v := range older {
		most = max(most, v)
	}
	return most
}
