package raftgroup

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"sync/atomic"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/holdfast/holdfast/internal/session/keyspace"
)

// Ticks of the group's clock.
const (
	electionTicks = 10
	repeatTicks   = 5  // before a batch or a read that was not answered is handed in again; twice as many after each time
	patienceTicks = 50 // before a client is told that it was not
)

// Errors as clients see them. At TRYAGAIN clients repeat the command by themselves: it was not executed, and will not be.
var (
	ErrUnknown  = errors.New("UNKNOWN the store lost its leader: the command may have been executed, or may yet be")
	ErrNoLeader = errors.New("TRYAGAIN the store has no leader")
	ErrBusy     = errors.New("TRYAGAIN too many commands wait for the store")
	ErrClosed   = errors.New("TRYAGAIN the store is closed here")
)

// maxPending is how many bytes of batches may wait.
const maxPending = 64 << 20

// maxUncommitted is how many bytes a leader's log may have that are not committed. Batches that wait are proposed again and again.
const maxUncommitted = 2 * maxPending

// core is the replica of one group without time, network and disk: it is told what happened and says what is to be sent and
// what written. One goroutine has it.
type core struct {
	id    uint64
	space *keyspace.Space
	now   func() int64 // ms since 1970
	rn    *raft.RawNode
	mem   *raft.MemoryStorage
	conf  *raftpb.ConfState

	applied, appliedTerm uint64
	leader, term         uint64
	ahead                atomic.Int64 // ms that the leader's clock is ahead of this node's
	logged               int64        // bytes applied since the log was last cut
	tail                 tail

	origin, sequence uint64
	pending          []*proposal
	pendingBytes     int
	repeatAt         int // in ticks: when pending is handed in again, if nothing is applied until then
	repeatAfter      int

	ticks     int
	asked     uint64 // the last read request
	queued    []read // not asked for yet
	asking    []read // asked for
	askedAt   int
	confirmed []read

	send  []*raftpb.Message // to other nodes
	write []*raftpb.Message // MsgStorageAppend, in order
}

// proposal is a batch of this node that has not been applied yet.
type proposal struct {
	sequence uint64
	data     []byte
	done     func([][]byte, error)
	since    int
	offered  bool // a leader may have it
}

type read struct {
	done  func(error)
	index uint64
	since int
}

func newCore(id, origin uint64, space *keyspace.Space, mem *raft.MemoryStorage, now func() int64, log raft.Logger) (*core, error) {
	_, conf, err := mem.InitialState()
	if err != nil {
		return nil, err
	}
	snap, err := mem.Snapshot()
	if err != nil {
		return nil, err
	}
	c := &core{
		id: id, origin: origin, space: space, mem: mem, now: now, conf: conf,
		applied: snap.GetMetadata().GetIndex(), appliedTerm: snap.GetMetadata().GetTerm(),
	}
	c.rn, err = raft.NewRawNode(&raft.Config{
		ID: id, ElectionTick: electionTicks, HeartbeatTick: 1, Storage: mem, Applied: c.applied, AsyncStorageWrites: true,
		MaxSizePerMsg: 1 << 20, MaxCommittedSizePerReady: 4 << 20, MaxInflightMsgs: 256, CheckQuorum: true, PreVote: true, Logger: log,
		MaxUncommittedEntriesSize: maxUncommitted,
	})
	if v := conf.GetVoters(); err == nil && len(v) == 1 && v[0] == id {
		err = c.rn.Campaign() // nobody else could
	}
	return c, err
}

func (c *core) leads() bool { return c.leader == c.id }

// alone reports whether this replica decides without others.
func (c *core) alone() bool {
	return c.leads() && len(c.conf.GetVoters()) == 1 && len(c.conf.GetVotersOutgoing()) == 0
}

// fresh reports whether reads need no word from others: what was acknowledged before a crash is applied, too.
func (c *core) fresh() bool { return c.alone() && c.appliedTerm == c.term }

