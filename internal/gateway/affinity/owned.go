package affinity

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/ownership"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// Book is what is needed of ownership.Book.
type Book interface {
	Claim(ctx context.Context, session, owner string, over int64) (ownership.Claim, error)
	Owners(ctx context.Context, sessions []string) ([]ownership.Claim, error)
	Watch(ctx context.Context, began func(), changed func(ownership.Change)) error
}

const (
	lookAgain    = 25 * time.Millisecond  // between two looks at an owner that cannot be had now
	newcomer     = 250 * time.Millisecond // for which an owner may be unknown that is taken for a new replica
	claimTime    = 2 * time.Second        // for one question to the store
	watchAgain   = 100 * time.Millisecond
	maxHeld      = 200_000          // sessions that are remembered
	forgetAfter  = 10 * time.Minute // sessions without a request
	claimsAtOnce = 3                // of one request without a pause: to learn the owner, to take over, to learn who was faster
	renewAtOnce  = 32               // sessions that the store hears of at a time
)

// Owners knows the owners of a service's sessions, and has replicas claim those that have none. What it knows it learned
// from the store, which tells it of changes; while it cannot be told it asks for each request. Safe for concurrent use.
type Owners struct {
	book     Book
	standing func(replica string) *upstream.Replica
	taken    func()
	handOver time.Duration
	ttl      time.Duration
	log      *slog.Logger

	told atomic.Uint64 // which connection to the store tells of changes; odd: none does; becomes even under mu

	mu       sync.Mutex
	sessions map[string]*held
	owned    map[string]int // sessions by their owner
	busy     map[*held]bool // have requests in flight
}

// held is what is known of one session.
type held struct {
	owners *Owners
	name   string
	turn   chan struct{} // full while one request finds out who owns it

	// Guarded by owners.mu.
	owner    string
	epoch    int64
	told     uint64    // as Owners.told was when it was learned; 0: not known
	used     time.Time // when the store last heard that it is; zero: it heard of the first request only
	asked    time.Time // by a request
	inFlight int
	backends []*upstream.Backend // of the request that began last
	users    int                 // that have a pointer to it
	lost     context.Context
	lose     context.CancelCauseFunc
}

// NewOwners returns the owners of the sessions in book, which live for ttl, for a service that gives owners that end
// handOver to release them. standing returns the live state of a replica, or nil. taken is called when a session was taken over
// that had requests in flight; it must not block.
func NewOwners(
	book Book, ttl, handOver time.Duration, standing func(replica string) *upstream.Replica, taken func(), log *slog.Logger,
) *Owners {
	o := &Owners{
		book: book, standing: standing, taken: taken, handOver: handOver, ttl: ttl, log: log,
		sessions: map[string]*held{}, owned: map[string]int{}, busy: map[*held]bool{},
	}
	o.told.Store(1)
	return o
}

// Run has the store tell of changes, and hear of the sessions in use, until ctx ends.
func (o *Owners) Run(ctx context.Context) {
	go o.renew(ctx)
	for ctx.Err() == nil {
		watching, end := context.WithCancel(ctx)
		err := o.book.Watch(watching, func() {
			o.mu.Lock()
			told := o.told.Load() | 1 + 1
			o.told.Store(told)
			o.mu.Unlock()
			go o.catchUp(watching, told)
		}, o.changed)
		end()
		o.told.Store(o.told.Load() | 1)
		if ctx.Err() == nil {
			o.log.Debug("watch owners of sessions", "err", err)
		}
		pause.For(ctx, watchAgain) //nolint:errcheck // the loop asks ctx
	}
}

// renew has the store hear of sessions whose requests last, until ctx ends: they live for as long.
func (o *Owners) renew(ctx context.Context) {
	for pause.For(ctx, min(o.renewal(), ownership.Trial/4)) == nil {
		var all errgroup.Group
		all.SetLimit(renewAtOnce)
		for _, h := range o.lasting() {
			all.Go(func() error {
				o.renewOne(ctx, h.name, h.owner, h.epoch)
				return nil // the others are to live on, too
			})
		}
		_ = all.Wait()
	}
}

