package raftgroup

import (
	"slices"
	"sync/atomic"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/holdfast/holdfast/internal/session/keyspace"
)

// The group's time decides key expiry. It runs on monotonic clocks: followers take it from the
// leader, and a new leader continues it. Wall clocks count only as far as a quorum agrees. They say
// how long a group was stopped, they correct small drift, and their jumps change the keyspace's
// skew. Messages carry clocks in the otherwise unused RejectHint. Older versions send no wall clock.

// clock is a replica's view of the group's time. All values are in ms.
type clock struct {
	wall, monotonic func() int64
	fixedSkew       func() bool // see Config

	offset  atomic.Int64       // of the group's time from monotonic
	known   bool               // offset is from a leader or a quorum, not just from the log
	walls   map[uint64]reading // of other replicas
	jumping int                // ticks for which the date has been wrong
}

type reading struct {
	offset int64 // of the wall clock from this node's monotonic clock
	legacy bool  // the replica sends none, and would ignore a change of the skew
	tick   int
}

const (
	maxDrift  = 1000          // ms; a larger difference is a jump
	jumpTicks = electionTicks // for which a jump must last: late messages look like one
)

func (c *core) now() int64 { return c.clock.monotonic() + c.clock.offset.Load() }

func (c *core) setTime(ms int64) { c.clock.offset.Store(ms - c.clock.monotonic()) }

// carriesTime reports whether m is a message in which the leader sends the group's time. A reader
// gets that time after all earlier replies, so a key that had expired for them has also expired for
// the read.
func carriesTime(m *raftpb.Message) bool {
	return m.GetType() == raftpb.MsgHeartbeat || m.GetType() == raftpb.MsgReadIndexResp
}

func carriesWall(m *raftpb.Message) bool {
	return m.GetType() == raftpb.MsgHeartbeatResp || m.GetType() == raftpb.MsgVoteResp
}

// withClock adds to an outgoing message the clock that it carries.
func (c *core) withClock(m *raftpb.Message) *raftpb.Message {
	switch {
	case carriesTime(m) && c.clock.known:
		m.RejectHint = new(uint64(c.now()))
	case carriesWall(m):
		m.RejectHint = new(uint64(c.clock.wall()))
	}
	return m
}

// readClock takes the clock from a message that raft has processed.
func (c *core) readClock(m *raftpb.Message) {
	switch at := int64(m.GetRejectHint()); {
	case carriesWall(m) && m.GetFrom() != c.id:
		c.clock.walls[m.GetFrom()] = reading{at - c.clock.monotonic(), at == 0, c.ticks}
	case at != 0 && carriesTime(m) && m.GetFrom() == c.rn.BasicStatus().Lead:
		c.setTime(at)
		c.clock.known = true
	}
}

// deriveTime gives the time to a leader that has not got it from another. It waits until the whole
// log is applied, because the last entries may change the skew.
func (c *core) deriveTime() {
	if c.clock.known || !c.leads() || c.appliedTerm != c.term {
		return
	}
	last, skew := c.spaceClock()
	date, _ := c.agreedDate(last + skew)
	c.setTime(max(last, date-skew))
	c.clock.known = true
	c.repeat()
}

// awaitsTime reports whether m is a request that this leader cannot serve before deriveTime.
func (c *core) awaitsTime(m *raftpb.Message) bool {
	return !c.clock.known && (m.GetType() == raftpb.MsgProp || m.GetType() == raftpb.MsgReadIndex) &&
		c.rn.BasicStatus().RaftState == raft.StateLeader
}

func (c *core) spaceClock() (last, skew int64) {
	c.space.Lock()
	defer c.space.Unlock()
	return c.space.Clock(), c.space.Skew()
}

// agreedDate returns the date according to the voters that were heard recently, and whether a
// replica runs an older version.
func (c *core) agreedDate(current int64) (date int64, legacy bool) {
	var others []int64
	voters := c.conf.GetVoters()
	for id, r := range c.clock.walls {
		switch {
		case c.ticks-r.tick > 2*electionTicks:
			delete(c.clock.walls, id)
		case r.legacy:
			legacy = true
		case slices.Contains(voters, id):
			others = append(others, c.clock.monotonic()+r.offset)
		}
	}
	quorum := len(voters)/2 + 1
	if legacy && len(others)+1 < quorum {
		quorum = 1
	}
	return agree(current, c.clock.wall(), others, quorum), legacy
}

// agree returns own if a quorum of the clocks is close to it. Otherwise it moves current only as far
// as a quorum says that it is wrong.
func agree(current, own int64, others []int64, quorum int) int64 {
	all := append(others, own)
	far := func(other int64) bool { return max(other-own, own-other) > maxDrift }
	switch {
	case len(slices.DeleteFunc(slices.Clone(all), far)) >= quorum:
		return own
	case len(all) < quorum:
		return current
	}
	slices.Sort(all)
	return min(max(current, all[len(all)-quorum]), all[quorum-1])
}

// steer runs on each tick. On the leader it keeps the date in line with the voters' wall clocks.
func (c *core) steer() {
	if !c.leads() || c.appliedTerm != c.term {
		c.clock.jumping = 0
		return
	}
	last, skew := c.spaceClock()
	now := c.now()
	if last > now+maxDrift { // stamped by an older version with a wrong clock
		now = last
	}
	date, legacy := c.agreedDate(now + skew)
	if off := date - (now + skew); max(off, -off) <= maxDrift {
		now, c.clock.jumping = now+off, 0
	} else if c.clock.jumping++; c.clock.jumping%jumpTicks == 0 && !legacy && !c.clock.fixedSkew() {
		c.submit(keyspace.AppendCommand(keyspace.AppendBatch(nil, 0, 0), 0, 2, keyspace.SkewCommand(date-now)), func([][]byte, error) {})
	}
	c.setTime(now)
}
