// Package heartbeat maintains a node's lease. It sends heartbeats to the cluster's members, and
// moves the fence forward with each acknowledgement that renews the lease. The fence is the
// deadline at which the supervisor kills fenced replicas. internal/plan/liveness describes the
// protocol.
//
// It may import package holdfast, internal/plan/liveness, internal/store, the helpers in
// internal/sys, and libraries.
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

	"github.com/holdfast/holdfast/internal/plan/liveness"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// State is the part of the store that a Sender uses.
type State interface {
	Snapshot() *store.Snapshot
	Wait(ctx context.Context, after int64) (*store.Snapshot, error)
	Update(ctx context.Context, change func(*store.Snapshot, *store.Tx) error) error
}

// Fence holds the deadline, on the clock of Config.Now, at which fenced replicas are killed. Zero
// means never.
type Fence interface {
	Stands(ctx context.Context) (until time.Duration, err error)
	Move(ctx context.Context, until time.Duration) error
}

// Config configures a Sender. Lease, Local, Keeps and Remember are optional.
type Config struct {
	Node  string
	Store State
	// Lease is the length of the lease, up to MaxLease. Anything below liveness.DefaultLease means that.
	Lease time.Duration
	// Dial opens a heartbeat connection to a member.
	Dial func(ctx context.Context, member string) (net.Conn, error)
	// Local delivers a heartbeat to this node's own witness. It is nil if the node is not a member.
	Local func(liveness.Heartbeat) bool
	// Fence is the supervisor's fence.
	Fence Fence
	// Keeps reports whether to extend the lease over the agent's downtime, given the reason that
	// the agent is exiting. Nil means never.
	Keeps func(why error) bool
	// Remember, if set, is called with each epoch before the node's record shows it. This lets the
	// next agent send heartbeats before it has the cluster state.
	Remember func(*holdfast.NodeStatus) error
	// Now is the machine's monotonic clock, including suspended time. It must be the supervisor's
	// clock.
	Now func() time.Duration
	Log *slog.Logger
}

// Sender sends a node's heartbeats and tracks its lease.
type Sender struct {
	Config

	fencing sync.Mutex    // serializes fence updates, so that the fence never moves back
	fenced  time.Duration // current fence; -1 if not known yet

	mu       sync.Mutex
	lease    *liveness.Lease
	conns    map[string]memberConn // by member
	followed bool                  // the node's status has been read
	renewed  chan struct{}         // closed at the next renewal

	remembered uint64 // last epoch passed to Remember; used only by Run
}

// New returns a Sender that does nothing until Run.
func New(cfg Config) *Sender {
	cfg.Lease = max(cfg.Lease, liveness.DefaultLease)
	return &Sender{
		Config: cfg, lease: liveness.NewLease(cfg.Node, liveness.DefaultLease),
		conns: make(map[string]memberConn), renewed: make(chan struct{}), fenced: -1,
	}
}

