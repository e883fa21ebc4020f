package upstream

import (
	"sync/atomic"
	"time"
)

// An endpoint that fails several consecutive requests is an outlier. Other endpoints are preferred
// for a period that grows while the failures continue. This is only a preference: if fewer than
// half of a backend's endpoints are healthy, all ready ones are used, because the requests are then
// the likelier cause (Envoy's panic threshold).
const (
	outlierAfter   = 5 // consecutive failures
	outlierFirst   = time.Second
	outlierLongest = 30 * time.Second
)

// outlierState tracks an endpoint's recent failures.
type outlierState struct {
	bad   atomic.Int32 // consecutive failures
	times atomic.Int32 // times it became an outlier without recovering
	until atomic.Int64 // an outlier until then, since the Set's start
}

// RecordResult records whether a request succeeded, meaning a complete response with a status below
// 500.
func (e *Endpoint) RecordResult(ok bool, now time.Duration) {
	r := &e.outlier
	if ok {
		if r.bad.Load() != 0 {
			r.bad.Store(0)
		}
		if r.times.Load() != 0 && now > time.Duration(r.until.Load())+outlierLongest {
			r.times.Store(0)
		}
		return
	}
	if r.bad.Add(1) < outlierAfter || e.Outlier(now) {
		return
	}
	r.bad.Store(0)
	r.until.Store(int64(now + min(outlierFirst<<min(r.times.Add(1)-1, 5), outlierLongest)))
}

// Outlier reports whether other endpoints are currently preferred because of this one's failures.
func (e *Endpoint) Outlier(now time.Duration) bool { return int64(now) < e.outlier.until.Load() }

// Slow start: a new replica initially gets a quarter of its share, rising to the full share after
// slowStart, because its caches are cold and its code is not yet compiled. If all replicas are new,
// their shares are equal.
const (
	slowStart  = 2 * time.Second
	slowFactor = 4
)

// slowness returns the slow start multiplier for the endpoint's load, in hundredths.
func (e *Endpoint) slowness(now time.Duration) int64 {
	age := now - e.created
	if age >= slowStart {
		return 100
	}
	return 100 + int64(100*(slowFactor-1)*(slowStart-max(age, 0))/slowStart)
}
