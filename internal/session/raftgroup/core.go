package raftgroup

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/holdfast/holdfast/internal/session/keyspace"
)

// Timeouts, in ticks.
const (
	electionTicks = 10
	repeatTicks   = 5  // before a pending batch or read is retried; doubles with each retry of a batch
	idleTicks     = 5  // that pass for each one that an idle replica counts
	timeoutTicks  = 50 // before the client gets an error
)

// Errors returned to clients. TRYAGAIN means that the command was not and will not be executed, so
// clients retry it automatically.
var (
	ErrUnknown  = errors.New("UNKNOWN the store lost its leader: the command may have been executed, or may yet be")
	ErrNoLeader = errors.New("TRYAGAIN the store has no leader")
	ErrBusy     = errors.New("TRYAGAIN too many commands wait for the store")
	ErrClosed   = errors.New("TRYAGAIN the store is closed here")
)

// maxPending limits the bytes of pending batches.
const maxPending = 64 << 20

// maxUncommitted limits the uncommitted bytes in a leader's log. Pending batches are proposed
// repeatedly and would otherwise pile up.
const maxUncommitted = 2 * maxPending

// core is the logic of one replica, without timers, network or disk. It receives events and queues
// the messages to send and write. It is used by one goroutine at a time.
type core struct {
	id    uint64
	space *keyspace.Space
	clock *clock
	rn    *raft.RawNode
	mem   *raft.MemoryStorage
	conf  *raftpb.ConfState

	applied, appliedTerm uint64
	leader, term         uint64
	logged               int64 // bytes applied since the last compaction, and more for slow commands
	tail                 tail
	worked               int // see share

	origin, sequence uint64
	pending          []*proposal
	unproposed       []*proposal // the end of pending
	pendingBytes     int
	repeatAt         int // tick at which pending is proposed again, if nothing is applied before
	repeatAfter      int

	ticks     int
	hurried   int    // ticks that hurryElection has sped up since there was a leader
	asked     uint64 // number of the last ReadIndex request
	queued    []read // waiting for the next ReadIndex request
	asking    []read // covered by the request in flight
	askedAt   int
	confirmed []read
	beating   bool   // the heartbeats of the last tick are not sent yet
	partner   uint64 // on the leader, the first voter to answer a heartbeat since the last tick

	lastAck    [2]uint64            // term and index
	lastAppend map[uint64][2]uint64 // by replica: the leader's term and the index that its last entries followed, since the last tick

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

func newCore(id, origin uint64, space *keyspace.Space, mem *raft.MemoryStorage, clock *clock, log raft.Logger) (*core, error) {
	_, conf, err := mem.InitialState()
	if err != nil {
		return nil, err
	}
	snap, err := mem.Snapshot()
	if err != nil {
		return nil, err
	}
	c := &core{
		id: id, origin: origin, space: space, mem: mem, clock: clock, conf: conf,
		lastAppend: map[uint64][2]uint64{},
		applied:    snap.GetMetadata().GetIndex(), appliedTerm: snap.GetMetadata().GetTerm(),
	}
	last, _ := c.spaceClock()
	c.setTime(last)
	clock.walls = map[uint64]reading{}
	c.rn, err = raft.NewRawNode(&raft.Config{
		ID: id, ElectionTick: electionTicks, HeartbeatTick: 1, Storage: mem, Applied: c.applied, AsyncStorageWrites: true,
		MaxSizePerMsg: 1 << 20, MaxCommittedSizePerReady: 4 << 20, MaxInflightMsgs: 256, CheckQuorum: true, PreVote: true, Logger: log,
		MaxUncommittedEntriesSize: maxUncommitted,
	})
	if v := conf.GetVoters(); err == nil && len(v) == 1 && v[0] == id {
		err = c.rn.Campaign() // the only voter
	}
	return c, err
}

func (c *core) leads() bool { return c.leader == c.id }

// alone reports whether this replica is the leader and the only voter.
func (c *core) alone() bool {
	return c.leads() && len(c.conf.GetVoters()) == 1 && len(c.conf.GetVotersOutgoing()) == 0
}

// fresh reports whether reads need no ReadIndex request: the replica is alone and has applied
// everything acknowledged before a crash.
func (c *core) fresh() bool { return c.alone() && c.appliedTerm == c.term }

func (c *core) tick() {
	c.ticks++
	c.partner, c.beating = raft.None, true
	clear(c.lastAppend)
	c.rn.Tick()
	c.hurryElection()
	c.steer()
	if len(c.pending) > 0 && c.ticks >= c.repeatAt {
		c.repeat()
		c.scheduleRetry(2 * c.repeatAfter)
	}
	for _, p := range c.pending {
		if p.done != nil && c.ticks-p.since > timeoutTicks {
			p.done(nil, c.giveUp(p))
			p.done = nil
		}
	}
	if len(c.asking) > 0 && c.ticks-c.askedAt >= repeatTicks {
		c.queued, c.asking = append(c.asking, c.queued...), nil
	}
	if len(c.asking) == 0 { // includes reads that were waiting for fresh when other voters joined
		c.requestReadIndex()
	}
	c.queued = c.expireReads(c.queued)
	c.asking = c.expireReads(c.asking)
}

// hurryElection makes a candidate's time run four times as fast, so that a split vote does not double the
// outage. It stops after electionTicks, because votes on slow disks need the full timeout.
func (c *core) hurryElection() {
	if c.leader != raft.None {
		c.hurried = 0
	} else if c.hurried < electionTicks && c.rn.BasicStatus().RaftState != raft.StateFollower {
		c.hurried++
		for range 3 {
			c.rn.Tick()
		}
	}
}

// giveUp returns the error for a batch that timed out. If no leader can have the batch, an empty
// batch takes over its sequence number, so it is never executed.
func (c *core) giveUp(p *proposal) error {
	if p.offered {
		return ErrUnknown
	}
	empty := keyspace.AppendBatch(nil, c.origin, p.sequence)
	c.pendingBytes -= len(p.data) - len(empty)
	p.data = empty
	return ErrNoLeader
}

func (c *core) expireReads(reads []read) []read {
	for len(reads) > 0 && c.ticks-reads[0].since > timeoutTicks {
		reads[0].done(ErrNoLeader)
		reads = reads[1:]
	}
	return reads
}

// submit fills in a batch's origin and sequence, and queues it for work to propose.
func (c *core) submit(data []byte, done func([][]byte, error)) {
	if c.pendingBytes+len(data) > maxPending {
		done(nil, ErrBusy)
		return
	}
	if len(c.pending) == 0 {
		c.scheduleRetry(repeatTicks)
	}
	c.sequence++
	keyspace.Number(data, c.origin, c.sequence)
	p := &proposal{sequence: c.sequence, data: data, done: done, since: c.ticks}
	c.pending = append(c.pending, p)
	c.pendingBytes += len(data)
	c.unproposed = append(c.unproposed, p)
}

// propose proposes batches in one message. A proposal may be lost, so it is repeated until it is applied.
func (c *core) propose(all ...*proposal) {
	m := &raftpb.Message{Type: raftpb.MsgProp.Enum(), From: new(c.id)}
	for _, p := range all {
		data := p.data
		if p.offered { // the log may hold it, and step writes to it
			data = slices.Clone(data)
		}
		m.Entries = append(m.Entries, &raftpb.Entry{Data: data})
	}
	if !errors.Is(c.step(m), raft.ErrProposalDropped) {
		for _, p := range all {
			p.offered = true
		}
	}
}

// scheduleRetry sets the delay before pending batches are proposed again. Early retries would only
// slow down a slow store further.
func (c *core) scheduleRetry(ticks int) {
	c.repeatAfter = min(ticks, timeoutTicks)
	c.repeatAt = c.ticks + c.repeatAfter
}

// repeat proposes all pending batches again, in order. Duplicates in the log are applied only once.
func (c *core) repeat() {
	for _, p := range c.pending {
		c.propose(p)
	}
	c.unproposed = nil
}

// step processes a message from this or another node. The leader stamps proposals with the time. A
// message that raft rejects counts as lost in transit and is retried the same way.
func (c *core) step(m *raftpb.Message) error {
	if c.awaitsTime(m) {
		return raft.ErrProposalDropped
	}
	if m.GetType() == raftpb.MsgProp && c.rn.BasicStatus().RaftState == raft.StateLeader {
		for _, e := range m.GetEntries() {
			if e.GetType() == raftpb.EntryNormal && len(e.GetData()) >= 8 {
				keyspace.Stamp(e.GetData(), c.now())
			}
		}
	}
	if m.GetType() == raftpb.MsgReadIndex && c.answerRead(m) {
		return nil
	}
	if m.GetType() == raftpb.MsgHeartbeatResp && c.partner == raft.None && c.quorumWith(m.GetFrom()) {
		c.partner = m.GetFrom()
	}
	err := c.rn.Step(m)
	c.readClock(m)
	return err
}

// read calls done once the keyspace holds all previously acknowledged writes.
func (c *core) read(done func(error)) {
	if c.fresh() {
		done(nil)
		return
	}
	c.queued = append(c.queued, read{done: done, since: c.ticks})
	if len(c.asking) == 0 {
		c.requestReadIndex()
	}
}

// requestReadIndex sends one ReadIndex request for all queued reads. On a sole voter they wait
// until it is fresh instead.
func (c *core) requestReadIndex() {
	if len(c.queued) == 0 || c.alone() {
		return
	}
	c.asked++
	c.asking, c.queued, c.askedAt = c.queued, nil, c.ticks
	c.rn.ReadIndex(binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(nil, c.origin), c.asked))
}

