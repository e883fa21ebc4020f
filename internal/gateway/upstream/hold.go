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

// Waiter is one request, connection or flow that waits for an endpoint. One that comes back, woken in vain, keeps its turn.
type Waiter struct {
	Wake   func()     // called once, when an endpoint may be usable; must not block
	Client netip.Addr // whose it is: clients take turns, however many of theirs wait
	Bytes  int64      // what it keeps in memory meanwhile
	Flow   bool       // of UDP

	queued bool
	turn   uint64 // 0: it has none yet
	ousted bool   // one of a client that had less took its place
}

// queue holds waiters in the order of their turns. A client's next waiter gets the turn after its last one's, or after the
// one that is being served if that is later, so that each client gets its share (start-time fair queueing with requests of
// equal weight: Goyal, Vin and Cheng, 1996). The zero queue is empty.
type queue struct {
	waiters []*Waiter
	serving uint64                // the turn that was woken last
	last    map[netip.Addr]uint64 // turns of clients' newest waiters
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

// next takes the waiter out whose turn it is; nil when there is none.
func (q *queue) next() *Waiter {
	if len(q.waiters) == 0 {
		return nil
	}
	w := q.waiters[0]
	q.waiters = slices.Delete(q.waiters, 0, 1)
	q.serving = max(q.serving, w.turn)
	return w
}

// all takes all waiters out. Those that come back keep their turns, so that it is nobody's turn meanwhile.
func (q *queue) all() []*Waiter {
	all := q.waiters
	q.waiters = nil
	return all
}

// oust takes the waiter with the last turn out, if w's comes before it.
func (q *queue) oust(w *Waiter) *Waiter {
	i := len(q.waiters) - 1
	if i < 0 || q.turnOf(w) >= q.waiters[i].turn {
		return nil
	}
	last := q.waiters[i]
	q.waiters = slices.Delete(q.waiters, i, i+1)
	last.ousted = true
	return last
}

func (q *queue) remove(w *Waiter) {
	q.waiters = slices.DeleteFunc(q.waiters, func(o *Waiter) bool { return o == w })
}

// Why a request cannot wait, or waited in vain.
var (
	ErrHoldFull    = errors.New("too many requests are waiting")
	ErrHoldTimeout = errors.New("no replica became ready in time")
	ErrIdle        = errors.New("the service has no replicas")
)

// Hold queues w until an endpoint may be usable. When one is usable already, w is not queued and queued is false without
// an error. ErrHoldFull when the bounds are reached: then a client that has less waiting than others takes the place of one
// of theirs, which is woken to be told so. ErrIdle when nothing is worth waiting for.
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
	if w.ousted {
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

// fit makes room for w in q, and reports whether there is any: perhaps by having somebody of a client that has more of it go.
func (b *Backend) fit(q *queue, w *Waiter) bool {
	if len(q.waiters) >= b.set.opt.HoldMax {
		last := q.oust(w)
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

// flowShare is the part of what all that waits may hold that flows of UDP may: anybody can begin many, from addresses that are not
// theirs.
const flowShare = 4

// hold counts what w holds, times sign, and reports whether all is within its bounds then.
func (s *Set) hold(w *Waiter, sign int64) bool {
	n := sign * max(w.Bytes, heldFloor)
	fits := s.held.Add(n) <= s.opt.HoldBytes
	if w.Flow {
		fits = s.flows.Add(n) <= s.opt.HoldBytes/flowShare && fits
	}
	return fits
}

// Aside notes that w waits for something else than an endpoint, until Back: a decision, or the owner of its session. Bounds
// are Hold's, and so is ErrHoldFull. Wake is called when w is to wait no longer, since another client has its place.
func (b *Backend) Aside(w *Waiter) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.fit(&b.aside, w) {
		return ErrHoldFull
	}
	b.aside.add(w)
	return nil
}

// Back ends what Aside began.
func (b *Backend) Back(w *Waiter) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if w.queued {
		b.aside.remove(w)
		b.aside.serving = max(b.aside.serving, w.turn)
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

// drop frees what fit gave w.
func (b *Backend) drop(w *Waiter) {
	w.queued = false
	b.set.hold(w, -1)
}

// Waiting returns how many wait now.
func (b *Backend) Waiting() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.queue.waiters)
}

// wakeAll wakes every waiter, in turn, if an endpoint is usable or waiting became pointless.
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

// wakeFirst wakes whose turn it is: something that it waited for may be free.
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

// Want is what is asked of Wait.
type Want struct {
	Client   netip.Addr    // whose request it is
	Deadline time.Duration // until when it may wait, since the Set's start
	Avoid    *Endpoint     // as Pick has it
	Flow     bool          // it is a flow of UDP
}

// Wait picks an endpoint, holding the caller until one is usable. Errors are ErrHoldFull, ErrHoldTimeout, ErrIdle or the context's cause.
func (b *Backend) Wait(ctx context.Context, want Want) (*Endpoint, error) {
	now := b.set.Now()
	woken := make(chan struct{}, 1)
	w := &Waiter{Client: want.Client, Flow: want.Flow, Wake: func() { woken <- struct{}{} }}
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
