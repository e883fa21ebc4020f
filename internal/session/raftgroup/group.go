// Package raftgroup replicates one keyspace with Raft. A change is acknowledged once a majority of
// the replicas have it, on disk unless the group is in-memory. core holds the logic and does no
// I/O, disk persists the log, and Group drives both.
//
//	Submit ─► core ─► messages to peers ─► disk ─► committed ─► applied to the Space ─► replies
//
// The leader sends messages before it writes to disk, so its write runs in parallel with the
// followers' writes. Batches that arrive during a write are combined into the next one (see
// batcher).
//
// May import session/{keyspace,wal}, go.etcd.io/raft, the standard library and golang.org/x/sys.
package raftgroup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/wal"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// Transport sends messages to another node's replica of the same group. It may lose, repeat and reorder them; it must not
// block, and must not change or share the messages.
type Transport interface {
	Send(node uint64, messages []*raftpb.Message)
	// SendSnapshot sends a snapshot message, whose data is written by save. A nil result means that
	// it has arrived or may have. An error means that it has not, and a new snapshot is sent later.
	SendSnapshot(ctx context.Context, node uint64, message *raftpb.Message, save func(io.Writer) error) error
}

// Config of a Group.
type Config struct {
	ID           uint64           // this replica's nonzero Raft ID; a replica that lost its log needs a new one
	Voters       []uint64         // voters of a new group; empty when joining
	Dir          string           // log directory; if "", changes are acknowledged once a majority has them in memory
	Space        *keyspace.Space  // must be empty; owned by the group afterwards
	Transport    Transport        // nil for a group of one
	Tick         time.Duration    // default 100 ms; an election starts after 10 to 20 ticks
	CompactBytes int64            // log bytes that trigger a snapshot, unless the state is larger; default 64 MiB
	Now          func() time.Time // the wall clock; default time.Now
	FixedSkew    func() bool      // reports whether a replica would ignore keyspace.SkewCommand; must not block; default false
	Log          *slog.Logger

	files   wal.Files
	segment int64 // size of the log's segments; 0: the default
}

// Group is one node's replica of a keyspace. It is safe for concurrent use.
type Group struct {
	cfg        Config
	began      time.Time
	core       *core
	disk       *disk
	end        context.CancelFunc
	running    sync.WaitGroup
	compacting bool
	drained    bool // run is waiting, and core has no work left
	batcher    batcher
	broken     error        // raft has panicked: nothing more is sent or written
	err        error        // why the replica stopped
	close      func() error // closes the disk

	isFresh, isLeader atomic.Bool
	leader            atomic.Uint64
	others            atomic.Int32
	backlog           atomic.Int32 // calls of Step in mail

	turn sync.Mutex // held while using core and batcher; run releases it only to wait

	mu     sync.Mutex
	closed bool
	mail   []func()
	inbox  []func()
	wake   chan struct{}
}

// Start opens a replica and loads what its disk holds.
func Start(cfg Config) (*Group, error) {
	if cfg.Tick == 0 {
		cfg.Tick = 100 * time.Millisecond
	}
	if cfg.CompactBytes == 0 {
		cfg.CompactBytes = 64 << 20
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.FixedSkew == nil {
		cfg.FixedSkew = func() bool { return false }
	}
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	g := &Group{cfg: cfg, began: time.Now(), wake: make(chan struct{}, 1), batcher: batcher{timer: time.NewTimer(0)}}
	mem := raft.NewMemoryStorage()
	logged, err := g.load(mem)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("start session store replica: %w", err), g.disk.close())
	}
	clock := &clock{wall: func() int64 { return cfg.Now().UnixMilli() }, monotonic: func() int64 { return time.Since(g.began).Milliseconds() }}
	clock.fixedSkew = cfg.FixedSkew
	if g.core, err = newCore(cfg.ID, rand.Uint64(), cfg.Space, mem, clock, raftLog{cfg.Log}); err != nil {
		return nil, errors.Join(fmt.Errorf("start session store replica: %w", err), g.disk.close())
	}
	g.core.logged, g.core.tail.least = logged, g.leastTail()
	g.close = sync.OnceValue(g.disk.close)
	ctx, end := context.WithCancel(context.Background())
	g.end = end
	g.running.Go(func() { g.run(ctx) })
	return g, nil
}