func (c *core) handleReadState(rs raft.ReadState) {
	if len(rs.RequestCtx) != 16 || binary.LittleEndian.Uint64(rs.RequestCtx) != c.origin ||
		binary.LittleEndian.Uint64(rs.RequestCtx[8:]) != c.asked {
		return
	}
	for _, r := range c.asking {
		r.index = rs.Index
		c.confirmed = append(c.confirmed, r)
	}
	c.asking = nil
	c.requestReadIndex()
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

// work applies committed entries and queues outgoing messages in send and write. It returns an
// error if the state machine cannot continue.
func (c *core) work() error {
	if len(c.unproposed) > 0 {
		c.propose(c.unproposed...)
		c.unproposed = nil
	}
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
				c.deriveTime()
			default:
				c.enqueue(m)
			}
		}
		for _, rs := range rd.ReadStates {
			c.handleReadState(rs)
		}
	}
	c.beating = false
	c.serveReads()
	return nil
}

// follow records the leader. After a leader change it resends pending batches and reads.
func (c *core) follow(leader uint64) {
	changed := leader != c.leader && leader != raft.None
	c.leader, c.term = leader, c.rn.BasicStatus().GetTerm()
	if changed {
		c.repeat()
		c.queued, c.asking = append(c.asking, c.queued...), nil
		c.requestReadIndex()
	}
}

