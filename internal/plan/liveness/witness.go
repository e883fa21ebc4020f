package liveness

import (
	"maps"
	"time"

	"github.com/holdfast/holdfast"
)

// Witness is a member's side: what it hears of the nodes. Not safe for concurrent use.
type Witness struct {
	self  string
	nodes map[string]*hearing
	awake time.Duration // when it last did something
}

// hearing is what a witness knows of one node.
type hearing struct {
	epoch uint64        // the highest in the store or in a beat
	lease time.Duration // the node's, as far as known
	acked time.Duration // the last beat that was acknowledged, or when the witness began to listen
	lapse time.Duration // until then the node may have a lease by that
	heard time.Duration // the last beat, acknowledged or not; 0: none
	voted bool
	vote  uint64 // beats of this epoch and before are refused
}

// NewWitness returns the witness of a member that begins to listen at now: silence before that counts for nothing.
func NewWitness(self string, now time.Duration) *Witness {
	return &Witness{self: self, nodes: make(map[string]*hearing), awake: now}
}

// Nodes takes over the nodes that there are, and their epochs. A vote of an epoch that is over is void.
func (w *Witness) Nodes(now time.Duration, nodes []*holdfast.Node, standing func(id string) *holdfast.Standing) {
	w.wake(now)
	known := make(map[string]bool, len(nodes))
	for _, n := range nodes {
		known[n.ID] = true
		h := w.nodes[n.ID]
		if h == nil {
			h = &hearing{lease: DefaultLease}
			h.listen(now)
			w.nodes[n.ID] = h
		}
		if lease := n.Lease.Std(); lease > h.lease {
			h.lease = min(lease, LongestLease)
			h.lapse = max(h.lapse, h.acked+DeadAfter(h.lease))
		}
		h.reach(now, standing(n.ID).Epoch)
	}
	maps.DeleteFunc(w.nodes, func(id string, _ *hearing) bool { return !known[id] })
}

// Restore takes over the votes that this member wrote in an earlier life. It comes after the first Nodes.
func (w *Witness) Restore(record *holdfast.Witness) {
	for id, s := range record.Silent {
		if h := w.nodes[id]; h != nil && s.Liveness == holdfast.Dead && s.Epoch >= h.epoch {
			h.epoch, h.vote, h.voted = s.Epoch, s.Epoch, true
		}
	}
}

func (h *hearing) listen(now time.Duration) {
	h.acked, h.lapse = now, max(h.lapse, now+DeadAfter(h.lease))
}

// reach notes that the node's epoch is at least epoch.
func (h *hearing) reach(now time.Duration, epoch uint64) {
	if epoch <= h.epoch {
		return
	}
	h.epoch = epoch
	if h.voted && epoch > h.vote {
		h.voted = false
		h.listen(now)
	}
}

// Hear takes a beat that came at now, and reports whether to acknowledge it.
func (w *Witness) Hear(now time.Duration, b Beat) bool {
	w.wake(now)
	h := w.nodes[b.Node]
	if h == nil {
		return false
	}
	h.heard = now
	if h.voted && b.Epoch <= h.vote || b.Epoch < h.epoch {
		return false
	}
	h.reach(now, b.Epoch)
	h.lease = min(b.Lease, LongestLease)
	h.listen(now)
	return true
}

// wake forgives all nodes a silence in which the witness itself slept: the machine was suspended or overloaded, and
// what came meanwhile has not been read yet.
func (w *Witness) wake(now time.Duration) {
	slept := now - w.awake
	w.awake = max(w.awake, now)
	if slept <= 2*BeatEvery(DefaultLease) {
		return
	}
	for _, h := range w.nodes {
		h.acked, h.lapse = h.acked+slept, h.lapse+slept
	}
}

// Report returns what the member's record is to say, and casts the votes that are due: they bind from now on, even if
// the record cannot be written. It is to be called at least every BeatEvery, and the record written when it changed.
func (w *Witness) Report(now time.Duration) *holdfast.Witness {
	w.wake(now)
	silent := make(map[string]holdfast.Silence)
	for id, h := range w.nodes {
		if id == w.self {
			continue
		}
		if !h.voted && now > h.lapse {
			h.voted, h.vote = true, h.epoch
		}
		switch {
		case h.voted:
			back := h.heard > 0 && now-h.heard <= suspectAfter(h.lease)
			silent[id] = holdfast.Silence{Liveness: holdfast.Dead, Epoch: h.vote, Back: back}
		case now-h.acked > suspectAfter(h.lease):
			silent[id] = holdfast.Silence{Liveness: holdfast.Suspect, Epoch: h.epoch}
		}
	}
	return &holdfast.Witness{Node: w.self, Silent: silent}
}