func (c *core) tick() {
	c.ticks++
	c.rn.Tick()
	if len(c.pending) > 0 && c.ticks >= c.repeatAt {
		c.repeat()
		c.await(2 * c.repeatAfter)
	}
	for _, p := range c.pending {
		if p.done != nil && c.ticks-p.since > patienceTicks {
			p.done(nil, c.giveUp(p))
			p.done = nil
		}
	}
	if len(c.asking) > 0 && c.ticks-c.askedAt >= repeatTicks {
		c.queued, c.asking = append(c.asking, c.queued...), nil
	}
	if len(c.asking) == 0 { // also those that waited for a space that was to be fresh, when others came to vote
		c.ask()
	}
	c.queued = c.impatient(c.queued)
	c.asking = c.impatient(c.asking)
}

// giveUp returns what to tell the client of a batch that was not answered in time. Where no leader can have it, it never will be
// executed: an empty one takes its number.
func (c *core) giveUp(p *proposal) error {
	if p.offered {
		return ErrUnknown
	}
	empty := keyspace.AppendBatch(nil, c.origin, p.sequence)
	c.pendingBytes -= len(p.data) - len(empty)
	p.data = empty
	return ErrNoLeader
}

func (c *core) impatient(reads []read) []read {
	for len(reads) > 0 && c.ticks-reads[0].since > patienceTicks {
		reads[0].done(ErrNoLeader)
		reads = reads[1:]
	}
	return reads
}

// submit hands in a batch, whose origin and sequence are filled in here.
func (c *core) submit(data []byte, done func([][]byte, error)) {
	if c.pendingBytes+len(data) > maxPending {
		done(nil, ErrBusy)
		return
	}
	if len(c.pending) == 0 {
		c.await(repeatTicks)
	}
	c.sequence++
	keyspace.Number(data, c.origin, c.sequence)
	p := &proposal{sequence: c.sequence, data: data, done: done, since: c.ticks}
	c.pending = append(c.pending, p)
	c.pendingBytes += len(data)
	c.propose(p, p.data)
}

// propose offers data, which is p's, to the log. It may be lost; it is repeated until it was applied.
func (c *core) propose(p *proposal, data []byte) {
	err := c.step(&raftpb.Message{
		Type: raftpb.MsgProp.Enum(), From: new(c.id), Entries: []*raftpb.Entry{{Data: data}},
	})
	p.offered = p.offered || !errors.Is(err, raft.ErrProposalDropped)
}

// await gives what is pending so many ticks before it is handed in again: a store that is slow would only get slower by what
// is repeated.
func (c *core) await(ticks int) {
	c.repeatAfter = min(ticks, patienceTicks)
	c.repeatAt = c.ticks + c.repeatAfter
}

// repeat hands in again, in order, what was not applied. Each may be in the log already: then it is not applied twice.
func (c *core) repeat() {
	for _, p := range c.pending {
		c.propose(p, append([]byte(nil), p.data...))
	}
}

// step takes a message of another node, or of this one. The leader stamps what is proposed with its time. What raft refuses, with
// an error, is lost like a message on the way, and repeated like one.
func (c *core) step(m *raftpb.Message) error {
	if m.GetType() == raftpb.MsgProp && c.rn.BasicStatus().RaftState == raft.StateLeader {
		for _, e := range m.GetEntries() {
			if e.GetType() == raftpb.EntryNormal && len(e.GetData()) >= 8 {
				keyspace.Stamp(e.GetData(), c.now())
			}
		}
	}
	err := c.rn.Step(m)
	if at := m.GetRejectHint(); at != 0 && telling(m) && m.GetFrom() == c.rn.BasicStatus().Lead {
		c.ahead.Store(int64(at) - c.now())
	}
	return err
}

// telling reports whether m is one that leaders tell their time with, in a field that raft has no use for there. Former versions tell
// none. Who asks before a read hears it after all that was answered before: what had expired then has expired for the read, too.
func telling(m *raftpb.Message) bool {
	return m.GetType() == raftpb.MsgHeartbeat || m.GetType() == raftpb.MsgReadIndexResp
}

// read calls done when the space holds all that was acknowledged before.
func (c *core) read(done func(error)) {
	if c.fresh() {
		done(nil)
		return
	}
	c.queued = append(c.queued, read{done: done, since: c.ticks})
	if len(c.asking) == 0 {
		c.ask()
	}
}

