package sim

import (
	"maps"
	"math"
	"time"

	"github.com/holdfast/holdfast/internal/plan/liveness"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// tick is the heartbeat interval.
var tick = liveness.HeartbeatInterval(liveness.DefaultLease)

// tick advances time by one heartbeat interval. Supervisors enforce their fences, members write
// liveness reports, and all nodes send heartbeats.
func (s *Sim) tick() {
	s.now, s.up = s.now.Add(tick), s.up+tick
	s.deliver()
	for _, n := range s.nodes {
		if n.fenced(s) {
			n.kill(s, "fenced", func(t *task) bool { return t.fenced })
		}
		if n.down {
			continue
		}
		n.read(s)
		if n.member {
			n.reportLiveness(s)
		}
		n.heartbeat(s)
	}
}

// clock returns the node's monotonic time.
func (n *node) clock(s *Sim) time.Duration { return n.booted + time.Duration(float64(s.up)*n.rate) }

func (n *node) fenced(s *Sim) bool { return n.clock(s) >= n.fence }

// startAgent starts a new agent on the node. It knows nothing of the previous agent's leases and
// votes.
func (n *node) startAgent(s *Sim) {
	n.down, n.opened = false, false
	n.lease, n.witness = liveness.NewLease(n.id, liveness.DefaultLease), liveness.NewWitness(n.id, n.clock(s))
}

// reportLiveness simulates one iteration of control.Witness.
func (n *node) reportLiveness(s *Sim) {
	was, known := n.seen.LivenessReports.Get(n.id)
	var nodes []*holdfast.Node
	for _, other := range n.seen.Nodes.All("") {
		nodes = append(nodes, other)
	}
	n.witness.Nodes(n.clock(s), nodes, n.seen.NodeStatus)
	if known && !n.opened {
		n.witness.Restore(was)
	}
	record := n.witness.Report(n.clock(s))
	if !n.opened || !known || !maps.Equal(was.Suspicions, record.Suspicions) {
		n.opened = n.put(s, record) || n.opened
	}
}

// heartbeat simulates one iteration of heartbeat.Sender.
func (n *node) heartbeat(s *Sim) {
	lease, st := n.lease, n.seen.NodeStatus(n.id)
	lease.Follow(st.Epoch, st.Witnesses, st.FormerWitnesses)
	b := lease.NextHeartbeat(n.clock(s))
	for _, m := range s.nodes {
		s.send(n, m, func() {
			if !m.down && m.opened && m.witness.Receive(m.clock(s), b) {
				s.send(m, n, func() { lease.Acked(m.id, b.Seq) })
			}
		})
	}
	settled := lease.Settle(n.clock(s))
	switch until, endless := lease.Until(); {
	case endless:
		n.fence = math.MaxInt64
	case until > 0, n.fence == math.MaxInt64: // otherwise the previous agent's fence still applies
		n.fence = until
	}
	if was, _ := n.seen.Nodes.Get(n.id); settled && was.Epoch != lease.Epoch() {
		record := *was
		record.Epoch = lease.Epoch()
		n.put(s, &record)
	}
}

// put writes one of the node's own records, unless the node is partitioned or has a stale copy.
func (n *node) put(s *Sim, record any) (written bool) {
	return s.hasStore(n) && n.seen.Revision == s.store.Snapshot().Revision && s.update(func(_ *store.Snapshot, tx *store.Tx) error {
		tx.Put(record)
		return nil
	})
}