// Wait blocks until the node holds its lease, or returns ctx's error.
func (p *Sender) Wait(ctx context.Context) error {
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

// Holds reports whether the node holds its lease now. If not, it is cut off from a majority of its
// witnesses.
func (p *Sender) Holds() bool {
	held, _ := p.holds()
	return held
}

func (p *Sender) holds() (held bool, renewed <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	until, endless := p.lease.Until()
	return p.followed && (endless || p.Now() < until), p.renewed
}

// Run sends heartbeats until ctx is done. If Keeps returns true for ctx's cause, it then requests a
// lease that lasts until the next agent starts.
func (p *Sender) Run(ctx context.Context) error {
	var running sync.WaitGroup
	defer running.Wait()
	sending, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	snap := p.Store.Snapshot()
	for {
		tick := time.After(pause.Aligned(liveness.HeartbeatInterval(liveness.DefaultLease)))
		p.follow(sending, snap, &running)
		p.adjustLength(sending, snap)
		p.send(sending)
		snap = p.next(ctx, snap, tick)
		if snap == nil {
			p.extendForRestart(sending, context.Cause(ctx))
			return nil
		}
	}
}

const (
	// SingleWitnessLease is the length of a lease granted by one other member, as in a two-node
	// cluster. It must outlast a crash or upgrade of that member's agent, during which no node can
	// be declared dead anyway.
	SingleWitnessLease = 5 * time.Second
	// RestartLease is how long an exiting agent may be down while its node keeps its lease and its
	// replicas keep running. If the machine fails meanwhile, detection is delayed by as much.
	RestartLease = 15 * time.Second
	// MinLease and MaxLease bound Config.Lease.
	MinLease = liveness.DefaultLease
	MaxLease = 30 * time.Second
	// shutdownTimeout limits how long an exiting agent waits for that lease.
	shutdownTimeout = time.Second
)

// restartLease is RestartLease, extended by as much as the configured lease exceeds the default.
func (p *Sender) restartLease() time.Duration { return RestartLease + p.Lease - liveness.DefaultLease }

// adjustLength requests the lease length that the node's status calls for. A member that is being
// demoted needs the restart lease in advance, because its agent restarts once it leaves etcd and
// can no longer write to the store by then.
func (p *Sender) adjustLength(ctx context.Context, snap *store.Snapshot) {
	ctx, cancel := context.WithTimeout(ctx, liveness.HeartbeatInterval(liveness.DefaultLease))
	defer cancel()
	st, length := snap.NodeStatus(p.Node), p.Lease
	switch {
	case p.Local != nil && st.Role == holdfast.RoleWorker:
		length = p.restartLease()
	case len(st.Witnesses) == 1 && st.Witnesses[0] != p.Node:
		length = max(length, SingleWitnessLease)
	}
	p.requestLength(ctx, length)
}

// requestLength makes later heartbeats request a lease of the given length, and reports whether it
// succeeded.
func (p *Sender) requestLength(ctx context.Context, length time.Duration) bool {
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
	p.lease.SetLength(length)
	return true
}

// extendForRestart extends the lease over the downtime of an agent that is exiting because of why.
func (p *Sender) extendForRestart(ctx context.Context, why error) {
	if _, endless := p.until(); endless || p.Keeps == nil || !p.Keeps(why) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, shutdownTimeout)
	defer cancel()
	if !p.requestLength(ctx, p.restartLease()) {
		return
	}
	p.mu.Lock()
	renewed := p.renewed
	p.mu.Unlock()
	begin := p.Now()
	for p.send(ctx); ; {
		if until, endless := p.until(); endless || until-begin >= p.restartLease() {
			break
		}
		select {
		case <-renewed:
		case <-ctx.Done():
			p.Log.Warn("extend the lease to cover the agent's restart: too few members responded")
			return
		}
		p.mu.Lock()
		renewed = p.renewed
		p.mu.Unlock()
	}
	p.moveFence(ctx)
}

func (p *Sender) until() (time.Duration, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.lease.Until()
}

