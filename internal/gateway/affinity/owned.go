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

// Registry is the part of ownership.Registry that this package uses.
type Registry interface {
	Claim(ctx context.Context, session, owner string, over int64) (ownership.Claim, error)
	Owners(ctx context.Context, sessions []string) ([]ownership.Claim, error)
	Watch(ctx context.Context, began func(), changed func(ownership.Change)) error
}

const (
	pollInterval    = 25 * time.Millisecond  // between checks of an unavailable owner
	newReplicaGrace = 250 * time.Millisecond // how long an unknown owner is assumed to be a new replica
	claimTimeout    = 2 * time.Second        // for one store request
	watchRetry      = 100 * time.Millisecond
	maxEntries      = 200_000          // cached sessions
	forgetAfter     = 10 * time.Minute // idle time before a session may be evicted
	claimsAtOnce    = 3                // per request without a pause: find the owner, take over, find who won the race
	renewAtOnce     = 32               // concurrent renewals
)

// Owners caches the owners of a service's sessions and claims unowned sessions for replicas. It
// watches the session store for changes. While the watch is down, it queries the store for every
// request. Safe for concurrent use.
type Owners struct {
	registry   Registry
	replica    func(replica string) *upstream.Replica
	onTakeover func()
	handOver   time.Duration
	ttl        time.Duration
	log        *slog.Logger

	watchGen atomic.Uint64 // generation of the store watch; odd while it is down; becomes even under mu

	mu       sync.Mutex
	sessions map[string]*entry
	owned    map[string]int  // session count by owner
	busy     map[*entry]bool // sessions with requests in flight
}

// entry is the cached state of one session.
type entry struct {
	owners *Owners
	name   string
	turn   chan struct{} // semaphore: one request at a time looks up the owner

	// Guarded by owners.mu.
	owner       string
	epoch       int64
	watchGen    uint64    // Owners.watchGen when the owner was learned; 0: unknown
	renewed     time.Time // last renewal in the store; zero if the store saw only the first request
	lastRequest time.Time // time of the last request
	inFlight    int
	outdated    []string            // owners that lost it to a replica that this gateway does not know
	backends    []*upstream.Backend // of the latest request
	users       int                 // goroutines that hold a pointer to it
	lost        context.Context
	lose        context.CancelCauseFunc
}

// NewOwners returns an Owners for the sessions in registry, which live for ttl. A draining owner
// has handOver to release its sessions. replica returns a replica's live state, or nil. onTakeover
// is called when a session with requests in flight is taken over; it must not block.
func NewOwners(
	registry Registry, ttl, handOver time.Duration, replica func(replica string) *upstream.Replica, onTakeover func(), log *slog.Logger,
) *Owners {
	o := &Owners{
		registry: registry, replica: replica, onTakeover: onTakeover, handOver: handOver, ttl: ttl, log: log,
		sessions: map[string]*entry{}, owned: map[string]int{}, busy: map[*entry]bool{},
	}
	o.watchGen.Store(1)
	return o
}

// Run watches the store for changes and renews the sessions in use until ctx is done.
func (o *Owners) Run(ctx context.Context) {
	go o.renew(ctx)
	for ctx.Err() == nil {
		watching, end := context.WithCancel(ctx)
		err := o.registry.Watch(watching, func() {
			o.mu.Lock()
			watchGen := o.watchGen.Load() | 1 + 1
			o.watchGen.Store(watchGen)
			o.mu.Unlock()
			go o.catchUp(watching, watchGen)
		}, o.changed)
		end()
		o.watchGen.Store(o.watchGen.Load() | 1)
		if ctx.Err() == nil {
			o.log.Debug("watch session owners", "err", err)
		}
		pause.For(ctx, watchRetry) //nolint:errcheck // the loop checks ctx
	}
}

// renew keeps sessions with long-running requests alive in the store until ctx is done.
func (o *Owners) renew(ctx context.Context) {
	const shortest = 10 * time.Millisecond // a tiny ttl must not make this a busy loop
	period := min(max(o.renewal(), shortest), ownership.InitialTTL/4)
	for pause.For(ctx, pause.Aligned(period)) == nil {
		var all errgroup.Group
		all.SetLimit(renewAtOnce)
		for _, h := range o.dueForRenewal() {
			all.Go(func() error {
				o.renewOne(ctx, h.name, h.owner, h.epoch)
				return nil // keep renewing the others
			})
		}
		_ = all.Wait()
	}
}

