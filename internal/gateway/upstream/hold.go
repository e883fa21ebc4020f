package upstream

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"
)

// Waiter is a request, connection or flow that waits for an endpoint. A waiter that is woken and
// queued again keeps its turn.
type Waiter struct {
	Wake   func()     // called once, when an endpoint may be usable; must not block
	Client netip.Addr // queueing is fair between clients, however many waiters each has
	Bytes  int64      // memory that it uses while waiting
	Flow   bool       // it is a UDP flow

	queued  bool
	turn    uint64 // 0 until assigned
	evicted bool   // displaced by a client with fewer waiters
}

// queue orders waiters by turn. A new waiter's turn follows its client's previous turn or the turn
// being served, whichever is later, so each client gets a fair share. This is start-time fair
// queueing with equal weights (Goyal, Vin and Cheng, 1996). The zero queue is empty.
type queue struct {
	waiters []*Waiter
	serving uint64                // the turn that was woken last
	last    map[netip.Addr]uint64 // turn of each client's newest waiter
}

// maxClients is how many clients an empty queue remembers.
const maxClients = 1024

// turnOf gives w its turn, if it has none.
func (q *queue) turnOf(w *Waiter) uint64 {
	if w.turn == 0 {
		w.turn = max(q.serving, q.last[w.Client]) + 1
	}
	return w.turn
}

func (q *queue) add(w *Waiter) {
	turn := q.turnOf(w)
	at := len(q.waiters)
	for at > 0 && q.waiters[at-1].turn > turn {
		at--
	}
	q.waiters = slices.Insert(q.waiters, at, w)
	if q.last == nil || len(q.waiters) == 1 && len(q.last) > maxClients {
		q.last = map[netip.Addr]uint64{}
	}
	q.last[w.Client] = max(q.last[w.Client], turn)
}

// next removes and returns the first waiter, or nil.
func (q *queue) next() *Waiter {
	if len(q.waiters) == 0 {
		return nil
	}
	w := q.waiters[0]
	q.waiters = slices.Delete(q.waiters, 0, 1)
	q.serving = max(q.serving, w.turn)
	return w
}

// all removes and returns all waiters. It does not advance serving, because waiters that return
// keep their turns.
func (q *queue) all() []*Waiter {
	all := q.waiters
	q.waiters = nil
	return all
}

// evict removes and returns the last waiter if w's turn is earlier. Otherwise it returns nil.
func (q *queue) evict(w *Waiter) *Waiter {
	i := len(q.waiters) - 1
	if i < 0 || q.turnOf(w) >= q.waiters[i].turn {
		return nil
	}
	last := q.waiters[i]
	q.waiters = slices.Delete(q.waiters, i, i+1)
	last.evicted = true
	return last
}

func (q *queue) remove(w *Waiter) {
	q.waiters = slices.DeleteFunc(q.waiters, func(o *Waiter) bool { return o == w })
}

// Errors for a request that cannot wait or timed out waiting.
var (
	ErrHoldFull    = errors.New("too many requests are waiting")
	ErrHoldTimeout = errors.New("no replica became ready in time")
	ErrIdle        = errors.New("the service has no replicas")
)

// Hold queues w until an endpoint may be usable. If one is already usable, it returns false and no
// error.
//
// It returns ErrHoldFull if a limit is reached. In a full queue, a client with fewer waiters
// displaces another client's waiter, which is woken and gets ErrHoldFull from its next Hold. It
// returns ErrIdle if no replica is expected.
func (b *Backend) Hold(w *Waiter, now time.Duration) (queued bool, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.removed.Load() {
		return false, ErrIdle
	}
	if b.anyUsable(now) {
		return false, nil
	}
	if idle := b.Desc().Idle; idle != "" {
		return false, fmt.Errorf("%w: %s", ErrIdle, idle)
	}
	if w.evicted {
		return false, ErrHoldFull
	}
	if !b.fit(&b.queue, w) {
		return false, ErrHoldFull
	}
	b.queue.add(w)
	b.waiting.Store(int64(len(b.queue.waiters)))
	if f := b.set.opt.OnHold; f != nil {
		f()
	}
	return true, nil
}

// fit reserves space for w in q and reports whether it succeeded. It may evict a waiter of a client
// that has more.
func (b *Backend) fit(q *queue, w *Waiter) bool {
	if len(q.waiters) >= b.set.opt.HoldMax {
		last := q.evict(w)
		if last == nil {
			return false
		}
		b.drop(last)
		last.Wake()
	}
	if !b.set.hold(w, 1) {
		b.set.hold(w, -1)
		return false
	}
	w.queued = true
	return true
}

