package sim

import (
	"maps"
	"math"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/plan/liveness"
	"github.com/holdfast/holdfast/internal/store"
)

// tick is the time between two beats.
var tick = liveness.BeatEvery(liveness.DefaultLease)

// tick lets that time pass: supervisors kill at their fences, members say whom they miss, and all beat.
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
			n.testify(s)
		}
		n.beat(s)
	}
}

// clock is the node's monotonic one.
func (n *node) clock(s *Sim) time.Duration { return n.booted + time.Duration(float64(s.up)*n.rate) }

func (n *node) fenced(s *Sim) bool { return n.clock(s) >= n.fence }

// startAgent begins a life of the node's agent, which knows nothing of the leases and votes of the last.
func (n *node) startAgent(s *Sim) {
	n.down, n.opened = false, false
	n.lease, n.witness = liveness.NewLease(n.id, liveness.DefaultLease), liveness.NewWitness(n.id, n.clock(s))
}

// testify is a turn of control.Witness.
func (n *node) testify(s *Sim) {
	was, known := n.seen.Witnesses.Get(n.id)
	var nodes []*holdfast.Node
	for _, other := range n.seen.Nodes.All("") {
		nodes = append(nodes, other)
	}
	n.witness.Nodes(n.clock(s), nodes, n.seen.Standing)
	if known && !n.opened {
		n.witness.Restore(was)
	}
	record := n.witness.Report(n.clock(s))
	if !n.opened || !known || !maps.Equal(was.Silent, record.Silent) {
		n.opened = n.put(s, record) || n.opened
	}
}

// beat is a turn of pulse.Pulse.
func (n *node) beat(s *Sim) {
	lease, st := n.lease, n.seen.Standing(n.id)
	lease.Follow(st.Epoch, st.Witnesses, st.Former)
	b := lease.Beat(n.clock(s))
	for _, m := range s.nodes {
		s.send(n, m, func() {
			if !m.down && m.opened && m.witness.Hear(m.clock(s), b) {
				s.send(m, n, func() { lease.Acked(m.id, b.Seq) })
			}
		})
	}
	settled := lease.Settle(n.clock(s))
	switch until, endless := lease.Until(); {
	case endless:
		n.fence = math.MaxInt64
	case until > 0, n.fence == math.MaxInt64: // else that of an earlier life stands
		n.fence = until
	}
	if was, _ := n.seen.Nodes.Get(n.id); settled && was.Epoch != lease.Epoch() {
		record := *was
		record.Epoch = lease.Epoch()
		n.put(s, &record)
	}
}

// put writes a record of the node's own, unless it is cut off or has not read the newest.
func (n *node) put(s *Sim, record any) (written bool) {
	return s.hasStore(n) && n.seen.Revision == s.store.Snapshot().Revision && s.update(func(_ *store.Snapshot, tx *store.Tx) error {
		tx.Put(record)
		return nil
	})
}