func (c *core) respond(m *raftpb.Message) {
	for _, r := range m.GetResponses() {
		if r.GetTo() == c.id {
			_ = c.step(r)
		} else if !c.repeatsAck(m, r) {
			c.send = append(c.send, c.withClock(r))
		}
	}
}

// repeatsAck reports whether r, a response to the write m, only answers a new commit index with the
// previous acknowledgment. If that one was lost, the leader asks again after its next heartbeat.
func (c *core) repeatsAck(m, r *raftpb.Message) bool {
	if r.GetType() != raftpb.MsgAppResp || r.GetReject() {
		return false
	}
	last := c.lastAck
	c.lastAck = [2]uint64{r.GetTerm(), r.GetIndex()}
	return c.lastAck == last && m.GetCommit() == r.GetIndex()
}

// repeatsAppend reports whether m sends a replica the same entries again within one tick. Raft probes a replica with up to 1 MiB for
// each heartbeat that it answers, and one that was stuck answers hundreds at once.
func (c *core) repeatsAppend(m *raftpb.Message) bool {
	if m.GetType() != raftpb.MsgApp || len(m.GetEntries()) == 0 {
		return false
	}
	last := c.lastAppend[m.GetTo()]
	c.lastAppend[m.GetTo()] = [2]uint64{m.GetTerm(), m.GetIndex()}
	return c.lastAppend[m.GetTo()] == last
}

