// Package raftgroup replicates one key space over the nodes that hold it, with Raft: every acknowledged change is on a
// majority of them, and on their disks unless the group keeps none, before it is acknowledged. core decides, knowing
// neither time nor network nor disk; disk keeps; Group drives both with one goroutine.
//
//	Submit ─► core ─► messages to the others ─► the disk ─► committed ─► applied to the Space ─► replies
//
// The messages leave before the disk is written: the leader's disk is no slower than the others'. While one write is under
// way whatever arrives becomes the next, together with what those send who have just been answered (gather).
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
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/wal"
)

// Transport sends messages to another node's replica of the same group. It may lose, repeat and reorder them; it must not
// block, and must not change or share the messages.
type Transport interface {
	Send(node uint64, messages []*raftpb.Message)
	// SendSnapshot sends a message whose snapshot lacks its data, with what save writes for that. It returns once it has arrived, or may
	// have. An error means that it has not: another is taken later.
	SendSnapshot(ctx context.Context, node uint64, message *raftpb.Message, save func(io.Writer) error) error
}

// Config of a Group.
type Config struct {
	ID        uint64          // of this node's replica; not 0. One that has forgotten its log must come back under another
	Voters    []uint64        // of a group that begins; empty for a replica that joins one
	Dir       string          // where the log is kept; "" keeps none: a change is acknowledged when a majority has it in memory
	Space     *keyspace.Space // empty; the group's from then on
	Transport Transport       // nil for a group of one
	Tick      time.Duration   // 100 ms; an election begins after 10 to 20
	Cut       int64           // bytes of log after which a snapshot is taken, if the state is no larger; 64 MiB
	Now       func() time.Time
	Log       *slog.Logger

	files   wal.Files
	segment int64 // size of the log's segments; 0: the default
}

// Group is one node's replica of a key space. Safe for concurrent use.
type Group struct {
	cfg     Config
	core    *core
	disk    *disk
	end     context.CancelFunc
	running sync.WaitGroup
	cutting bool
	gather  gather
	broken  error        // raft has panicked: nothing more is sent or written
	err     error        // why it ended
	close   func() error // of the disk

	isFresh, isLeader atomic.Bool
	leader            atomic.Uint64
	others            atomic.Int32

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
	if cfg.Cut == 0 {
		cfg.Cut = 64 << 20
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	g := &Group{cfg: cfg, wake: make(chan struct{}, 1), gather: gather{timer: time.NewTimer(0)}}
	mem := raft.NewMemoryStorage()
	logged, err := g.load(mem)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("start replica of sessions: %w", err), g.disk.close())
	}
	now := func() int64 { return cfg.Now().UnixMilli() }
	if g.core, err = newCore(cfg.ID, rand.Uint64(), cfg.Space, mem, now, raftLog{cfg.Log}); err != nil {
		return nil, errors.Join(fmt.Errorf("start replica of sessions: %w", err), g.disk.close())
	}
	g.core.logged, g.core.tail.least = logged, g.leastTail()
	g.close = sync.OnceValue(g.disk.close)
	ctx, end := context.WithCancel(context.Background())
	g.end = end
	g.running.Go(func() { g.run(ctx) })
	return g, nil
}

// load fills mem from the disk, or with the begin of a new group, and returns how many bytes of log there are behind the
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
	meta := beginning(g.cfg.Voters)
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

func (g *Group) leastTail() int64 { return g.cfg.Cut / 16 }

// beginning is what the log of a new group begins after.
func beginning(voters []uint64) *raftpb.SnapshotMetadata {
	return &raftpb.SnapshotMetadata{Index: new(uint64(1)), Term: new(uint64(1)), ConfState: &raftpb.ConfState{Voters: voters}}
}

// Close ends the replica. What was submitted and not applied ends with an error. It may be called twice.
func (g *Group) Close() error {
	g.end()
	g.running.Wait()
	return g.close()
}

// post has the group's goroutine run f, or reports false: it has ended.
func (g *Group) post(f func()) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		return false
	}
	if g.mail = append(g.mail, f); len(g.mail) == 1 {
		select {
		case g.wake <- struct{}{}:
		default:
		}
	}
	return true
}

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
	defer g.gather.timer.Stop()
	err := g.advance(ctx)
	for err == nil {
		select {
		case <-ctx.Done():
			err = ErrClosed
			continue
		case <-ticker.C:
			g.core.tick()
		case <-g.wake:
			g.readMail()
		case <-g.gather.timer.C:
		}
		err = g.advance(ctx)
	}
	if !errors.Is(err, ErrClosed) {
		g.cfg.Log.Error("replica of sessions ends", "replica", g.cfg.ID, "err", err)
	}
	g.isFresh.Store(false)
	g.isLeader.Store(false)
	g.mu.Lock()
	g.closed, g.err = true, err
	g.mu.Unlock()
	g.readMail()
	for _, b := range g.gather.waiting {
		b.done(nil, ErrClosed)
	}
	g.core.stop()
}

// advance hands in what is to be, and does what there is to do, until nothing is left.
func (g *Group) advance(ctx context.Context) error {
	if g.broken != nil {
		return g.broken
	}
	for {
		if err := g.step(ctx); err != nil {
			return err
		}
		lot := g.gather.take(time.Now())
		if len(lot) == 0 {
			return nil
		}
		for _, b := range lot {
			g.core.submit(b.data, func(replies [][]byte, err error) {
				g.gather.answered(time.Now())
				b.done(replies, err)
			})
		}
	}
}

