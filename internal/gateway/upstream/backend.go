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

// Backend is the live state of a route.Backend: its endpoints and who waits for one.
type Backend struct {
	set       *Set
	key       string
	desc      atomic.Pointer[route.Backend]
	endpoints atomic.Pointer[[]*Endpoint]
	removed   atomic.Bool
	clients   atomic.Pointer[Clients] // of the service; nil: it names no bound
	budget    budget

	Retried  atomic.Uint64 // requests sent again
	Held     atomic.Uint64 // requests that waited for an endpoint
	Refused  atomic.Uint64 // requests that waited in vain, or were not let wait
	NoBudget atomic.Uint64 // requests that failed because the retry budget was used up
	Crowded  atomic.Uint64 // connections and flows of clients that had as many to the service as they may

	Mirror Mirror // of the requests that Backend answers

	waiting atomic.Int64 // in queue

	mu    sync.Mutex
	queue queue // for an endpoint
	aside queue // of those that wait for something else, in no order
}

// Desc returns what the table says of the backend.
func (b *Backend) Desc() *route.Backend { return b.desc.Load() }

// HoldFor returns how long at most something waits for an endpoint: as the service says, or otherwise.
func (b *Backend) HoldFor(otherwise time.Duration) time.Duration {
	return cmp.Or(b.Desc().HoldFor, otherwise)
}

// Enter counts a connection or flow of client's to the service, until it leaves among. It reports false when the client has as many
// as the service lets it.
func (b *Backend) Enter(client netip.Addr) (among *Clients, ok bool) {
	among = b.clients.Load()
	if ok = among.Enter(client); !ok {
		b.Crowded.Add(1)
	}
	return among, ok
}

// Resume is Enter for one that a former gateway has let in.
func (b *Backend) Resume(client netip.Addr) (among *Clients) {
	among = b.clients.Load()
	among.Resume(client)
	return among
}

// Pick chooses the less loaded of two random usable endpoints, one of them of the nearest ones, and counts one more in flight to it, until Done. It
// avoids avoid, unless there is no other. It returns nil when no endpoint is usable now. random is a random number.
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

// nearest returns how many of list, which is sorted by distance, are as near as the first.
func nearest(list []*Endpoint) uint64 {
	near := list[0].far.Load()
	if list[len(list)-1].far.Load() == near {
		return uint64(len(list))
	}
	return uint64(max(1, sort.Search(len(list), func(i int) bool { return list[i].far.Load() > near })))
}

// chooseAny returns the best of all usable endpoints: for when some are not, which is rare.
func chooseAny(list []*Endpoint, random uint64, now time.Duration, avoid *Endpoint) *Endpoint {
	var best, bestSound *Endpoint
	usable, sound := 0, 0
	for i := range list {
		e := list[(uint64(i)+random%uint64(len(list)))%uint64(len(list))]
		if !e.usable(now) {
			continue
		}
		usable++
		well := !e.Outlier(now)
		if well {
			sound++
		}
		if e == avoid {
			continue
		}
		best = betterOf(best, e, now)
		if well {
			bestSound = betterOf(bestSound, e, now)
		}
	}
	switch {
	case bestSound != nil && 2*sound >= usable:
		return bestSound
	case best != nil:
		return best
	case avoid != nil && avoid.usable(now) && slices.Contains(list, avoid):
		return avoid
	}
	return nil
}

// betterOf is better where a may be nil.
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

// Removed reports whether no table has the backend any more: waiting is in vain.
func (b *Backend) Removed() bool { return b.removed.Load() }

// Found is what PickReplica found.
type Found int

// What can be found of a replica.
const (
	Absent  Found = iota // it is none of the backend's that are ready
	Refuses              // it refuses connections or is unreachable
	Full                 // it has as much in flight as it may
	Usable               // it was picked
)

// PickReplica is Pick of one replica. The endpoint is not nil when it is Usable.
func (b *Backend) PickReplica(id string, now time.Duration) (*Endpoint, Found) {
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

// Now is the Set's.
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
