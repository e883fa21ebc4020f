package autoscale

import "github.com/holdfast/holdfast/pkg/holdfast"

// Percentile returns the upper bound, in seconds, of the bucket that contains the given quantile.
// counts is a histogram over holdfast.LatencyBounds. The result is negative if it is empty.
func Percentile(counts []uint64, share float64) float64 {
	var all, below uint64
	for _, n := range counts {
		all += n
	}
	if all == 0 {
		return -1
	}
	for i, n := range counts {
		below += n
		if float64(below) >= share*float64(all) && i < len(holdfast.LatencyBounds) {
			return holdfast.LatencyBounds[i].Seconds()
		}
	}
	return 2 * holdfast.LatencyBounds[len(holdfast.LatencyBounds)-1].Seconds()
}