// next returns the snapshot at the next tick, or as soon as this node's epoch changes. It returns
// nil when ctx is done.
func (p *Sender) next(ctx context.Context, snap *store.Snapshot, tick <-chan time.Time) *store.Snapshot {
	epoch := snap.NodeStatus(p.Node).Epoch
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	changed := make(chan *store.Snapshot, 1)
	go func() {
		for now := snap; ; {
			var err error
			if now, err = p.Store.Wait(waiting, now.Revision); err != nil {
				return
			}
			if now.NodeStatus(p.Node).Epoch != epoch {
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

// memberConn queues heartbeats for one member.
type memberConn struct {
	queue chan liveness.Heartbeat
	end   context.CancelFunc
}

// follow adopts the node's status, and keeps a connection to each member and to each current or
// former witness.
func (p *Sender) follow(ctx context.Context, snap *store.Snapshot, running *sync.WaitGroup) {
	st := snap.NodeStatus(p.Node)
	hears := map[string]bool{}
	for id, other := range snap.NodeStatuses.All("") {
		hears[id] = other.Role == holdfast.RoleMember
	}
	for _, id := range append(slices.Concat(st.FormerWitnesses...), st.Witnesses...) {
		hears[id] = true
	}
	hears[p.Node] = false
	own, _ := snap.Nodes.Get(p.Node)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lease.Follow(st.Epoch, st.Witnesses, liveness.FormerWitnesses(own, st))
	p.followed = true
	for id, s := range p.conns {
		if !hears[id] {
			s.end()
			delete(p.conns, id)
		}
	}
	for id, hear := range hears {
		if _, there := p.conns[id]; there || !hear {
			continue
		}
		ctx, end := context.WithCancel(ctx)
		queue := make(chan liveness.Heartbeat, 1)
		p.conns[id] = memberConn{queue, end}
		running.Go(func() { p.serve(ctx, id, queue) })
	}
}

// send queues the next heartbeat for all members, replacing any that has not been sent yet.
func (p *Sender) send(ctx context.Context) {
	p.mu.Lock()
	b := p.lease.NextHeartbeat(p.Now())
	for _, s := range p.conns {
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
	if p.moveFence(ctx) && settled && b.Lease < p.restartLease() && until-now <= b.Lease {
		p.confirm(ctx, b.Lease)
	}
}

func (p *Sender) acked(ctx context.Context, member string, seq uint64) {
	p.mu.Lock()
	p.lease.Acked(member, seq)
	p.mu.Unlock()
	p.moveFence(ctx)
}

// moveFence sets the supervisor's fence to the lease's expiry, and reports whether it succeeded.
func (p *Sender) moveFence(ctx context.Context) bool {
	p.fencing.Lock()
	defer p.fencing.Unlock()
	p.mu.Lock()
	until, endless := p.lease.Until()
	p.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, liveness.HeartbeatInterval(liveness.DefaultLease))
	defer cancel()
	switch {
	case endless:
		until = 0
	case until == 0: // this agent has no lease yet, so keep the previous agent's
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

// confirm writes the epoch and lease length to the node's record. This promises that the fence
// relies only on this epoch's witnesses, and on no longer lease.
func (p *Sender) confirm(ctx context.Context, lease time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, liveness.HeartbeatInterval(liveness.DefaultLease))
	defer cancel()
	recorded := holdfast.Duration(lease)
	if lease == liveness.DefaultLease {
		recorded = 0
	}
	p.mu.Lock()
	epoch, witnesses := p.lease.Epoch(), p.lease.Witnesses()
	p.mu.Unlock()
	if p.Remember != nil && epoch != p.remembered {
		if err := p.Remember(&holdfast.NodeStatus{Node: p.Node, Epoch: epoch, Witnesses: witnesses}); err != nil {
			p.Log.Warn("save epoch", "epoch", epoch, "err", err)
			return
		}
		p.remembered = epoch
	}
	err := p.record(ctx, func(n *holdfast.Node) { n.Epoch, n.Lease = epoch, recorded })
	if err != nil && ctx.Err() == nil {
		p.Log.Warn("confirm epoch", "epoch", epoch, "err", err)
	}
}

// record updates the node's record if change modifies its epoch or lease.
func (p *Sender) record(ctx context.Context, change func(*holdfast.Node)) error {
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

// serve sends the heartbeats from queue to a member, reconnecting as needed.
func (p *Sender) serve(ctx context.Context, member string, queue <-chan liveness.Heartbeat) {
	for ctx.Err() == nil {
		if err := p.stream(ctx, member, queue); err != nil && ctx.Err() == nil {
			p.Log.Debug("beat", "member", member, "err", err)
		}
		pause.For(ctx, liveness.HeartbeatInterval(liveness.DefaultLease)) //nolint:errcheck // the loop asks ctx
	}
}

// stream sends heartbeats over one connection until it fails. A connection that stalls for one
// lease length has failed.
func (p *Sender) stream(ctx context.Context, member string, queue <-chan liveness.Heartbeat) error {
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
				return fmt.Errorf("send heartbeat to member %s: %w", member, err)
			}
		}
	}
}

// listen reads acknowledgements until conn fails.
func (p *Sender) listen(ctx context.Context, member string, conn io.Reader) error {
	var ack [liveness.AckSize]byte
	for {
		if _, err := io.ReadFull(conn, ack[:]); err != nil {
			return fmt.Errorf("wait for acknowledgement of member %s: %w", member, err)
		}
		p.acked(ctx, member, binary.BigEndian.Uint64(ack[:]))
	}
}
