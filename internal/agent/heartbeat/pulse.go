// Package heartbeat keeps a node's lease: it sends beats to the members of the cluster and moves the fence, behind which the
// supervisor lets no stateful replica run, with each acknowledgement that renews the lease. What a beat and a lease mean
// is in plan/live. May import the root package, pause, plan/live, store and libraries.
package heartbeat

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/plan/liveness"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// State is what is needed of the store.
type State interface {
	Snapshot() *store.Snapshot
	Wait(ctx context.Context, after int64) (*store.Snapshot, error)
	Update(ctx context.Context, change func(*store.Snapshot, *store.Tx) error) error
}

// Fence is a time, by Config.Now, at which stateful replicas are killed; 0 for never.
type Fence interface {
	Stands(ctx context.Context) (until time.Duration, err error)
	Move(ctx context.Context, until time.Duration) error
}

// Config of a Pulse. All fields but Lease, Local, Keeps and Remember are needed.
type Config struct {
	Node  string
	Store State
	// Lease is the length of the lease, up to MaxLease. Anything below liveness.DefaultLease means that.
	Lease time.Duration
	// Dial connects to a member for beats.
	Dial func(ctx context.Context, member string) (net.Conn, error)
	// Local takes a beat when this node is a member itself; nil when it never is.
	Local func(liveness.Beat) bool
	// Fence is where stateful replicas are killed when their time is over: the supervisor.
	Fence Fence
	// Keeps reports whether the node is to keep its lease while no agent runs, as the agent ends for a reason; nil: it is not.
	Keeps func(why error) bool
	// Remember is told of each epoch before the node's record shows it, so that a next agent can beat by it before it has the
	// state; nil: nobody wants to know.
	Remember func(*holdfast.Standing) error
	// Now is the machine's monotonic clock, suspended time included: the supervisor's.
	Now func() time.Duration
	Log *slog.Logger
}

// Pulse is the heart of a node.
type Pulse struct {
	Config

	fencing sync.Mutex    // one move of the fence at a time, so that it never goes back
	fenced  time.Duration // where the fence stands; -1: not known yet

	mu       sync.Mutex
	lease    *liveness.Lease
	senders  map[string]sender // by member
	followed bool              // it knows the node's standing
	renewed  chan struct{}     // closed at the next renewal

	remembered uint64 // the epoch that Remember was last told; Run's alone
}

// New returns a pulse that does not beat until Run.
func New(cfg Config) *Pulse {
	cfg.Lease = max(cfg.Lease, liveness.DefaultLease)
	return &Pulse{
		Config: cfg, lease: liveness.NewLease(cfg.Node, liveness.DefaultLease),
		senders: make(map[string]sender), renewed: make(chan struct{}), fenced: -1,
	}
}