// load fills mem from disk, or bootstraps a new group. It returns the number of log bytes after the
// snapshot.
func (g *Group) load(mem *raft.MemoryStorage) (logged int64, err error) {
	if g.cfg.Dir != "" {
		var found *replay
		if g.disk, found, err = openDisk(g.cfg, g.leastTail(), mem); err != nil {
			return 0, err
		}
		if found != nil {
			return found.bytes, nil
		}
	}
	if len(g.cfg.Voters) == 0 {
		return 0, nil
	}
	meta := initialSnapshot(g.cfg.Voters)
	if g.disk != nil {
		snap, err := g.cfg.Space.Begin()
		if err != nil {
			return 0, err
		}
		if err := g.disk.saveSnapshot(meta, snap.Save); err != nil {
			return 0, err
		}
	}
	return 0, mem.ApplySnapshot(&raftpb.Snapshot{Metadata: meta})
}

func (g *Group) leastTail() int64 { return g.cfg.CompactBytes / 16 }

// initialSnapshot returns the snapshot metadata that a new group's log starts from.
func initialSnapshot(voters []uint64) *raftpb.SnapshotMetadata {
	return &raftpb.SnapshotMetadata{Index: new(uint64(1)), Term: new(uint64(1)), ConfState: &raftpb.ConfState{Voters: voters}}
}

// Close stops the replica. Submitted batches that were not applied fail. It is idempotent.
func (g *Group) Close() error {
	g.end()
	g.running.Wait()
	return g.close()
}

// post runs f on the group's goroutine. It reports false if the group has stopped.
func (g *Group) post(f func()) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		return false
	}
	if g.mail = append(g.mail, f); len(g.mail) == 1 {
		g.wakeUp()
	}
	return true
}

func (g *Group) wakeUp() {
	select {
	case g.wake <- struct{}{}:
	default:
	}
}

