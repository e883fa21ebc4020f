package liveness

import (
	"maps"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Witness is the member's side of the protocol. It tracks the nodes' heartbeats. It is not safe for
// concurrent use.
type Witness struct {
	self  string
	nodes map[string]*nodeState
	awake time.Duration // time of the last call
}

// nodeState is what a witness knows about one node.
type nodeState struct {
	epoch   uint64        // the highest seen in the store or in a heartbeat
	lease   time.Duration // the node's last known lease length
	acked   time.Duration // last acknowledged heartbeat, or when the witness started listening
	expiry  time.Duration // the node may hold a lease until then
	heard   time.Duration // last heartbeat of the current epoch, acknowledged or not; 0 if none
	voted   bool
	vote    uint64 // heartbeats of this epoch and earlier ones are rejected
	evicted bool   // its heartbeats are ignored
}

// NewWitness returns the witness for a member that starts listening at now. Heartbeats missed
// before then do not count.
func NewWitness(self string, now time.Duration) *Witness {
	return &Witness{self: self, nodes: make(map[string]*nodeState), awake: now}
}

// Nodes updates the set of nodes and their epochs. Votes from past epochs are dropped.
func (w *Witness) Nodes(now time.Duration, nodes []*holdfast.Node, status func(id string) *holdfast.NodeStatus) {
	w.wake(now)
	known := make(map[string]bool, len(nodes))
	for _, n := range nodes {
		known[n.ID] = true
		h := w.nodes[n.ID]
		if h == nil {
			h = &nodeState{lease: DefaultLease}
			h.listen(now)
			w.nodes[n.ID] = h
		}
		if lease := n.Lease.Std(); lease > h.lease {
			h.lease = min(lease, LongestLease)
			h.expiry = max(h.expiry, h.acked+DeadAfter(h.lease))
		}
		st := status(n.ID)
		h.evicted = st.Evicted
		h.advanceEpoch(now, st.Epoch)
	}
	maps.DeleteFunc(w.nodes, func(id string, _ *nodeState) bool { return !known[id] })
}

// Restore reloads the votes that this member wrote before it restarted. Call it after the first
// call of Nodes.
func (w *Witness) Restore(record *holdfast.LivenessReport) {
	for id, s := range record.Suspicions {
		if h := w.nodes[id]; h != nil && s.Liveness == holdfast.Dead && s.Epoch >= h.epoch {
			h.epoch, h.vote, h.voted = s.Epoch, s.Epoch, true
		}
	}
}

func (h *nodeState) listen(now time.Duration) {
	h.acked, h.expiry = now, max(h.expiry, now+DeadAfter(h.lease))
}

// advanceEpoch records that the node's epoch is at least epoch.
func (h *nodeState) advanceEpoch(now time.Duration, epoch uint64) {
	if epoch <= h.epoch {
		return
	}
	h.epoch = epoch
	if h.voted && epoch > h.vote {
		h.voted = false
		h.listen(now)
	}
}

// Receive handles a heartbeat that arrived at now, and reports whether to acknowledge it.
func (w *Witness) Receive(now time.Duration, b Heartbeat) bool {
	w.wake(now)
	h := w.nodes[b.Node]
	if h == nil || h.evicted || b.Epoch < h.epoch { // a node that stays in a past epoch has no lease, and must be declared dead
		return false
	}
	h.heard = now
	if h.voted && b.Epoch <= h.vote {
		return false
	}
	h.advanceEpoch(now, b.Epoch)
	h.lease = min(b.Lease, LongestLease)
	h.listen(now)
	return true
}

// wake extends all deadlines by any time that the witness itself was stalled, for example by
// suspension or overload. Heartbeats that arrived meanwhile have not been read yet.
func (w *Witness) wake(now time.Duration) {
	slept := now - w.awake
	w.awake = max(w.awake, now)
	if slept <= 2*HeartbeatInterval(DefaultLease) {
		return
	}
	for _, h := range w.nodes {
		h.acked, h.expiry = h.acked+slept, h.expiry+slept
	}
}

// Report casts the votes that are due and returns the member's liveness report. The votes are
// binding from now on, even if the report cannot be written. Call it at least once per
// HeartbeatInterval, and write the report when it changes.
func (w *Witness) Report(now time.Duration) *holdfast.LivenessReport {
	w.wake(now)
	silent := make(map[string]holdfast.Suspicion)
	for id, h := range w.nodes {
		if id == w.self {
			continue
		}
		if !h.voted && now > h.expiry {
			h.voted, h.vote = true, h.epoch
		}
		switch {
		case h.voted:
			back := h.heard > 0 && now-h.heard <= suspectAfter(h.lease)
			silent[id] = holdfast.Suspicion{Liveness: holdfast.Dead, Epoch: h.vote, Resumed: back}
		case now-h.acked > suspectAfter(h.lease):
			silent[id] = holdfast.Suspicion{Liveness: holdfast.Suspect, Epoch: h.epoch}
		}
	}
	return &holdfast.LivenessReport{Node: w.self, Suspicions: silent}
}