// stored must be called once a message from write is on disk.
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

// hardState returns the HardState in a storage message, or nil.
func hardState(m *raftpb.Message) *raftpb.HardState {
	if m.GetTerm() == 0 && m.GetVote() == 0 && m.GetCommit() == 0 {
		return nil
	}
	return &raftpb.HardState{Term: new(m.GetTerm()), Vote: new(m.GetVote()), Commit: new(m.GetCommit())}
}

// install replaces the state with a snapshot from another node.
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
		c.finish(nil, ErrUnknown) // it was applied, but the snapshot does not contain the reply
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

// trim accounts for size newly applied bytes, and drops in-memory entries that followers are
// unlikely to need.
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
	keep := mine && c.pending[0].done != nil
	c.space.Lock()
	_, err := c.space.Apply(data, func(reply []byte) {
		if keep {
			if len(replies) > maxReplies && len(reply) > len(errReplies) {
				reply = []byte(errReplies)
			}
			replies = append(replies, reply...)
			ends = append(ends, len(replies))
		}
		c.logged += int64(c.space.Work() / 32) // a short entry can take long to replay
		c.share()
	})
	c.space.Unlock()
	if err != nil {
		return err
	}
	if mine {
		c.finish(split(replies, ends), nil)
	}
	return nil
}

// maxReplies limits the bytes of the replies to one batch. errReplies replaces the rest.
const (
	maxReplies = 256 << 20
	errReplies = "-ERR the command was executed, but the replies to its pipeline are too long\r\n"
)

// share releases the keyspace's lock for a moment after much work. Those who wait for it also serve
// other keyspaces.
func (c *core) share() {
	if c.worked += c.space.Work(); c.worked > 8*keyspace.TurnWork {
		c.worked = 0
		c.space.Unlock()
		time.Sleep(time.Millisecond)
		c.space.Lock()
	}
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

// finish completes the first pending batch.
func (c *core) finish(replies [][]byte, err error) {
	c.scheduleRetry(repeatTicks)
	p := c.pending[0]
	c.pending[0] = nil
	c.pending = c.pending[1:]
	c.pendingBytes -= len(p.data)
	if p.done != nil {
		p.done(replies, err)
	}
}

// stop fails all pending batches and reads.
func (c *core) stop() {
	for len(c.pending) > 0 {
		c.finish(nil, ErrUnknown)
	}
	for _, r := range append(append(c.confirmed, c.asking...), c.queued...) {
		r.done(ErrClosed)
	}
	c.confirmed, c.asking, c.queued = nil, nil, nil
}

// members returns the group's replicas. On the leader it includes their lag.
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
			all[i].Behind = math.MaxUint64 // no response yet: it lacks the initial snapshot, however short the log is
		case ok && p.Match < last:
			all[i].Behind = last - p.Match
		}
	}
	return all
}

// idle reports whether this replica leads a group of one, and has no request that could time out.
func (c *core) idle() bool {
	peers := len(c.conf.GetVoters()) + len(c.conf.GetVotersOutgoing()) + len(c.conf.GetLearners())
	return c.leads() && peers == 1 && len(c.pending)+len(c.queued)+len(c.asking) == 0 && c.clock.jumping == 0
}