func (o *Owners) renewOne(ctx context.Context, session, by string, epoch int64) {
	ctx, cancel := context.WithTimeout(ctx, claimTime)
	defer cancel()
	c, err := o.book.Claim(ctx, session, by, 0)
	if err != nil {
		o.log.Debug("tell that a session is in use", "err", err)
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if known := o.sessions[session]; known != nil {
		known.hear(c, epoch)
		known.used = time.Now()
	}
}

// lasting returns the names, owners and epochs of the sessions in use that the store is to hear of. One whose owner is to end is left to it: it
// may release it at any time.
func (o *Owners) lasting() (all []held) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for h := range o.busy {
		if rep := o.standing(h.owner); time.Since(h.used) > o.renewal() && rep != nil && rep.Leaving().Err() == nil {
			all = append(all, held{name: h.name, owner: h.owner, epoch: h.epoch})
		}
	}
	return all
}

// lookAtOnce is how many sessions' owners are asked for with one question.
const lookAtOnce = 500

// catchUp asks whose the sessions are that have requests in flight: while the store told of no changes, these may have been taken
// over. All others are asked for with their next request.
func (o *Owners) catchUp(ctx context.Context, told uint64) {
	o.mu.Lock()
	missed := map[string]int64{} // epochs by session
	for h := range o.busy {
		if h.told != told {
			missed[h.name] = h.epoch
		}
	}
	o.mu.Unlock()
	for some := range slices.Chunk(slices.Collect(maps.Keys(missed)), lookAtOnce) {
		claims, err := o.book.Owners(ctx, some)
		for err != nil {
			o.log.Debug("catch up with the owners of sessions", "err", err)
			if pause.For(ctx, watchAgain) != nil {
				return
			}
			claims, err = o.book.Owners(ctx, some)
		}
		o.mu.Lock()
		for _, c := range claims {
			if h := o.sessions[c.Session]; h != nil && c.Epoch != 0 && o.told.Load() == told {
				h.hear(c, missed[c.Session])
				h.told = told
			}
		}
		o.mu.Unlock()
	}
}

// hear takes in the store's answer to a question that was sent when h was in epoch asked. An answer that is older than
// that cannot be late: the store has lost data. It is still the authority, since it decides whose writes are accepted.
func (h *held) hear(c ownership.Claim, asked int64) {
	if h.epoch == asked && (c.Epoch < asked || c.Epoch == asked && c.Owner != "" && c.Owner != h.owner) {
		h.epoch = 0
	}
	why := ErrMoved
	if c.Moved != 0 && c.Moved == h.epoch { // the store's word of it is on its way, or was missed
		why = ErrHandedOn
	}
	h.learn(c.Owner, c.Epoch, why)
}

// changed takes in what the store tells. It may come before the answer that first tells whose the session was.
func (o *Owners) changed(c ownership.Change) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if h := o.sessions[c.Session]; h != nil && !c.Wished {
		why := ErrMoved
		if c.Planned {
			why = ErrHandedOn
		}
		if c.Epoch < h.epoch { // a late message, or the store has lost data: the next request asks
			h.told = 0
		}
		h.learn(c.Owner, c.Epoch, why)
	}
}

// learn notes who owns h since epoch, and why. Who is at a former owner loses it, unless that one was asked to end: then it
// finishes what it is at.
func (h *held) learn(owner string, epoch int64, why error) {
	if epoch < h.epoch || epoch == h.epoch && (owner == h.owner || owner != "") {
		return
	}
	if rep := h.owners.standing(h.owner); owner != "" && h.owner != "" && (rep == nil || rep.Leaving().Err() == nil) {
		h.lose(why)
		if why == ErrMoved && h.inFlight > 0 {
			h.owners.taken()
		}
		h.lost, h.lose = context.WithCancelCause(context.Background())
	}
	h.owners.count(h.owner, -1)
	h.owners.count(owner, 1)
	h.owner, h.epoch = owner, epoch
}

// count notes that a replica owns n sessions more.
func (o *Owners) count(replica string, n int) {
	if o.owned[replica] += n; replica == "" || o.owned[replica] == 0 {
		delete(o.owned, replica)
	}
}

// of returns what is known of a session, for one more user.
func (o *Owners) of(name string) *held {
	o.mu.Lock()
	defer o.mu.Unlock()
	h := o.sessions[name]
	if h == nil {
		if len(o.sessions) >= maxHeld {
			o.sweep()
		}
		name = strings.Clone(name) // not all of the head that it came in
		h = &held{owners: o, name: name, turn: make(chan struct{}, 1)}
		h.lost, h.lose = context.WithCancelCause(context.Background())
		o.sessions[name] = h
	}
	h.users++
	h.asked = time.Now()
	return h
}

