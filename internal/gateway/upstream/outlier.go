package upstream

import (
	"sync/atomic"
	"time"
)

// An endpoint that answers several requests in a row badly is an outlier: others are preferred for a moment, which grows
// while it does not get better. It is a preference only: when fewer than half of a backend's endpoints are sound, all that
// are ready are used, for then it is more likely the requests that are bad (Envoy's panic threshold).
const (
	outlierAfter   = 5 // bad answers in a row
	outlierFirst   = time.Second
	outlierLongest = 30 * time.Second
)

// record is how an endpoint answered lately.
type record struct {
	bad   atomic.Int32 // answers in a row
	times atomic.Int32 // it was found an outlier, without getting better between
	until atomic.Int64 // an outlier until then, since the Set's start
}

// Judge tells whether the endpoint answered a request well: whole, and with a status below 500.
func (e *Endpoint) Judge(well bool, now time.Duration) {
	r := &e.record
	if well {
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

// Outlier reports whether others are preferred to the endpoint now because of how it answered.
func (e *Endpoint) Outlier(now time.Duration) bool { return int64(now) < e.record.until.Load() }

// A replica that is new among others gets a fourth of its share at first, and all of it after slowStart: caches are cold
// and code is not compiled yet. Where all are new, all are equal.
const (
	slowStart  = 2 * time.Second
	slowFactor = 4
)

// slowness is what an endpoint's load is multiplied by, in hundredths.
func (e *Endpoint) slowness(now time.Duration) int64 {
	age := now - e.born
	if age >= slowStart {
		return 100
	}
	return 100 + int64(100*(slowFactor-1)*(slowStart-max(age, 0))/slowStart)
}