func (o *Owners) renewOne(ctx context.Context, session, by string, epoch int64) {
	ctx, cancel := context.WithTimeout(ctx, claimTimeout)
	defer cancel()
	c, err := o.registry.Claim(ctx, session, by, 0)
	if err != nil {
		o.log.Debug("renew session claim", "err", err)
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if known := o.sessions[session]; known != nil {
		known.applyClaim(c, epoch)
		known.renewed = time.Now()
	}
}

// dueForRenewal returns the names, owners and epochs of the busy sessions that need renewal. It
// skips those of draining owners, which may release them at any time.
func (o *Owners) dueForRenewal() (all []entry) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for h := range o.busy {
		if rep := o.replica(h.owner); time.Since(h.renewed) > o.renewal() && rep != nil && rep.Leaving().Err() == nil {
			all = append(all, entry{name: h.name, owner: h.owner, epoch: h.epoch})
		}
	}
	return all
}

// lookupBatch is how many owners are fetched in one store request.
const lookupBatch = 500

// catchUp refreshes the owners of sessions with requests in flight, which may have been taken over
// while the watch was down. Other sessions are refreshed by their next request.
func (o *Owners) catchUp(ctx context.Context, watchGen uint64) {
	o.mu.Lock()
	missed := map[string]int64{} // epochs by session
	for h := range o.busy {
		if h.watchGen != watchGen {
			missed[h.name] = h.epoch
		}
	}
	o.mu.Unlock()
	for some := range slices.Chunk(slices.Collect(maps.Keys(missed)), lookupBatch) {
		claims, err := o.registry.Owners(ctx, some)
		for err != nil {
			o.log.Debug("resync session owners", "err", err)
			if pause.For(ctx, watchRetry) != nil {
				return
			}
			claims, err = o.registry.Owners(ctx, some)
		}
		o.mu.Lock()
		for _, c := range claims {
			if h := o.sessions[c.Session]; h != nil && c.Epoch != 0 && o.watchGen.Load() == watchGen {
				h.applyClaim(c, missed[c.Session])
				h.watchGen = watchGen
			}
		}
		o.mu.Unlock()
	}
}

// applyClaim applies the store's reply to a request that was sent when h was in epoch asked. An
// older reply cannot be merely late: the store has lost data. The store is still authoritative,
// because it decides whose writes are accepted.
func (h *entry) applyClaim(c ownership.Claim, asked int64) {
	if h.epoch == asked && (c.Epoch < asked || c.Epoch == asked && c.Owner != "" && c.Owner != h.owner) {
		h.epoch = 0
	}
	why := ErrMoved
	if c.Moved != 0 && c.Moved == h.epoch { // the watch event is still in transit, or was missed
		why = ErrHandedOn
	}
	h.learn(c.Owner, c.Epoch, why)
}

// changed applies a watch event. The event may arrive before the reply that first reports the
// session's owner.
func (o *Owners) changed(c ownership.Change) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if h := o.sessions[c.Session]; h != nil && !c.ReleaseRequested {
		why := ErrMoved
		if c.Planned {
			why = ErrHandedOn
		}
		if c.Epoch < h.epoch { // a late event, or the store lost data: the next request checks
			h.watchGen = 0
		}
		h.learn(c.Owner, c.Epoch, why)
	}
}

// learn records that owner owns h since epoch. Assignments to the previous owner are lost with
// cause why, unless that owner is draining; it then finishes its requests.
func (h *entry) learn(owner string, epoch int64, why error) {
	if epoch < h.epoch || epoch == h.epoch && (owner == h.owner || owner != "") {
		return
	}
	if rep := h.owners.replica(h.owner); owner != "" && h.owner != "" && (rep == nil || rep.Leaving().Err() == nil) {
		h.lose(why)
		if why == ErrMoved && h.inFlight > 0 { //nolint:errorlint // the cause is never wrapped
			h.owners.onTakeover()
		}
		h.lost, h.lose = context.WithCancelCause(context.Background())
	}
	if owner != "" && h.owners.replica(owner) == nil && h.owners.replica(h.owner) != nil && !slices.Contains(h.outdated, h.owner) {
		h.outdated = append(h.outdated, h.owner)
	}
	h.owners.count(h.owner, -1)
	h.owners.count(owner, 1)
	h.owner, h.epoch = owner, epoch
}

// count adds n to a replica's session count.
func (o *Owners) count(replica string, n int) {
	if o.owned[replica] += n; replica == "" || o.owned[replica] == 0 {
		delete(o.owned, replica)
	}
}