// sweep forgets sessions that nobody uses: the older half, of those that are not young.
func (o *Owners) sweep() {
	limit := time.Now().Add(-forgetAfter)
	for len(o.sessions) >= maxHeld && limit.Before(time.Now()) {
		for name, h := range o.sessions {
			if h.users == 0 && h.inFlight == 0 && h.asked.Before(limit) {
				o.count(h.owner, -1)
				delete(o.sessions, name)
			}
		}
		limit = limit.Add(forgetAfter / 4)
	}
}

// forget has the owner of a session asked for anew.
func (o *Owners) forget(name string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if h := o.sessions[name]; h != nil {
		h.told = 0
	}
}

// sit begins a request's part in h, at ep.
func (h *held) sit(ep *upstream.Endpoint, backends []*upstream.Backend) *Seat {
	h.inFlight++
	h.backends = backends
	h.owners.busy[h] = true
	return &Seat{Endpoint: ep, Epoch: h.epoch, held: h, lost: h.lost}
}

func (h *held) leave() {
	h.owners.mu.Lock()
	defer h.owners.mu.Unlock()
	if h.inFlight--; h.inFlight == 0 {
		delete(h.owners.busy, h)
	}
}

// rescue has other replicas claim the sessions that have requests in flight at an owner that is not well any more. Those
// requests are lost, or sent to the new owner; without that they would wait for an answer, and for the session's next
// request to have it moved. It does not wait.
func (o *Owners) rescue(ctx context.Context) {
	o.mu.Lock()
	defer o.mu.Unlock()
	unwell := map[string]bool{}
	for h := range o.busy {
		if _, looked := unwell[h.owner]; !looked {
			rep := o.standing(h.owner)
			unwell[h.owner] = rep != nil && !rep.Ready() && rep.Leaving().Err() == nil
		}
		if unwell[h.owner] {
			go o.move(ctx, Request{Session: h.name, Backends: h.backends})
		}
	}
}

// move has the session of r claimed by a replica that is well, if there is one now: when one is ready later, rescue is
// called again.
func (o *Owners) move(ctx context.Context, r Request) {
	ctx, cancel := context.WithTimeout(ctx, claimTime)
	defer cancel()
	r.Deadline = r.Backends[0].Now() + claimTime
	seat, err := o.acquire(ctx, r)
	if err != nil {
		o.log.Debug("take a session from an owner that is not well", "err", err)
		return
	}
	seat.Leave()
	seat.Done()
}

// acquire returns the endpoint of the session's owner.
func (o *Owners) acquire(ctx context.Context, r Request) (*Seat, error) {
	h := o.of(r.Session)
	defer func() {
		o.mu.Lock()
		h.users--
		o.mu.Unlock()
	}()
	select {
	case h.turn <- struct{}{}:
		defer func() { <-h.turn }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	return o.find(ctx, h, r)
}

// knows reports whether what is known of h is what the store says: it tells of changes, or was asked just now.
func (o *Owners) knows(h *held, asked bool) bool {
	told := o.told.Load()
	return h.told != 0 && h.told == told && (told%2 == 0 || asked)
}

// known returns the endpoint of the session's owner if the store need not be asked.
func (o *Owners) known(r Request) *Seat {
	o.mu.Lock()
	defer o.mu.Unlock()
	h := o.sessions[r.Session]
	if h == nil {
		return nil
	}
	h.asked = time.Now()
	seat, _ := o.seatLocked(h, r, false)
	return seat
}

// seat returns a place at the owner that is known, if it can be had and the store need not hear of it.
func (o *Owners) seat(h *held, r Request, asked bool) (*Seat, upstream.Found) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.seatLocked(h, r, asked)
}

func (o *Owners) seatLocked(h *held, r Request, asked bool) (*Seat, upstream.Found) {
	if !o.knows(h, asked) || h.owner == "" {
		return nil, upstream.Absent
	}
	ep, found := pick(r.Backends, h.owner)
	switch {
	case ep == nil:
		return nil, found
	case time.Since(h.used) > o.renewal():
		ep.Done()
		return nil, found
	}
	return h.sit(ep, r.Backends), found
}

// renewal is how long a session may be used before the store hears of it again.
func (o *Owners) renewal() time.Duration { return o.ttl / 4 }

func pick(backends []*upstream.Backend, replica string) (*upstream.Endpoint, upstream.Found) {
	best := upstream.Absent
	for _, b := range backends {
		ep, found := b.PickReplica(replica, b.Now())
		if ep != nil {
			return ep, found
		}
		best = max(best, found)
	}
	return nil, best
}