// flowShare divides HoldBytes to give the limit for UDP flows, which are cheap to create from
// spoofed addresses.
const flowShare = 4

// hold adds w's memory, times sign, to the totals and reports whether they are within their limits.
func (s *Set) hold(w *Waiter, sign int64) bool {
	n := sign * max(w.Bytes, heldFloor)
	fits := s.held.Add(n) <= s.opt.HoldBytes
	if w.Flow {
		fits = s.flows.Add(n) <= s.opt.HoldBytes/flowShare && fits
	}
	return fits
}

// AddPending records that w is waiting for something other than an endpoint, such as an auth
// decision or its session's owner, until RemovePending. It has the same limits as Hold and may
// return ErrHoldFull. Wake is called if another client displaces w.
func (b *Backend) AddPending(w *Waiter) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.fit(&b.pending, w) {
		return ErrHoldFull
	}
	b.pending.add(w)
	return nil
}

// RemovePending undoes AddPending.
func (b *Backend) RemovePending(w *Waiter) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if w.queued {
		b.pending.remove(w)
		b.pending.serving = max(b.pending.serving, w.turn)
		b.drop(w)
	}
}

// Unhold takes w out of the queue. It reports false when Wake was or is being called.
func (b *Backend) Unhold(w *Waiter) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !w.queued {
		return false
	}
	b.queue.remove(w)
	b.waiting.Store(int64(len(b.queue.waiters)))
	b.drop(w)
	return true
}

// drop releases the space that fit reserved for w.
func (b *Backend) drop(w *Waiter) {
	w.queued = false
	b.set.hold(w, -1)
}

// Waiting returns the number of queued waiters.
func (b *Backend) Waiting() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.queue.waiters)
}

// wakeAll wakes all waiters in order if an endpoint is usable or none is expected any more.
func (b *Backend) wakeAll() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.queue.waiters) == 0 {
		return
	}
	if !b.removed.Load() && b.Desc().Idle == "" && !b.anyUsable(b.set.Now()) {
		return
	}
	b.waiting.Store(0)
	for _, w := range b.queue.all() {
		b.drop(w)
		w.Wake()
	}
}

// wakeFirst wakes the first waiter because capacity may have been freed.
func (b *Backend) wakeFirst() {
	if b.waiting.Load() == 0 {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if w := b.queue.next(); w != nil {
		b.waiting.Store(int64(len(b.queue.waiters)))
		b.drop(w)
		w.Wake()
	}
}

// Want holds the parameters of Wait.
type Want struct {
	Client   netip.Addr    // for fair queueing
	Deadline time.Duration // since the Set's start
	Avoid    *Endpoint     // as for Pick
	Bytes    int64         // memory that the caller holds while it waits
	Flow     bool          // it is a UDP flow
}

// Wait picks an endpoint, holding the caller until one is usable. Errors are ErrHoldFull, ErrHoldTimeout, ErrIdle or the context's cause.
func (b *Backend) Wait(ctx context.Context, want Want) (*Endpoint, error) {
	now := b.set.Now()
	woken := make(chan struct{}, 1)
	w := &Waiter{Client: want.Client, Bytes: want.Bytes, Flow: want.Flow, Wake: func() { woken <- struct{}{} }}
	for first := true; ; first = false {
		if ep := b.Pick(rand.Uint64(), now, want.Avoid); ep != nil {
			return ep, nil
		}
		queued, err := b.Hold(w, now)
		if err != nil {
			b.Refused.Add(1)
			return nil, err
		}
		if queued {
			if first {
				b.Held.Add(1)
			}
			if err := b.await(ctx, w, woken, want.Deadline-now); err != nil {
				return nil, err
			}
		}
		if now = b.set.Now(); now >= want.Deadline {
			b.Refused.Add(1)
			return nil, ErrHoldTimeout
		}
	}
}

func (b *Backend) await(ctx context.Context, w *Waiter, woken <-chan struct{}, limit time.Duration) error {
	timer := time.NewTimer(limit)
	defer timer.Stop()
	select {
	case <-woken:
		return nil
	case <-timer.C:
		b.Unhold(w)
		return nil
	case <-ctx.Done():
		b.Unhold(w)
		return context.Cause(ctx)
	}
}