// borrow takes the turn if the group is running and has nothing to do. The caller can then do short
// work itself, which costs far less than waking another thread.
func (g *Group) borrow() bool {
	if !g.turn.TryLock() {
		return false
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	idle := g.drained && len(g.mail) == 0
	if !idle {
		g.turn.Unlock()
	}
	return idle
}

// giveBack sends what a borrower has produced, and leaves anything slow to run.
func (g *Group) giveBack() {
	defer g.turn.Unlock()
	if g.broken == nil {
		g.broken = g.core.work()
	}
	if g.broken != nil || len(g.core.write) > 0 || g.core.leader != g.Leader() || slices.ContainsFunc(g.core.send, isSnapshot) {
		g.drained = false
		g.wakeUp()
		return
	}
	g.sendAll()
}

func isSnapshot(m *raftpb.Message) bool { return m.GetType() == raftpb.MsgSnap }

func (g *Group) readMail() {
	g.mu.Lock()
	g.inbox, g.mail = g.mail, g.inbox[:0]
	g.mu.Unlock()
	for i, f := range g.inbox {
		f()
		g.inbox[i] = nil
	}
}

func (g *Group) run(ctx context.Context) {
	ticker := time.NewTicker(g.cfg.Tick)
	defer ticker.Stop()
	idle := time.NewTimer(0) // replaces ticker while the replica has nobody to talk to
	defer g.batcher.timer.Stop()
	g.turn.Lock()
	defer g.turn.Unlock()
	err := g.advance(ctx)
	for err == nil {
		ticks := ticker.C
		if g.core.idle() {
			ticks = nil
		}
		g.drained = true
		g.turn.Unlock()
		event := g.readMail
		select {
		case <-ctx.Done():
			err = ErrClosed
		case <-ticks:
			event = g.core.tick
		case <-idle.C:
			idle.Reset(pause.Aligned(idleTicks * g.cfg.Tick))
			if ticks == nil {
				event = g.core.tick
			}
		case <-g.wake:
		case <-g.batcher.timer.C:
		}
		g.turn.Lock()
		if g.drained = false; err == nil {
			event()
			err = g.advance(ctx)
		}
	}
	if !errors.Is(err, ErrClosed) {
		g.cfg.Log.Error("session store replica stopped", "replica", g.cfg.ID, "err", err)
	}
	g.isFresh.Store(false)
	g.isLeader.Store(false)
	g.mu.Lock()
	g.closed, g.err = true, err
	g.mu.Unlock()
	g.readMail()
	for _, b := range g.batcher.waiting {
		b.done(nil, ErrClosed)
	}
	g.core.stop()
}

// advance submits batches that are due and runs step, until no work is left.
func (g *Group) advance(ctx context.Context) error {
	if g.broken != nil {
		return g.broken
	}
	for {
		if err := g.step(ctx); err != nil {
			return err
		}
		round := g.batcher.take(time.Now())
		if len(round) == 0 {
			return nil
		}
		for _, b := range round {
			g.core.submit(b.data, func(replies [][]byte, err error) {
				g.batcher.completed(time.Now())
				b.done(replies, err)
			})
		}
	}
}

// step sends messages, writes to disk and reports the writes to core, until no work is left.
func (g *Group) step(ctx context.Context) error {
	for {
		if err := g.core.work(); err != nil {
			return err
		}
		g.isLeader.Store(g.core.leads())
		g.isFresh.Store(g.core.fresh())
		g.leader.Store(g.core.leader)
		g.others.Store(int32(len(g.core.conf.GetVoters()) / 2))
		for _, m := range g.core.send {
			if isSnapshot(m) {
				g.sendSnapshot(ctx, m)
			}
		}
		g.sendAll()
		writes := g.core.write
		if len(writes) == 0 {
			break
		}
		g.core.write = nil
		if err := g.disk.store(writes); err != nil {
			return err
		}
		for _, m := range writes {
			if err := g.core.stored(m); err != nil {
				return err
			}
		}
	}
	if g.disk != nil && g.core.logged > g.cfg.CompactBytes && !g.compacting && g.core.logged > g.stateSize() {
		g.compact()
	}
	return nil
}

// sendAll sends the queued messages, except for snapshots.
func (g *Group) sendAll() {
	if len(g.core.send) == 0 {
		return
	}
	byNode := map[uint64][]*raftpb.Message{}
	for _, m := range g.core.send {
		if !isSnapshot(m) {
			byNode[m.GetTo()] = append(byNode[m.GetTo()], m)
		}
	}
	g.core.send = nil
	for node, all := range byNode {
		g.cfg.Transport.Send(node, all)
	}
}

// begin starts a snapshot of the applied state.
func (g *Group) begin() (*keyspace.Snapshot, *raftpb.SnapshotMetadata, error) {
	c := g.core
	snap, err := g.cfg.Space.Begin()
	return snap, &raftpb.SnapshotMetadata{Index: new(c.applied), Term: new(c.appliedTerm), ConfState: c.conf}, err
}

// sendSnapshot sends the whole state to a replica that is too far behind.
func (g *Group) sendSnapshot(ctx context.Context, m *raftpb.Message) {
	to := m.GetTo()
	snap, meta, err := g.begin()
	if err != nil { // another snapshot is in progress; raft will retry
		g.core.rn.ReportSnapshot(to, raft.SnapshotFailure)
		return
	}
	g.running.Go(func() {
		defer snap.Abandon() // if nothing was sent
		m.Snapshot = &raftpb.Snapshot{Metadata: meta}
		status := raft.SnapshotFinish
		if err := g.cfg.Transport.SendSnapshot(ctx, to, m, snap.Save); err != nil {
			status = raft.SnapshotFailure
			g.cfg.Log.Debug("send snapshot of sessions", "to", to, "err", err)
		}
		g.post(func() { g.core.rn.ReportSnapshot(to, status) })
	})
}

// stateSize estimates the size of a snapshot. A log shorter than that is not compacted.
func (g *Group) stateSize() int64 {
	g.cfg.Space.Lock()
	defer g.cfg.Space.Unlock()
	return g.cfg.Space.Usage().Bytes
}

// compact takes a snapshot in the background and drops the log before it.
func (g *Group) compact() {
	snap, meta, err := g.begin()
	if err != nil {
		return
	}
	g.compacting = true
	g.core.logged = 0
	g.running.Go(func() {
		err := g.disk.saveSnapshot(meta, snap.Save)
		snap.Abandon() // Save may not have been reached
		g.post(func() {
			g.compacting = false
			if err == nil {
				err = g.drop(meta.GetIndex())
			}
			if err != nil && !errors.Is(err, keyspace.ErrAborted) {
				g.cfg.Log.Warn("take snapshot of sessions", "err", err)
			}
		})
	})
}

func (g *Group) drop(index uint64) error {
	hs, _, err := g.core.mem.InitialState()
	if err != nil {
		return err
	}
	g.disk.record(stateRecord, 0, hs.GetTerm(), hs.GetVote(), hs.GetCommit(), nil) // the only state record may be in a dropped segment
	if err := g.disk.log.Sync(); err != nil {
		return err
	}
	return g.disk.log.Drop(index)
}

// Submit proposes a batch of commands. See session.Log.
func (g *Group) Submit(data []byte, done func([][]byte, error)) {
	if g.borrow() {
		g.batcher.add(batch{data, done})
		due := g.batcher.due(time.Now())
		if g.turn.Unlock(); due {
			g.wakeUp()
		}
	} else if !g.post(func() { g.batcher.add(batch{data, done}) }) {
		done(nil, ErrClosed)
	}
}

// Read calls done once the Space holds all previously acknowledged writes, possibly before it returns.
func (g *Group) Read(done func(error)) {
	if g.borrow() {
		g.core.read(done)
		g.giveBack()
	} else if !g.post(func() { g.core.read(done) }) {
		done(ErrClosed)
	}
}

// Fresh reports whether the Space always holds all acknowledged writes, so that Read is not needed.
func (g *Group) Fresh() bool { return g.isFresh.Load() }

// Leads reports whether this replica leads.
func (g *Group) Leads() bool { return g.isLeader.Load() }

// Others returns the minimum number of other replicas that have each acknowledged write.
func (g *Group) Others() int { return int(g.others.Load()) }

// Time returns the group's time in ms at a moment that time.Now has returned.
func (g *Group) Time(at time.Time) int64 {
	return at.Sub(g.began).Milliseconds() + g.core.clock.offset.Load()
}

// Leader returns the replica that leads, 0 when none is known.
func (g *Group) Leader() uint64 { return g.leader.Load() }

// maxBacklog is the number of calls of Step that may wait for a replica, as when its disk hangs. Further messages are lost.
const maxBacklog = 1024

// Step processes messages from another node's Transport. It drops messages addressed to another ID,
// such as an earlier incarnation on this node, because raft does not check the recipient.
func (g *Group) Step(messages []*raftpb.Message) {
	if g.borrow() {
		if !slices.ContainsFunc(messages, g.core.mayApply) {
			g.receive(messages)
			g.giveBack()
			return
		}
		g.turn.Unlock()
	}
	if g.backlog.Load() < maxBacklog {
		g.backlog.Add(1)
		g.post(func() { g.backlog.Add(-1); g.receive(messages) })
	}
}

func (g *Group) receive(messages []*raftpb.Message) {
	defer func() {
		// Raft panics when the leader refers to entries that this replica acknowledged and lost. Other groups go on.
		switch p := recover().(type) {
		case nil:
		case raftPanic:
			g.broken = fmt.Errorf("%w: %s", ErrCorrupt, p)
		default:
			panic(p)
		}
	}()
	for _, m := range messages {
		if m.GetTo() == g.cfg.ID && g.broken == nil {
			_ = g.core.step(m)
		}
	}
}

// HandOff transfers leadership to another replica, which takes a round trip. It does nothing on a
// follower.
func (g *Group) HandOff(to uint64) {
	g.post(func() {
		if g.core.leads() { // on a follower, raft would forward the request to the leader
			g.core.rn.TransferLeader(to)
		}
	})
}

// Change proposes a membership change: adding a learner, promoting it by adding it as a voter, or
// removing a replica. The change is complete when Members shows it. The proposal may be lost and
// can be repeated.
func (g *Group) Change(kind raftpb.ConfChangeType, node uint64) {
	g.post(func() {
		_ = g.core.rn.ProposeConfChange(&raftpb.ConfChangeV2{ // may be lost like any proposal
			Changes: []*raftpb.ConfChangeSingle{{Type: kind.Enum(), NodeId: new(node)}},
		})
	})
}

// Failed returns the error that stopped the replica. It is nil while the replica runs and after
// Close.
func (g *Group) Failed() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if errors.Is(g.err, ErrClosed) {
		return nil
	}
	return g.err
}

// Member is a replica of a group.
type Member struct {
	ID      uint64
	Learner bool   // non-voting; has the state or is receiving it
	Behind  uint64 // lag in log entries, as known to the leader; 0 on followers
}

// Members calls f with the replicas known to this one, voters first, or with nil if it has stopped.
func (g *Group) Members(f func([]Member)) {
	if !g.post(func() { f(g.core.members()) }) {
		f(nil)
	}
}

var _ io.Closer = (*Group)(nil)