// of returns a session's entry, creating it if needed, and increments its users.
func (o *Owners) of(name string) *entry {
	o.mu.Lock()
	defer o.mu.Unlock()
	h := o.sessions[name]
	if h == nil {
		if len(o.sessions) >= maxEntries {
			o.sweep()
		}
		name = strings.Clone(name) // do not retain the request head
		h = &entry{owners: o, name: name, turn: make(chan struct{}, 1)}
		h.lost, h.lose = context.WithCancelCause(context.Background())
		o.sessions[name] = h
	}
	h.users++
	h.lastRequest = time.Now()
	return h
}

// sweep evicts unused sessions, in order of idle time, until the cache has room.
func (o *Owners) sweep() {
	limit := time.Now().Add(-forgetAfter)
	for len(o.sessions) >= maxEntries && limit.Before(time.Now()) {
		for name, h := range o.sessions {
			if h.users == 0 && h.inFlight == 0 && h.lastRequest.Before(limit) {
				o.count(h.owner, -1)
				delete(o.sessions, name)
			}
		}
		limit = limit.Add(forgetAfter / 4)
	}
}

// forget invalidates a session's cached owner.
func (o *Owners) forget(name string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if h := o.sessions[name]; h != nil {
		h.watchGen = 0
	}
}

// assign counts a request of h as in flight on ep.
func (h *entry) assign(ep *upstream.Endpoint, backends []*upstream.Backend) *Assignment {
	h.inFlight++
	h.backends = backends
	h.owners.busy[h] = true
	return &Assignment{Endpoint: ep, Epoch: h.epoch, entry: h, lost: h.lost}
}

func (h *entry) leave() {
	h.owners.mu.Lock()
	defer h.owners.mu.Unlock()
	if h.inFlight--; h.inFlight == 0 {
		delete(h.owners.busy, h)
	}
}

// rescue has other replicas claim the sessions with requests in flight on an unhealthy owner. Those
// requests then fail or are resent to the new owner. Otherwise they would hang until the session's
// next request moved it. It does not block.
func (o *Owners) rescue(ctx context.Context) {
	o.mu.Lock()
	defer o.mu.Unlock()
	unhealthy := map[string]bool{}
	for h := range o.busy {
		if _, looked := unhealthy[h.owner]; !looked {
			rep := o.replica(h.owner)
			unhealthy[h.owner] = rep != nil && !rep.Ready() && rep.Leaving().Err() == nil
		}
		if unhealthy[h.owner] {
			go o.move(ctx, Request{Session: h.name, Backends: h.backends})
		}
	}
}

// move has a healthy replica claim r's session, if there is one. rescue is called again when a
// replica becomes ready.
func (o *Owners) move(ctx context.Context, r Request) {
	ctx, cancel := context.WithTimeout(ctx, claimTimeout)
	defer cancel()
	r.Deadline = r.Backends[0].Now() + claimTimeout
	assignment, err := o.acquire(ctx, r)
	if err != nil {
		o.log.Debug("take over a session from an unhealthy owner", "err", err)
		return
	}
	assignment.Leave()
	assignment.Done()
}

// acquire returns the endpoint of the session's owner.
func (o *Owners) acquire(ctx context.Context, r Request) (*Assignment, error) {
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

// isFresh reports whether h is up to date: the watch is running, or the store was just queried.
func (o *Owners) isFresh(h *entry, asked bool) bool {
	watchGen := o.watchGen.Load()
	return h.watchGen != 0 && h.watchGen == watchGen && (watchGen%2 == 0 || asked)
}

// known returns an assignment to the session's owner if no store request is needed.
func (o *Owners) known(r Request) *Assignment {
	o.mu.Lock()
	defer o.mu.Unlock()
	h := o.sessions[r.Session]
	if h == nil {
		return nil
	}
	h.lastRequest = time.Now()
	assignment, _ := o.tryAssignLocked(h, r, false)
	return assignment
}

// tryAssign returns an assignment to the cached owner if it is usable and the session needs no
// renewal.
func (o *Owners) tryAssign(h *entry, r Request, asked bool) (*Assignment, upstream.PickResult) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.tryAssignLocked(h, r, asked)
}

func (o *Owners) tryAssignLocked(h *entry, r Request, asked bool) (*Assignment, upstream.PickResult) {
	if !o.isFresh(h, asked) || h.owner == "" {
		return nil, upstream.Absent
	}
	ep, found := pick(r.Backends, h.owner)
	switch {
	case ep == nil:
		return nil, found
	case time.Since(h.renewed) > o.renewal():
		ep.Done()
		return nil, found
	}
	return h.assign(ep, r.Backends), found
}

// renewal returns how long a session may be used before it is renewed in the store.
func (o *Owners) renewal() time.Duration { return o.ttl / 4 }

