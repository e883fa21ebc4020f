package upstream

import (
	"cmp"
	"net/netip"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/route"
)

// Backend is the live state of a route.Backend: its endpoints and its queue of waiters.
type Backend struct {
	set       *Set
	key       string
	desc      atomic.Pointer[route.Backend]
	endpoints atomic.Pointer[[]*Endpoint]
	removed   atomic.Bool
	clients   atomic.Pointer[Clients] // the service's per-client limit; nil if it has none
	budget    budget

	Retried         atomic.Uint64 // requests retried
	Held            atomic.Uint64 // requests that waited for an endpoint
	Refused         atomic.Uint64 // requests that timed out waiting or could not be queued
	NoBudget        atomic.Uint64 // requests that failed because the retry budget was used up
	OverClientLimit atomic.Uint64 // connections and flows refused by the service's per-client limit

	Mirror Mirror // counts mirrored copies of this backend's requests

	waiting atomic.Int64 // length of queue

	mu      sync.Mutex
	queue   queue // waiting for an endpoint
	pending queue // waiting for something else; see AddPending
}

// Desc returns the backend's entry in the routing table.
func (b *Backend) Desc() *route.Backend { return b.desc.Load() }

// HoldFor returns the service's hold timeout, or fallback if it sets none.
func (b *Backend) HoldFor(fallback time.Duration) time.Duration {
	return cmp.Or(b.Desc().HoldFor, fallback)
}

// Enter counts a client's connection or flow against the service's limit, until Leave is called on
// the returned Clients. It reports false if the client has reached the limit.
func (b *Backend) Enter(client netip.Addr) (clients *Clients, ok bool) {
	clients = b.clients.Load()
	if ok = clients.Enter(client); !ok {
		b.OverClientLimit.Add(1)
	}
	return clients, ok
}

// Resume is like Enter for a connection that the previous gateway admitted. It ignores the limit.
func (b *Backend) Resume(client netip.Addr) (clients *Clients) {
	clients = b.clients.Load()
	clients.Resume(client)
	return clients
}

// Pick chooses the less loaded of two random usable endpoints, one of which is among the nearest.
// It increments the endpoint's in-flight count until Done is called. It returns avoid only if there
// is no alternative, and nil if no endpoint is usable. random must be a random number.
func (b *Backend) Pick(random uint64, now time.Duration, avoid *Endpoint) *Endpoint {
	list := b.endpoints.Load()
	if list == nil {
		return nil
	}
	for range 4 {
		e := choose(*list, random, now, avoid)
		if e == nil {
			return nil
		}
		if e.acquire() {
			return e
		}
	}
	return nil
}

// choose is Pick without the counting.
func choose(list []*Endpoint, random uint64, now time.Duration, avoid *Endpoint) *Endpoint {
	n := uint64(len(list))
	if n == 0 {
		return nil
	}
	if n > 1 {
		i := (random & 0xffffffff) * nearest(list) >> 32
		j := (random >> 33) * (n - 1) >> 31
		if j >= i {
			j++
		}
		a, c := list[i], list[j]
		if a != avoid && c != avoid && a.usable(now) && c.usable(now) && !a.Outlier(now) && !c.Outlier(now) {
			return better(a, c, now, uint16(random))
		}
	}
	return chooseAny(list, random, now, avoid)
}

// nearest returns how many endpoints in list, which is sorted by distance, are as near as the
// first.
func nearest(list []*Endpoint) uint64 {
	near := list[0].weight.Load()
	if list[len(list)-1].weight.Load() == near {
		return uint64(len(list))
	}
	return uint64(max(1, sort.Search(len(list), func(i int) bool { return list[i].weight.Load() > near })))
}

// chooseAny returns the best of all usable endpoints. It is the slow path for the rare case that
// some are unusable.
func chooseAny(list []*Endpoint, random uint64, now time.Duration, avoid *Endpoint) *Endpoint {
	var best, bestHealthy *Endpoint
	usable, healthy := 0, 0
	for i := range list {
		e := list[(uint64(i)+random%uint64(len(list)))%uint64(len(list))]
		if !e.usable(now) {
			continue
		}
		usable++
		ok := !e.Outlier(now)
		if ok {
			healthy++
		}
		if e == avoid {
			continue
		}
		best = betterOf(best, e, now)
		if ok {
			bestHealthy = betterOf(bestHealthy, e, now)
		}
	}
	switch {
	case bestHealthy != nil && 2*healthy >= usable:
		return bestHealthy
	case best != nil:
		return best
	case avoid != nil && avoid.usable(now) && slices.Contains(list, avoid):
		return avoid
	}
	return nil
}

// betterOf is like better but accepts a nil a.
func betterOf(a, b *Endpoint, now time.Duration) *Endpoint {
	if a == nil {
		return b
	}
	return better(a, b, now, 0)
}

func (b *Backend) anyUsable(now time.Duration) bool {
	list := b.endpoints.Load()
	if list == nil {
		return false
	}
	for _, e := range *list {
		if e.usable(now) {
			return true
		}
	}
	return false
}

// Removed reports whether the backend was removed from the table, so that waiting for it is
// pointless.
func (b *Backend) Removed() bool { return b.removed.Load() }

// PickResult is the outcome of PickReplica.
type PickResult int

// Outcomes of PickReplica.
const (
	Absent  PickResult = iota // not a ready replica of this backend
	Refuses                   // it refuses connections or is unreachable
	Full                      // it has reached its in-flight limit
	Usable                    // it was picked
)

// PickReplica is like Pick for one specific replica. The endpoint is non-nil if the result is
// Usable.
func (b *Backend) PickReplica(id string, now time.Duration) (*Endpoint, PickResult) {
	list := b.endpoints.Load()
	if list == nil {
		return nil, Absent
	}
	for _, e := range *list {
		switch {
		case e.Replica.ID != id:
			continue
		case !e.Replica.ready.Load():
			return nil, Absent
		case e.isEjected(now):
			return nil, Refuses
		case e.acquire():
			return e, Usable
		case e.full():
			return nil, Full
		}
	}
	return nil, Absent
}

// Now returns Set.Now.
func (b *Backend) Now() time.Duration { return b.set.Now() }

// Usable yields the replicas that may be picked now.
func (b *Backend) Usable(yield func(replica string) bool) {
	list, now := b.endpoints.Load(), b.Now()
	if list == nil {
		return
	}
	for _, e := range *list {
		if e.usable(now) && !yield(e.Replica.ID) {
			return
		}
	}
}
