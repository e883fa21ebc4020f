package upstream

import (
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Bounds are the upper bounds of a Traffic's latency buckets.
var Bounds = holdfast.LatencyBounds

// Traffic holds the counters of a route or an endpoint. Safe for concurrent use.
type Traffic struct {
	begun   atomic.Uint64    // requests started; routes only
	classes [6]atomic.Uint64 // requests by first digit of the status; [0] none was sent
	buckets [len(Bounds) + 1]atomic.Uint64
	nanos   atomic.Uint64
	answers atomic.Uint64 // responses measured against a latency target
	slow    atomic.Uint64 // those that exceeded the target
	in      atomic.Uint64 // body bytes from clients
	out     atomic.Uint64 // body bytes to clients
}

// Begin records the start of a request. Count must follow.
func (t *Traffic) Begin() {
	if t != nil {
		t.begun.Add(1)
	}
}

// InFlight returns how many requests have begun and are not counted yet.
func (t *Traffic) InFlight() int {
	done := t.Read().Requests() // read first: it only grows
	return int(max(int64(t.begun.Load()-done), 0))
}

// Count records a finished request. status is 0 if the client disconnected. took is the time from
// the request head to the last response byte. in and out are body bytes.
func (t *Traffic) Count(status int, took time.Duration, in, out int64) {
	if t == nil {
		return
	}
	t.classes[min(max(status/100, 0), 5)].Add(1)
	t.buckets[bucket(took)].Add(1)
	t.nanos.Add(uint64(max(took, 0)))
	if in > 0 {
		t.in.Add(uint64(in))
	}
	if out > 0 {
		t.out.Add(uint64(out))
	}
}

// Bytes adds the bytes of a relayed connection or datagram.
func (t *Traffic) Bytes(in, out int64) {
	t.in.Add(uint64(in))
	t.out.Add(uint64(out))
}

// bucket returns the index of the first bound that took does not exceed.
func bucket(took time.Duration) int {
	for i, b := range Bounds {
		if took <= b {
			return i
		}
	}
	return len(Bounds)
}

// Counts is a snapshot of a Traffic.
type Counts struct {
	Classes [6]uint64
	Buckets [len(Bounds) + 1]uint64 // not cumulative
	Sum     time.Duration
	In, Out uint64
	// Answers counts the responses whose first byte was measured against the service's latency
	// target. Slow counts those that exceeded it.
	Answers, Slow uint64
}

// Requests returns how many requests were counted.
func (c Counts) Requests() uint64 {
	var n uint64
	for _, b := range c.Buckets {
		n += b
	}
	return n
}

// Read returns the counts now.
func (t *Traffic) Read() Counts {
	c := Counts{
		Sum: time.Duration(t.nanos.Load()), In: t.in.Load(), Out: t.out.Load(), Answers: t.answers.Load(), Slow: t.slow.Load(),
	}
	for i := range t.classes {
		c.Classes[i] = t.classes[i].Load()
	}
	for i := range t.buckets {
		c.Buckets[i] = t.buckets[i].Load()
	}
	return c
}