func pick(backends []*upstream.Backend, replica string) (*upstream.Endpoint, upstream.PickResult) {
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

// find looks up h's owner or claims h for a replica. Only one request per session runs it at a
// time.
func (o *Owners) find(ctx context.Context, h *entry, r Request) (*Assignment, error) {
	b := r.Backends[0]
	begin := b.Now()
	var ending time.Duration // when the owner was first seen draining
	asked := false           // the store was queried since the last pause
	claims := 0              // since the last pause
	for {
		assignment, found := o.tryAssign(h, r, asked)
		if assignment != nil {
			return assignment, nil
		}
		now := b.Now()
		if now >= r.Deadline {
			return nil, upstream.ErrHoldTimeout
		}
		over, wait := o.decide(h, b, found, now-begin, &ending, asked)
		if wait || claims == claimsAtOnce {
			if err := pause.For(ctx, pollInterval); err != nil {
				return nil, err
			}
			asked, claims = false, 0
			continue
		}
		claims++
		assignment, err := o.claim(ctx, h, r, over)
		asked = err == nil
		switch {
		case assignment != nil:
			return assignment, nil
		case errors.Is(err, upstream.ErrSessions):
			o.log.Debug("claim a session", "err", err)
			if err := pause.For(ctx, pollInterval); err != nil {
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

// decide reports whether to wait for the session's owner. If not, over is the epoch that another
// replica may take over, or 0 if none may.
func (o *Owners) decide(
	h *entry, b *upstream.Backend, found upstream.PickResult, waited time.Duration, ending *time.Duration, asked bool,
) (over int64, wait bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.isFresh(h, asked) {
		return 0, false // query the store first
	}
	rep := o.replica(h.owner)
	switch {
	case h.owner == "" || found == upstream.Refuses:
		return h.epoch, false
	case found == upstream.Full:
		return 0, true
	case found == upstream.Usable:
		return 0, false // the session needs renewal
	case rep == nil:
		return h.epoch, waited < newReplicaGrace
	case rep.Gone().Err() == nil && rep.Leaving().Err() != nil:
		now := b.Now()
		if *ending == 0 {
			*ending = now
		}
		return h.epoch, h.inFlight > 0 || now-*ending < o.handOver
	}
	return h.epoch, false
}

// leastLoaded returns the endpoint of the replica that owns the fewest cached sessions, or nil if
// none is ready. Closed replicas come last, followed by h's outdated owners: while this node's agent is down,
// other gateways consider its replicas dead, and would take the session away again.
func (o *Owners) leastLoaded(h *entry, r Request) *upstream.Endpoint {
	ids := slices.Collect(r.Backends[0].Usable)
	rand.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
	o.mu.Lock()
	slices.SortStableFunc(ids, func(a, b string) int {
		return cmp.Or(slices.Index(h.outdated, a)-slices.Index(h.outdated, b), o.closed(a)-o.closed(b), cmp.Compare(o.owned[a], o.owned[b]))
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

// closed returns 1 for a replica that is closed to new sessions, and 0 otherwise.
func (o *Owners) closed(replica string) int {
	if rep := o.replica(replica); rep != nil && rep.Closed() {
		return 1
	}
	return 0
}

// claim claims h for a replica, taking it over from the owner at epoch over. If another replica
// owns it, claim updates h and returns nil.
func (o *Owners) claim(ctx context.Context, h *entry, r Request, over int64) (*Assignment, error) {
	o.mu.Lock()
	known, epoch, watchGen := h.owner, h.epoch, o.watchGen.Load()
	o.mu.Unlock()
	ep, _ := pick(r.Backends, known)
	if ep == nil {
		ep = o.leastLoaded(h, r)
	}
	if ep == nil {
		var err error
		if ep, err = r.Backends[0].Wait(ctx, r.Want); err != nil {
			return nil, err
		}
	}
	asking, cancel := context.WithTimeout(ctx, claimTimeout)
	defer cancel()
	c, err := o.registry.Claim(asking, h.name, ep.Replica.ID, over)
	if err != nil {
		ep.Done()
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		return nil, errors.Join(upstream.ErrSessions, err)
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	h.applyClaim(c, epoch)
	h.watchGen = watchGen
	now := o.watchGen.Load()
	missed := now != watchGen && now%2 == 0 // the watch restarted since the reply, and catchUp skipped h as not busy
	if c.Owner != ep.Replica.ID || h.owner != c.Owner || missed {
		ep.Done()
		return nil, nil
	}
	if h.renewed = time.Now(); c.New {
		h.renewed = time.Time{} // the next request renews it, which shows that the client came back
	}
	return h.assign(ep, r.Backends), nil
}