// step does all there is to do: sends, then writes, then tells core what was written, until nothing is left.
func (g *Group) step(ctx context.Context) error {
	for {
		if err := g.core.work(); err != nil {
			return err
		}
		g.isLeader.Store(g.core.leads())
		g.isFresh.Store(g.core.fresh())
		g.leader.Store(g.core.leader)
		g.others.Store(int32(len(g.core.conf.GetVoters()) / 2))
		g.sendAll(ctx)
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
	if g.disk != nil && g.core.logged > g.cfg.Cut && !g.cutting && g.core.logged > g.held() {
		g.cut()
	}
	return nil
}

func (g *Group) sendAll(ctx context.Context) {
	if len(g.core.send) == 0 {
		return
	}
	byNode := map[uint64][]*raftpb.Message{}
	for _, m := range g.core.send {
		if m.GetType() == raftpb.MsgSnap {
			g.sendSnapshot(ctx, m)
			continue
		}
		byNode[m.GetTo()] = append(byNode[m.GetTo()], m)
	}
	g.core.send = nil
	for node, all := range byNode {
		g.cfg.Transport.Send(node, all)
	}
}

// begin begins a snapshot of what is applied now.
func (g *Group) begin() (*keyspace.Snapshot, *raftpb.SnapshotMetadata, error) {
	c := g.core
	snap, err := g.cfg.Space.Begin()
	return snap, &raftpb.SnapshotMetadata{Index: new(c.applied), Term: new(c.appliedTerm), ConfState: c.conf}, err
}

// sendSnapshot sends a replica that is too far behind the whole state.
func (g *Group) sendSnapshot(ctx context.Context, m *raftpb.Message) {
	to := m.GetTo()
	snap, meta, err := g.begin()
	if err != nil { // another is being taken: raft asks again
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

// held is how large a snapshot would be, about: one is not written for a log that is shorter.
func (g *Group) held() int64 {
	g.cfg.Space.Lock()
	defer g.cfg.Space.Unlock()
	return g.cfg.Space.Usage().Bytes
}

// cut takes a snapshot beside the traffic and drops the log before it.
func (g *Group) cut() {
	snap, meta, err := g.begin()
	if err != nil {
		return
	}
	g.cutting = true
	g.core.logged = 0
	g.running.Go(func() {
		err := g.disk.saveSnapshot(meta, snap.Save)
		snap.Abandon() // Save may not have been reached
		g.post(func() {
			g.cutting = false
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
	g.disk.record(stateRecord, 0, hs.GetTerm(), hs.GetVote(), hs.GetCommit(), nil) // the only one may be in what is dropped
	if err := g.disk.log.Sync(); err != nil {
		return err
	}
	return g.disk.log.Drop(index)
}

// Submit hands in a batch of commands; see session.Log.
func (g *Group) Submit(data []byte, done func([][]byte, error)) {
	if !g.post(func() { g.gather.add(batch{data, done}) }) {
		done(nil, ErrClosed)
	}
}

// Read calls done when the Space holds all that was acknowledged before.
func (g *Group) Read(done func(error)) {
	if !g.post(func() { g.core.read(done) }) {
		done(ErrClosed)
	}
}

// Fresh reports whether the Space always holds all that was acknowledged.
func (g *Group) Fresh() bool { return g.isFresh.Load() }

// Leads reports whether this replica leads.
func (g *Group) Leads() bool { return g.isLeader.Load() }

// Others returns how many other replicas have, at the least, what was acknowledged.
func (g *Group) Others() int { return int(g.others.Load()) }

// Ahead returns how many ms the leader's clock is ahead of this node's.
func (g *Group) Ahead() int64 { return g.core.ahead.Load() }

// Leader returns the replica that leads, 0 when none is known.
func (g *Group) Leader() uint64 { return g.leader.Load() }

// Step takes messages that another node's Transport sent. Those for another replica than this, such as one that was on its node before,
// are lost: raft would take them for its own.
func (g *Group) Step(messages []*raftpb.Message) {
	g.post(func() {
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
	})
}

// HandOff asks another replica to lead. It takes a round trip, and does nothing on a replica that does not lead.
func (g *Group) HandOff(to uint64) {
	g.post(func() {
		if g.core.leads() { // else raft would ask the leader to
			g.core.rn.TransferLeader(to)
		}
	})
}

// Change proposes a change of the group's members: learners are added, become voters when they are added as such, and
// either may be removed. It is done when Members shows it; it may be lost, and be proposed again.
func (g *Group) Change(kind raftpb.ConfChangeType, node uint64) {
	g.post(func() {
		_ = g.core.rn.ProposeConfChange(&raftpb.ConfChangeV2{ // lost like any proposal
			Changes: []*raftpb.ConfChangeSingle{{Type: kind.Enum(), NodeId: new(node)}},
		})
	})
}

// Failed returns why the replica has ended, unless it was closed; nil while it goes on.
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
	Learner bool   // it has the state, or is about to get it, and no vote
	Behind  uint64 // entries of the log that the leader does not know it to have; 0 at another replica than the leader
}

// Members calls f with the group's replicas, the voters first, as far as this replica knows; with none when it has ended.
func (g *Group) Members(f func([]Member)) {
	if !g.post(func() { f(g.core.members()) }) {
		f(nil)
	}
}

var _ io.Closer = (*Group)(nil)