// find learns who owns h, or makes a replica its owner. Only one request of a session does it at a time.
func (o *Owners) find(ctx context.Context, h *held, r Request) (*Seat, error) {
	b := r.Backends[0]
	begin := b.Now()
	var ending time.Duration // when the owner was first seen to end
	asked := false           // the store, since the last pause
	claims := 0              // since the last pause
	for {
		seat, found := o.seat(h, r, asked)
		if seat != nil {
			return seat, nil
		}
		now := b.Now()
		if now >= r.Deadline {
			return nil, upstream.ErrHoldTimeout
		}
		over, wait := o.judge(h, b, found, now-begin, &ending, asked)
		if wait || claims == claimsAtOnce {
			if err := pause.For(ctx, lookAgain); err != nil {
				return nil, err
			}
			asked, claims = false, 0
			continue
		}
		claims++
		seat, err := o.claim(ctx, h, r, over)
		asked = err == nil
		switch {
		case seat != nil:
			return seat, nil
		case errors.Is(err, upstream.ErrSessions):
			o.log.Debug("claim a session", "err", err)
			if err := pause.For(ctx, lookAgain); err != nil {
				return nil, err
			}
			if b.Now() >= r.Deadline {
				return nil, upstream.ErrSessions
			}
		case err != nil:
			return nil, err
		}
	}
}

// judge says whether to wait for the session's owner, else from which epoch on another may take it over; 0: none may.
func (o *Owners) judge(
	h *held, b *upstream.Backend, found upstream.Found, waited time.Duration, ending *time.Duration, asked bool,
) (over int64, wait bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.knows(h, asked) {
		return 0, false // ask first
	}
	rep := o.standing(h.owner)
	switch {
	case h.owner == "" || found == upstream.Refuses:
		return h.epoch, false
	case found == upstream.Full:
		return 0, true
	case found == upstream.Usable:
		return 0, false // the store is to hear that the session is used
	case rep == nil:
		return h.epoch, waited < newcomer
	case rep.Gone().Err() == nil && rep.Leaving().Err() != nil:
		now := b.Now()
		if *ending == 0 {
			*ending = now
		}
		return h.epoch, h.inFlight > 0 || now-*ending < o.handOver
	}
	return h.epoch, false
}

// idlest returns the endpoint of the replica that owns the fewest sessions, as far as is known here; nil when none is
// ready. Those that are closed come last.
func (o *Owners) idlest(r Request) *upstream.Endpoint {
	ids := slices.Collect(r.Backends[0].Usable)
	rand.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
	o.mu.Lock()
	slices.SortStableFunc(ids, func(a, b string) int {
		return cmp.Or(o.closed(a)-o.closed(b), cmp.Compare(o.owned[a], o.owned[b]))
	})
	o.mu.Unlock()
	for _, id := range ids {
		if r.Avoid != nil && r.Avoid.Replica.ID == id {
			continue
		}
		if ep, _ := pick(r.Backends[:1], id); ep != nil {
			return ep
		}
	}
	return nil
}

// closed is 1 for a replica that is to own no more sessions, else 0.
func (o *Owners) closed(replica string) int {
	if rep := o.standing(replica); rep != nil && rep.Closed() {
		return 1
	}
	return 0
}

// claim has a replica claim h, over the owner of that epoch. It returns no seat when another owns it, which h then has.
func (o *Owners) claim(ctx context.Context, h *held, r Request, over int64) (*Seat, error) {
	o.mu.Lock()
	known, epoch, told := h.owner, h.epoch, o.told.Load()
	o.mu.Unlock()
	ep, _ := pick(r.Backends, known)
	if ep == nil {
		ep = o.idlest(r)
	}
	if ep == nil {
		var err error
		if ep, err = r.Backends[0].Wait(ctx, r.Want); err != nil {
			return nil, err
		}
	}
	asking, cancel := context.WithTimeout(ctx, claimTime)
	defer cancel()
	c, err := o.book.Claim(asking, h.name, ep.Replica.ID, over)
	if err != nil {
		ep.Done()
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		return nil, errors.Join(upstream.ErrSessions, err)
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	h.hear(c, epoch)
	h.told = told
	now := o.told.Load()
	missed := now != told && now%2 == 0 // changes since the answer, and h was not busy for catchUp
	if c.Owner != ep.Replica.ID || h.owner != c.Owner || missed {
		ep.Done()
		return nil, nil
	}
	if h.used = time.Now(); c.New {
		h.used = time.Time{} // the next request tells the store that the client has come back
	}
	return h.sit(ep, r.Backends), nil
}
