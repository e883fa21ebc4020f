package raftgroup

import (
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// A linearizable read needs proof that a quorum was still in the leader's term after the read began.
// Raft gets it from heartbeats to all replicas. Among three voters any two are a quorum, so one round
// trip between two nodes is enough. No clock is involved.

// quorumWith reports whether this replica and other are a majority of the voters.
func (c *core) quorumWith(other uint64) bool {
	voters := c.conf.GetVoters()
	return other != c.id && len(voters) <= 3 && len(c.conf.GetVotersOutgoing()) == 0 && slices.Contains(voters, c.id) && slices.Contains(voters, other)
}

// answerRead answers a follower's ReadIndex request, if the request itself completes the proof.
func (c *core) answerRead(m *raftpb.Message) bool {
	status := c.rn.BasicStatus()
	term := status.GetTerm()
	// A leader's commit index is current only once it has committed an entry of its own.
	if status.RaftState != raft.StateLeader || c.appliedTerm != term || m.GetLogTerm() != term || !c.quorumWith(m.GetFrom()) {
		return false
	}
	c.enqueue(&raftpb.Message{
		Type: raftpb.MsgReadIndexResp.Enum(), From: new(c.id), To: m.From, Term: &term, Index: new(status.GetCommit()), Entries: m.GetEntries(),
	})
	return true
}

// enqueue queues a message for another node.
func (c *core) enqueue(m *raftpb.Message) {
	switch {
	case m.GetType() == raftpb.MsgHeartbeat && !c.beating && c.partner != raft.None && m.GetTo() != c.partner:
		return // it only confirms reads; if the partner fails, the next tick's heartbeats do that
	case c.repeatsAppend(m):
		return
	case m.GetType() == raftpb.MsgReadIndex && m.GetFrom() == c.id:
		m.LogTerm = new(c.rn.BasicStatus().GetTerm()) // otherwise unused; older versions send none
	}
	c.send = append(c.send, c.withClock(m))
}

// mayApply reports whether m can commit entries. Applying them takes as long as their scripts run.
func (c *core) mayApply(m *raftpb.Message) bool {
	switch m.GetType() {
	case raftpb.MsgHeartbeat, raftpb.MsgHeartbeatResp, raftpb.MsgReadIndex, raftpb.MsgReadIndexResp:
		return m.GetCommit() > c.applied
	case raftpb.MsgAppResp:
		return m.GetIndex() > c.applied
	}
	return true
}