// ask asks for all reads that are queued at once. Where there is nobody to ask they wait until the space is fresh.
func (c *core) ask() {
	if len(c.queued) == 0 || c.alone() {
		return
	}
	c.asked++
	c.asking, c.queued, c.askedAt = c.queued, nil, c.ticks
	c.rn.ReadIndex(binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(nil, c.origin), c.asked))
}

func (c *core) answered(rs raft.ReadState) {
	if len(rs.RequestCtx) != 16 || binary.LittleEndian.Uint64(rs.RequestCtx) != c.origin ||
		binary.LittleEndian.Uint64(rs.RequestCtx[8:]) != c.asked {
		return
	}
	for _, r := range c.asking {
		r.index = rs.Index
		c.confirmed = append(c.confirmed, r)
	}
	c.asking = nil
	c.ask()
}

func (c *core) serveReads() {
	if c.fresh() {
		for _, r := range c.queued {
			r.done(nil)
		}
		c.queued = nil
	}
	left := c.confirmed[:0]
	for _, r := range c.confirmed {
		if r.index <= c.applied {
			r.done(nil)
		} else {
			left = append(left, r)
		}
	}
	c.confirmed = left
}

// work does all that can be done now: applies what is committed, and collects in send and write what is to be done
// outside. It reports an error when the state machine cannot go on.
func (c *core) work() error {
	for c.rn.HasReady() {
		rd := c.rn.Ready()
		if rd.SoftState != nil {
			c.follow(rd.SoftState.Lead)
		}
		for _, m := range rd.Messages {
			switch m.GetTo() {
			case raft.LocalAppendThread:
				c.write = append(c.write, m)
			case raft.LocalApplyThread:
				if err := c.apply(m.GetEntries()); err != nil {
					return err
				}
				c.respond(m)
			default:
				if telling(m) {
					m.RejectHint = new(uint64(c.now()))
				}
				c.send = append(c.send, m)
			}
		}
		for _, rs := range rd.ReadStates {
			c.answered(rs)
		}
	}
	c.serveReads()
	return nil
}

// follow notes who leads. A new leader is given what the last one may have lost.
func (c *core) follow(leader uint64) {
	changed := leader != c.leader && leader != raft.None
	c.leader, c.term = leader, c.rn.BasicStatus().GetTerm()
	if c.leads() {
		c.ahead.Store(0)
	}
	if changed {
		c.repeat()
		c.queued, c.asking = append(c.asking, c.queued...), nil
		c.ask()
	}
}

func (c *core) respond(m *raftpb.Message) {
	for _, r := range m.GetResponses() {
		if r.GetTo() == c.id {
			_ = c.step(r)
		} else {
			c.send = append(c.send, r)
		}
	}
}

// stored is to be called when a message of write is on the disk.
func (c *core) stored(m *raftpb.Message) error {
	if snap := m.GetSnapshot(); snap != nil && !raft.IsEmptySnap(snap) {
		if err := c.mem.ApplySnapshot(&raftpb.Snapshot{Metadata: snap.GetMetadata()}); err != nil {
			return fmt.Errorf("store snapshot: %w", err)
		}
		if err := c.install(snap); err != nil {
			return err
		}
	}
	if err := c.mem.Append(m.GetEntries()); err != nil {
		return fmt.Errorf("store entries: %w", err)
	}
	if hs := hardState(m); hs != nil {
		if err := c.mem.SetHardState(hs); err != nil {
			return fmt.Errorf("store state: %w", err)
		}
	}
	c.respond(m)
	return nil
}

// hardState is the part of a message to the disk that is not about entries, or nil.
func hardState(m *raftpb.Message) *raftpb.HardState {
	if m.GetTerm() == 0 && m.GetVote() == 0 && m.GetCommit() == 0 {
		return nil
	}
	return &raftpb.HardState{Term: new(m.GetTerm()), Vote: new(m.GetVote()), Commit: new(m.GetCommit())}
}

// install replaces the state by a snapshot of another node.
func (c *core) install(snap *raftpb.Snapshot) error {
	c.space.Lock()
	err := c.space.Load(newReader(snap.GetData()))
	last := c.space.LastOf(c.origin)
	c.space.Unlock()
	if err != nil {
		return err
	}
	c.applied, c.appliedTerm = snap.GetMetadata().GetIndex(), snap.GetMetadata().GetTerm()
	c.conf = snap.GetMetadata().GetConfState()
	for len(c.pending) > 0 && c.pending[0].sequence <= last {
		c.finish(nil, ErrUnknown) // it was applied, but what the reply was only others know
	}
	return nil
}

