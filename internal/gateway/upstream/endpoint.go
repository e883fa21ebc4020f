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
	Site    *static.Site // of a static replica: nothing is at Addr
	Replica *Replica
	Traffic Traffic
	// ProxyProtocol is what relayed TCP connections begin with.
	ProxyProtocol proxyproto.Version
	HTTP2         bool // is all that the replica speaks there

	set      *Set
	far      atomic.Int64 // what one request counts when it is compared with one to a nearer endpoint
	inFlight atomic.Int64
	limit    atomic.Int64               // of inFlight; 0: none
	backends atomic.Pointer[[]*Backend] // that have a limit: who may be waiting for this endpoint
	target   atomic.Int64               // latency that the service scales by, in ns; 0: none
	latency  atomic.Int64               // EWMA of the time to the first response byte, in ns; 0 unknown
	measured atomic.Int64               // when latency was last fed, since the Set's start
	failures atomic.Int32               // connections refused in a row
	ejected  atomic.Int64               // no picks until then, since the Set's start
	born     time.Duration              // since the Set's start
	record   record

	probing     atomic.Bool // see Unanswered
	unreachable atomic.Bool // the last probe got no answer
}

// farness makes a near endpoint get more than a far one, but not all: its load counts as much less.
func farness(d route.Distance) int64 {
	switch d {
	case route.SameNode:
		return 1
	case route.SameZone:
		return 2
	case route.Elsewhere:
		return 4
	}
	return 1 << 20 // Doubtful
}

// Near reports whether the replica is on this node, whose rules show it the clients of what is relayed (epoll.Connect).
func (e *Endpoint) Near() bool { return e.far.Load() == farness(route.SameNode) }

// acquire counts one more in flight, unless the replica is not to get anything new. The order is what makes a drain
// safe: counted first, then looked; whoever unroutes looks at the count after.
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

// Done ends what a Pick began. Call it exactly once, when nothing more is expected from the replica.
func (e *Endpoint) Done() {
	e.inFlight.Add(-1)
	e.Replica.release()
	if list := e.backends.Load(); list != nil {
		for _, b := range *list {
			b.wakeFirst()
		}
	}
}

// full reports whether the endpoint has as much in flight as it may.
func (e *Endpoint) full() bool {
	limit := e.limit.Load()
	return limit > 0 && e.inFlight.Load() >= limit
}

// Answered feeds the time that the endpoint took to its first response byte, and ends its ejection.
func (e *Endpoint) Answered(took, now time.Duration) {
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

// Connected tells that the endpoint took a connection.
func (e *Endpoint) Connected() {
	if e.failures.Load() != 0 {
		e.failures.Store(0)
		e.ejected.Store(0)
	}
}

// staleAfter is how long a measured latency counts.
const staleAfter = time.Second

// Refused tells that the endpoint did not take a connection: nobody picks it for a moment, which doubles each time from
// 50 ms to 2 s.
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

// better returns whichever of a and b is to get the next request: the one with less in flight, weighed by distance, and by
// latency when both were measured lately and one is twice as slow. A tie is tossed: the quicker wins more often, by as much as
// it is quicker, so that the other is measured too. toss is a random number.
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

// load is what the endpoint has to do, weighed by distance and by how new it is.
func (e *Endpoint) load(now time.Duration) int64 {
	return times(times(e.inFlight.Load()+1, e.far.Load()), e.slowness(now))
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
