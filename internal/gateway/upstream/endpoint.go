package upstream

import (
	"math"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/proxyproto"
	"github.com/holdfast/holdfast/internal/gateway/route"
	"github.com/holdfast/holdfast/internal/gateway/static"
)

// Endpoint is the live state of one port of a replica.
type Endpoint struct {
	App     string
	Service string
	Release int
	Addr    netip.AddrPort
	Site    *static.Site // set for a static replica; Addr is then unused
	Replica *Replica
	Traffic Traffic
	// ProxyProtocol is the header version sent at the start of relayed TCP connections.
	ProxyProtocol proxyproto.Version
	HTTP2         bool // the port accepts only HTTP/2
	NodeNetwork   bool // see route.Endpoint

	set      *Set
	weight   atomic.Int64 // load multiplier for the endpoint's distance
	inFlight atomic.Int64
	limit    atomic.Int64               // maximum inFlight; 0: none
	backends atomic.Pointer[[]*Backend] // backends with a limit, which may have waiters for this endpoint
	target   atomic.Int64               // the service's autoscaling latency target, in ns; 0: none
	latency  atomic.Int64               // EWMA of the time to the first response byte, in ns; 0 unknown
	measured atomic.Int64               // when latency was last updated, since the Set's start
	failures atomic.Int32               // connections refused in a row
	ejected  atomic.Int64               // no picks until then, since the Set's start
	created  time.Duration              // since the Set's start
	outlier  outlierState

	probing     atomic.Bool // see Unanswered
	unreachable atomic.Bool // the last probe got no answer
}

// distanceWeight returns the load multiplier for d. A near endpoint gets more traffic than a far
// one, but not all of it.
func distanceWeight(d route.Distance) int64 {
	switch d {
	case route.SameNode:
		return 1
	case route.SameZone:
		return 2
	case route.Remote:
		return 4
	}
	return 1 << 20 // Doubtful
}

// Near reports whether the replica is on this node.
func (e *Endpoint) Near() bool { return e.weight.Load() == distanceWeight(route.SameNode) }

// acquire increments the in-flight count, unless the replica is not ready or the endpoint is full.
// The order makes draining safe: acquire increments and then checks ready, while a drain clears
// ready and then reads the count.
func (e *Endpoint) acquire() bool {
	e.Replica.inFlight.Add(1)
	if !e.Replica.ready.Load() {
		e.Replica.release()
		return false
	}
	if n, limit := e.inFlight.Add(1), e.limit.Load(); limit > 0 && n > limit {
		e.inFlight.Add(-1)
		e.Replica.release()
		return false
	}
	return true
}

// Done releases an endpoint returned by Pick. Call it exactly once, when nothing more is expected
// from the replica.
func (e *Endpoint) Done() {
	e.inFlight.Add(-1)
	e.Replica.release()
	if list := e.backends.Load(); list != nil {
		for _, b := range *list {
			b.wakeFirst()
		}
	}
}

// full reports whether the endpoint has reached its in-flight limit.
func (e *Endpoint) full() bool {
	limit := e.limit.Load()
	return limit > 0 && e.inFlight.Load() >= limit
}

// Responded records the time to the first response byte and ends any ejection.
func (e *Endpoint) Responded(took, now time.Duration) {
	if target := time.Duration(e.target.Load()); target > 0 {
		e.Traffic.answers.Add(1)
		if took > target {
			e.Traffic.slow.Add(1)
		}
	}
	old := e.latency.Load()
	next := int64(took)
	if old != 0 && now-time.Duration(e.measured.Load()) < staleAfter {
		next = old + (next-old)/8
	}
	e.latency.Store(max(next, 1))
	e.measured.Store(int64(now))
	e.Connected()
}

// Connected records that the endpoint accepted a connection.
func (e *Endpoint) Connected() {
	if e.failures.Load() != 0 {
		e.failures.Store(0)
		e.ejected.Store(0)
	}
}

// staleAfter is how long a latency measurement stays valid.
const staleAfter = time.Second

// Refused records that the endpoint refused a connection and ejects it briefly. The ejection
// doubles with each failure, from 50 ms to 2 s.
func (e *Endpoint) Refused(now time.Duration) {
	n := e.failures.Add(1)
	pause := min(50*time.Millisecond<<min(n-1, 6), 2*time.Second)
	e.ejected.Store(int64(now + pause))
	time.AfterFunc(pause, e.set.wake)
}

func (e *Endpoint) usable(now time.Duration) bool {
	return e.Replica.ready.Load() && !e.isEjected(now) && !e.full()
}

func (e *Endpoint) isEjected(now time.Duration) bool {
	return e.ejected.Load() > int64(now) || e.unreachable.Load()
}

// better returns the endpoint that should get the next request: the one with the lower load. Load
// is also weighted by latency if both have recent measurements and one is more than twice as slow.
// Ties are broken randomly in inverse proportion to latency, so that the slower endpoint is still
// measured. toss is a random number.
func better(a, b *Endpoint, now time.Duration, toss uint16) *Endpoint {
	loadA, loadB := a.load(now), b.load(now)
	la, lb := a.fresh(now), b.fresh(now)
	switch {
	case la == 0 || lb == 0:
		la, lb = 1, 1
	case la > 2*lb || lb > 2*la:
		loadA, loadB = times(loadA, la), times(loadB, lb)
	}
	switch {
	case loadA < loadB:
		return a
	case loadB < loadA:
		return b
	case float64(toss)*float64(la+lb) < float64(lb)*(1<<16):
		return a
	}
	return b
}

// load returns the in-flight count weighted by distance and slow start.
func (e *Endpoint) load(now time.Duration) int64 {
	return times(times(e.inFlight.Load()+1, e.weight.Load()), e.slowness(now))
}

func times(a, b int64) int64 {
	if a > math.MaxInt64/b {
		return math.MaxInt64
	}
	return a * b
}

func (e *Endpoint) fresh(now time.Duration) int64 {
	if now-time.Duration(e.measured.Load()) > staleAfter {
		return 0
	}
	return e.latency.Load()
}
