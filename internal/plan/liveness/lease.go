package liveness

import (
	"slices"
	"time"
)

// Lease is a node's side: its right to run what must not run twice. Not safe for concurrent use.
type Lease struct {
	node      string
	length    time.Duration
	epoch     uint64
	witnesses []string
	former    [][]string // as long as the node may renew by them, too
	seq       uint64
	sent      map[uint64]sending
	until     map[string]time.Duration // end of the lease that each witness granted
}

type sending struct{ at, lease time.Duration }

// keptSendings is how many beats an acknowledgement may be late by.
const keptSendings = 64

// NewLease returns the lease of a node, which has none yet.
func NewLease(node string, length time.Duration) *Lease {
	return &Lease{
		node: node, length: min(length, LongestLease),
		sent: make(map[uint64]sending), until: make(map[string]time.Duration),
	}
}

// Follow takes over what the node's Standing says. It reports whether that is news, and then the next beat is due now.
func (l *Lease) Follow(epoch uint64, witnesses []string, former [][]string) bool {
	if epoch < l.epoch || epoch == l.epoch && l.witnesses != nil {
		return false
	}
	l.epoch, l.witnesses, l.former = epoch, sorted(witnesses), former
	return true
}

// Settle gives the witnesses of the former epoch up, once those of this one grant a lease that lasts beyond now. Only
// then may the node's record show the epoch. It reports whether that is so.
func (l *Lease) Settle(now time.Duration) bool {
	if until, endless := l.by(l.witnesses); !endless && until <= now {
		return false
	}
	l.former = nil
	return true
}

// Epoch is the epoch that the node renews by.
func (l *Lease) Epoch() uint64 { return l.epoch }

// Witnesses are those who are to get each beat.
func (l *Lease) Witnesses() []string { return l.witnesses }

// Stretch changes the length that later beats ask for: longer before the agent is away for a known while. The node's
// record in the store must say so before.
func (l *Lease) Stretch(length time.Duration) { l.length = min(length, LongestLease) }

// Length is what beats ask for.
func (l *Lease) Length() time.Duration { return l.length }

// Beat returns the next beat, which is sent at now or later.
func (l *Lease) Beat(now time.Duration) Beat {
	l.seq++
	l.sent[l.seq] = sending{now, l.length}
	delete(l.sent, l.seq-keptSendings)
	return Beat{Node: l.node, Epoch: l.epoch, Seq: l.seq, Lease: l.length}
}

// Acked notes that witness acknowledged the beat of that number.
func (l *Lease) Acked(witness string, seq uint64) {
	if s, ok := l.sent[seq]; ok {
		l.until[witness] = max(l.until[witness], s.at+s.lease)
	}
}

// Until returns when the lease ends. It is endless, and until has no meaning, when the node cannot be voted dead.
func (l *Lease) Until() (until time.Duration, endless bool) {
	until, endless = l.by(l.witnesses)
	for _, group := range l.former {
		end, ever := l.by(group)
		until, endless = max(until, end), endless || ever
	}
	return until, endless
}

// by returns the end of the lease that a group of witnesses grants.
func (l *Lease) by(group []string) (until time.Duration, endless bool) {
	need := acks(len(group))
	var granted []time.Duration
	for _, w := range group {
		if w == l.node { // it never votes against itself
			need--
			continue
		}
		granted = append(granted, l.until[w])
	}
	if need <= 0 {
		return 0, true
	}
	slices.SortFunc(granted, func(a, b time.Duration) int { return int(b - a) })
	return granted[need-1], false
}