// Wait returns when the node may run stateful replicas, or ctx's error.
func (p *Pulse) Wait(ctx context.Context) error {
	for {
		held, renewed := p.holds()
		if held {
			return nil
		}
		select {
		case <-renewed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Holds reports whether the node may run stateful replicas now. One that may not is cut off from most of its witnesses.
func (p *Pulse) Holds() bool {
	held, _ := p.holds()
	return held
}

func (p *Pulse) holds() (held bool, renewed <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	until, endless := p.lease.Until()
	return p.followed && (endless || p.Now() < until), p.renewed
}

// Run beats until ctx ends. Then it asks for a lease that lasts until the next agent beats, if Keeps says so for ctx's cause.
func (p *Pulse) Run(ctx context.Context) error {
	var running sync.WaitGroup
	defer running.Wait()
	sending, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	tick := time.NewTicker(liveness.BeatEvery(liveness.DefaultLease))
	defer tick.Stop()
	snap := p.Store.Snapshot()
	for {
		p.follow(sending, snap, &running)
		p.lengthen(sending, snap)
		p.beat(sending)
		snap = p.next(ctx, snap, tick.C)
		if snap == nil {
			p.farewell(sending, context.Cause(ctx))
			return nil
		}
	}
}

const (
	// LonelyLease is the length of a lease that one member alone grants, of two nodes that is the other one. It has to last over a
	// crash or an upgrade of that member's agent: while that is away nobody decides anything, so nobody is taken for dead.
	LonelyLease = 5 * time.Second
	// Absence is for how long an agent that ends may be away: its node keeps its lease, and its replicas run on. It is also
	// how much later the others find out if the machine is lost meanwhile.
	Absence = 15 * time.Second
	// MinLease and MaxLease bound Config.Lease.
	MinLease = liveness.DefaultLease
	MaxLease = 30 * time.Second
	// farewellTime bounds how long an agent that ends waits for that lease.
	farewellTime = time.Second
)

// absence is Absence, extended by as much as the configured lease exceeds the default.
func (p *Pulse) absence() time.Duration { return Absence + p.Lease - liveness.DefaultLease }

// lengthen asks for a lease as long as the node's standing makes it need one. One over the absence of its agent it needs while the
// node holds the state and is to no longer: it starts anew once it is taken out of the members, and then has no store any more to
// ask by.
func (p *Pulse) lengthen(ctx context.Context, snap *store.Snapshot) {
	ctx, cancel := context.WithTimeout(ctx, liveness.BeatEvery(liveness.DefaultLease))
	defer cancel()
	st, length := snap.Standing(p.Node), p.Lease
	switch {
	case p.Local != nil && st.Role == holdfast.RoleAgent:
		length = p.absence()
	case len(st.Witnesses) == 1 && st.Witnesses[0] != p.Node:
		length = max(length, LonelyLease)
	}
	p.ask(ctx, length)
}

// ask has later beats ask for a lease of that length, and reports whether they do.
func (p *Pulse) ask(ctx context.Context, length time.Duration) bool {
	p.mu.Lock()
	asks := p.lease.Length()
	p.mu.Unlock()
	if asks == length {
		return true
	}
	if length > asks {
		if err := p.record(ctx, func(n *holdfast.Node) { n.Lease = max(n.Lease, holdfast.Duration(length)) }); err != nil {
			p.Log.Warn("ask for a longer lease", "err", err)
			return false
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lease.Stretch(length)
	return true
}

// farewell stretches the lease over the absence of an agent that ends because of why.
func (p *Pulse) farewell(ctx context.Context, why error) {
	if _, endless := p.until(); endless || p.Keeps == nil || !p.Keeps(why) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, farewellTime)
	defer cancel()
	if !p.ask(ctx, p.absence()) {
		return
	}
	p.mu.Lock()
	renewed := p.renewed
	p.mu.Unlock()
	begin := p.Now()
	for p.beat(ctx); ; {
		if until, endless := p.until(); endless || until-begin >= p.absence() {
			break
		}
		select {
		case <-renewed:
		case <-ctx.Done():
			p.Log.Warn("stretch the lease over the agent's absence: too few members answer")
			return
		}
		p.mu.Lock()
		renewed = p.renewed
		p.mu.Unlock()
	}
	p.moveFence(ctx)
}

func (p *Pulse) until() (time.Duration, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.lease.Until()
}

// next returns the snapshot at the next beat, or as soon as it shows another standing of this node; nil when ctx ended.
func (p *Pulse) next(ctx context.Context, snap *store.Snapshot, tick <-chan time.Time) *store.Snapshot {
	epoch := snap.Standing(p.Node).Epoch
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	changed := make(chan *store.Snapshot, 1)
	go func() {
		for now := snap; ; {
			var err error
			if now, err = p.Store.Wait(waiting, now.Revision); err != nil {
				return
			}
			if now.Standing(p.Node).Epoch != epoch {
				changed <- now
				return
			}
		}
	}()
	select {
	case <-tick:
		return p.Store.Snapshot()
	case now := <-changed:
		return now
	case <-ctx.Done():
		return nil
	}
}

// sender sends beats to one member.
type sender struct {
	queue chan liveness.Beat
	end   context.CancelFunc
}

// follow takes over the node's standing, and has a sender for each who hears it: members, and those whose lease it may still have.
func (p *Pulse) follow(ctx context.Context, snap *store.Snapshot, running *sync.WaitGroup) {
	st := snap.Standing(p.Node)
	hears := map[string]bool{}
	for id, other := range snap.Standings.All("") {
		hears[id] = other.Role == holdfast.RoleMember
	}
	for _, id := range append(slices.Concat(st.Former...), st.Witnesses...) {
		hears[id] = true
	}
	hears[p.Node] = false
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lease.Follow(st.Epoch, st.Witnesses, st.Former)
	p.followed = true
	for id, s := range p.senders {
		if !hears[id] {
			s.end()
			delete(p.senders, id)
		}
	}
	for id, hear := range hears {
		if _, there := p.senders[id]; there || !hear {
			continue
		}
		ctx, end := context.WithCancel(ctx)
		queue := make(chan liveness.Beat, 1)
		p.senders[id] = sender{queue, end}
		running.Go(func() { p.serve(ctx, id, queue) })
	}
}

// beat sends the next beat to all, the newest in place of one that could not be sent yet.
func (p *Pulse) beat(ctx context.Context) {
	p.mu.Lock()
	b := p.lease.Beat(p.Now())
	for _, s := range p.senders {
		select {
		case <-s.queue:
		default:
		}
		s.queue <- b
	}
	p.mu.Unlock()
	if p.Local != nil && p.Local(b) {
		p.acked(ctx, p.Node, b.Seq)
	}
	p.mu.Lock()
	now := p.Now()
	settled := p.lease.Settle(now)
	until, _ := p.lease.Until()
	p.mu.Unlock()
	if p.moveFence(ctx) && settled && b.Lease < p.absence() && until-now <= b.Lease {
		p.confirm(ctx, b.Lease)
	}
}

func (p *Pulse) acked(ctx context.Context, member string, seq uint64) {
	p.mu.Lock()
	p.lease.Acked(member, seq)
	p.mu.Unlock()
	p.moveFence(ctx)
}

// moveFence tells the supervisor where the lease ends now, and reports whether it knows.
func (p *Pulse) moveFence(ctx context.Context) bool {
	p.fencing.Lock()
	defer p.fencing.Unlock()
	p.mu.Lock()
	until, endless := p.lease.Until()
	p.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, liveness.BeatEvery(liveness.DefaultLease))
	defer cancel()
	switch {
	case endless:
		until = 0
	case until == 0: // no lease in this life of the agent: that of an earlier one stands
		stands, err := p.Fence.Stands(ctx)
		if err != nil {
			p.Log.Warn("ask for fence", "err", err)
			return false
		}
		until = max(stands, 1)
	}
	if until == p.fenced {
		return true
	}
	if err := p.Fence.Move(ctx, until); err != nil {
		p.Log.Warn("move fence", "err", err)
		return false
	}
	p.fenced = until
	p.mu.Lock()
	close(p.renewed)
	p.renewed = make(chan struct{})
	p.mu.Unlock()
	return true
}

// confirm shows the epoch in the node's record, and the length of its lease: its fence stands by the witnesses of this epoch alone,
// and by no longer leases.
func (p *Pulse) confirm(ctx context.Context, lease time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, liveness.BeatEvery(liveness.DefaultLease))
	defer cancel()
	recorded := holdfast.Duration(lease)
	if lease == liveness.DefaultLease {
		recorded = 0
	}
	p.mu.Lock()
	epoch, witnesses := p.lease.Epoch(), p.lease.Witnesses()
	p.mu.Unlock()
	if p.Remember != nil && epoch != p.remembered {
		if err := p.Remember(&holdfast.Standing{Node: p.Node, Epoch: epoch, Witnesses: witnesses}); err != nil {
			p.Log.Warn("remember epoch", "epoch", epoch, "err", err)
			return
		}
		p.remembered = epoch
	}
	err := p.record(ctx, func(n *holdfast.Node) { n.Epoch, n.Lease = epoch, recorded })
	if err != nil && ctx.Err() == nil {
		p.Log.Warn("confirm epoch", "epoch", epoch, "err", err)
	}
}

// record writes a change of the node's record, if it is one.
func (p *Pulse) record(ctx context.Context, change func(*holdfast.Node)) error {
	changed := func(snap *store.Snapshot) *holdfast.Node {
		n, ok := snap.Nodes.Get(p.Node)
		if !ok {
			return nil
		}
		next := *n
		if change(&next); next.Epoch == n.Epoch && next.Lease == n.Lease {
			return nil
		}
		return &next
	}
	if changed(p.Store.Snapshot()) == nil {
		return nil
	}
	return p.Store.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		if next := changed(snap); next != nil {
			tx.Put(next)
		}
		return nil
	})
}

