package liveness

import (
	"slices"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Lease is the node's side of the protocol. It tracks until when the node may run fenced replicas.
// It is not safe for concurrent use.
type Lease struct {
	node      string
	length    time.Duration
	epoch     uint64
	witnesses []string
	former    [][]string // witnesses of former epochs that may still renew the lease
	seq       uint64
	sent      map[uint64]sentHeartbeat
	until     map[string]time.Duration // end of the lease that each witness granted
}

type sentHeartbeat struct{ at, lease time.Duration }

// keptHeartbeats is how many heartbeats late an acknowledgement may be.
const keptHeartbeats = 64

// NewLease returns a node's lease, which has not been granted yet.
func NewLease(node string, length time.Duration) *Lease {
	return &Lease{
		node: node, length: min(length, LongestLease),
		sent: make(map[uint64]sentHeartbeat), until: make(map[string]time.Duration),
	}
}

// FormerWitnesses returns the former witnesses on which a node may still rely, given its record or nil. There are none once an
// agent has confirmed the epoch, because the leader may drop them at any moment.
func FormerWitnesses(n *holdfast.Node, st *holdfast.NodeStatus) [][]string {
	if n != nil && n.Epoch == st.Epoch {
		return nil
	}
	return st.FormerWitnesses
}

// Follow adopts the epoch and witnesses from the node's status. It reports whether they changed, in
// which case a heartbeat is due immediately.
func (l *Lease) Follow(epoch uint64, witnesses []string, former [][]string) bool {
	if epoch < l.epoch || epoch == l.epoch && l.witnesses != nil {
		return false
	}
	l.epoch, l.witnesses, l.former = epoch, sorted(witnesses), former
	return true
}

// Settle drops the witnesses of former epochs once the current ones have granted a lease beyond
// now, and reports whether they have. Only then may the node's record show the new epoch.
func (l *Lease) Settle(now time.Duration) bool {
	if until, endless := l.grantedBy(l.witnesses); !endless && until <= now {
		return false
	}
	l.former = nil
	return true
}

// Epoch returns the epoch in which the node renews its lease.
func (l *Lease) Epoch() uint64 { return l.epoch }

// Witnesses returns the members that must be sent each heartbeat.
func (l *Lease) Witnesses() []string { return l.witnesses }

// SetLength changes the lease length that later heartbeats request, for example before a planned
// agent restart. The node's record in the store must show the new length first.
func (l *Lease) SetLength(length time.Duration) { l.length = min(length, LongestLease) }

// Length returns the lease length that heartbeats request.
func (l *Lease) Length() time.Duration { return l.length }

// NextHeartbeat returns the next heartbeat, which must not be sent before now.
func (l *Lease) NextHeartbeat(now time.Duration) Heartbeat {
	l.seq++
	l.sent[l.seq] = sentHeartbeat{now, l.length}
	delete(l.sent, l.seq-keptHeartbeats)
	return Heartbeat{Node: l.node, Epoch: l.epoch, Seq: l.seq, Lease: l.length}
}

// Acked records that witness acknowledged heartbeat seq.
func (l *Lease) Acked(witness string, seq uint64) {
	if s, ok := l.sent[seq]; ok {
		l.until[witness] = max(l.until[witness], s.at+s.lease)
	}
}

// Until returns when the lease expires. If the node cannot be voted dead, endless is true and until
// is meaningless.
func (l *Lease) Until() (until time.Duration, endless bool) {
	until, endless = l.grantedBy(l.witnesses)
	for _, group := range l.former {
		end, ever := l.grantedBy(group)
		until, endless = max(until, end), endless || ever
	}
	return until, endless
}

// grantedBy returns the expiry of the lease that a group of witnesses grants.
func (l *Lease) grantedBy(group []string) (until time.Duration, endless bool) {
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