func (c *core) apply(entries []*raftpb.Entry) error {
	for _, e := range entries {
		if e.GetIndex() <= c.applied {
			continue
		}
		if err := c.applyOne(e); err != nil {
			return fmt.Errorf("apply entry %d: %w", e.GetIndex(), err)
		}
		c.applied, c.appliedTerm = e.GetIndex(), e.GetTerm()
		c.logged += sizeOf(e)
		if err := c.trim(sizeOf(e)); err != nil {
			return fmt.Errorf("trim the log at entry %d: %w", e.GetIndex(), err)
		}
	}
	return nil
}

// trim forgets the log that nobody is likely to need, after so many bytes more were applied.
func (c *core) trim(size int64) error {
	c.space.Lock()
	drop := c.tail.add(c.applied, size, c.space)
	c.space.Unlock()
	if drop == 0 {
		return nil
	}
	if _, err := c.mem.CreateSnapshot(c.applied, c.conf, nil); err != nil && !errors.Is(err, raft.ErrSnapOutOfDate) {
		return err
	}
	if err := c.mem.Compact(drop); err != nil && !errors.Is(err, raft.ErrCompacted) {
		return err
	}
	return nil
}

func (c *core) applyOne(e *raftpb.Entry) error {
	switch {
	case e.GetType() == raftpb.EntryConfChangeV2:
		var change raftpb.ConfChangeV2
		if err := unmarshal(e.GetData(), &change); err != nil {
			return err
		}
		c.conf = c.rn.ApplyConfChange(&change)
		return nil
	case len(e.GetData()) == 0:
		return nil
	}
	data := e.GetData()
	mine := len(c.pending) > 0 && keyspace.IsNumbered(data, c.origin, c.pending[0].sequence)
	var replies []byte
	var ends []int
	var keep func([]byte)
	if mine && c.pending[0].done != nil {
		keep = func(reply []byte) {
			replies = append(replies, reply...)
			ends = append(ends, len(replies))
		}
	}
	c.space.Lock()
	_, err := c.space.Apply(data, keep)
	c.space.Unlock()
	if err != nil {
		return err
	}
	if mine {
		c.finish(split(replies, ends), nil)
	}
	return nil
}

func split(all []byte, ends []int) [][]byte {
	out := make([][]byte, len(ends))
	from := 0
	for i, end := range ends {
		out[i] = all[from:end:end]
		from = end
	}
	return out
}

// finish takes the first pending batch off.
func (c *core) finish(replies [][]byte, err error) {
	c.await(repeatTicks)
	p := c.pending[0]
	c.pending[0] = nil
	c.pending = c.pending[1:]
	c.pendingBytes -= len(p.data)
	if p.done != nil {
		p.done(replies, err)
	}
}

// stop tells all who wait that nothing will come.
func (c *core) stop() {
	for len(c.pending) > 0 {
		c.finish(nil, ErrUnknown)
	}
	for _, r := range append(append(c.confirmed, c.asking...), c.queued...) {
		r.done(ErrClosed)
	}
	c.confirmed, c.asking, c.queued = nil, nil, nil
}

// members are the replicas of the group, and how far behind the leader, if it is this one, knows them to be.
func (c *core) members() []Member {
	status := c.rn.Status()
	last, err := c.mem.LastIndex()
	if err != nil {
		last = c.applied
	}
	var all []Member
	for _, id := range c.conf.GetVoters() {
		all = append(all, Member{ID: id})
	}
	for _, id := range c.conf.GetLearners() {
		all = append(all, Member{ID: id, Learner: true})
	}
	for i, m := range all {
		switch p, ok := status.Progress[m.ID]; {
		case ok && p.Match == 0:
			all[i].Behind = math.MaxUint64 // nothing was heard of it: however short the log, it has not what was before
		case ok && p.Match < last:
			all[i].Behind = last - p.Match
		}
	}
	return all
}