// serve keeps a connection to a member and sends it what comes into queue.
func (p *Pulse) serve(ctx context.Context, member string, queue <-chan liveness.Beat) {
	for ctx.Err() == nil {
		if err := p.talk(ctx, member, queue); err != nil && ctx.Err() == nil {
			p.Log.Debug("beat", "member", member, "err", err)
		}
		pause.For(ctx, liveness.BeatEvery(liveness.DefaultLease)) //nolint:errcheck // the loop asks ctx
	}
}

// talk sends beats over one connection until it fails; one that takes no beat for a lease's time has failed.
func (p *Pulse) talk(ctx context.Context, member string, queue <-chan liveness.Beat) error {
	dialing, cancel := context.WithTimeout(ctx, liveness.DefaultLease)
	conn, err := p.Dial(dialing, member)
	cancel()
	if err != nil {
		return fmt.Errorf("connect to member %s: %w", member, err)
	}
	ctx, cancelCause := context.WithCancelCause(ctx)
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	defer conn.Close()
	go func() { cancelCause(p.listen(ctx, member, conn)) }()
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case b := <-queue:
			conn.SetDeadline(time.Now().Add(liveness.DefaultLease)) //nolint:errcheck // the write tells
			if _, err := conn.Write(b.Append(nil)); err != nil {
				return fmt.Errorf("send beat to member %s: %w", member, err)
			}
		}
	}
}

// listen takes acknowledgements until conn fails.
func (p *Pulse) listen(ctx context.Context, member string, conn io.Reader) error {
	var ack [liveness.AckSize]byte
	for {
		if _, err := io.ReadFull(conn, ack[:]); err != nil {
			return fmt.Errorf("wait for acknowledgement of member %s: %w", member, err)
		}
		p.acked(ctx, member, binary.BigEndian.Uint64(ack[:]))
	}
}
