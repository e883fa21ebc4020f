// Package liveness decides which nodes are alive, and until when a node may run fenced replicas. It
// is pure: it uses neither the network nor a clock. Times are durations on one machine's monotonic
// clock and are never compared between machines. It imports only package holdfast.
//
// A node's witnesses are the members that grant its lease. The node sends each of them a Heartbeat
// several times per lease. By acknowledging it, a Witness promises not to declare the node dead
// until one lease length after the heartbeat was sent. The node's Lease runs from the send time of
// the newest heartbeat that enough witnesses acknowledged. A witness that has not acknowledged a
// node for longer than the lease votes: it records the node as dead in the store, and acknowledges
// no more heartbeats of that epoch. Judge runs on the leader and declares the node dead once a
// majority of its witnesses have voted.
//
// A node that Judge declares dead has no lease. With n witnesses, a lease needs n-n/2
// acknowledgements and a verdict needs n/2+1 votes, so the two groups share a member. If that
// member acknowledged before it voted, it waited for that lease to expire. It measured this on its
// own clock, whose rate differs from the node's by at most Drift, and added Margin for killing the
// replicas. If it voted first, it acknowledged a later epoch. The leader began that epoch in the
// same record that the verdict replaces, and the store commits only one of the two writes. Votes
// are stored, so they survive the loss of the member, the leader or a message. A restarting member
// first rewrites its report, so that a vote from its previous run is either seen or can no longer
// be written.
//
// A node's witnesses change with its epoch. Until the node's own record shows the new epoch, it may
// renew in the old one, so a verdict needs a majority of both groups, as in Raft's joint consensus.
// A node that is its own only witness, or one of two, can never be voted dead, and its lease does
// not expire. After a verdict, the node returns in the next epoch. It reads that epoch from the
// store, so it also sees everything that was decided while it was away.
//
// A node that sends heartbeats but cannot work, for example because its disk hangs, is evicted: the witnesses ignore its heartbeats.
// To the protocol that is the same as losing them.
package liveness

import (
	"encoding/binary"
	"slices"
	"time"
)

// Lease lengths.
const (
	DefaultLease = 1500 * time.Millisecond
	// LongestLease is the maximum lease length that a heartbeat may request.
	LongestLease = time.Minute
	// Drift is the maximum relative difference between the rates of two clocks.
	Drift = 0.01
)

// HeartbeatInterval returns the time between heartbeats for the given lease length.
func HeartbeatInterval(lease time.Duration) time.Duration { return lease / 6 }

// suspectAfter returns how long without heartbeats makes a node suspect.
func suspectAfter(lease time.Duration) time.Duration { return lease * 8 / 15 }

// Margin returns the time that a node has to kill its fenced replicas after its lease expires.
func Margin(lease time.Duration) time.Duration { return lease / 3 }

// DeadAfter returns how long a witness waits without heartbeats before it votes.
func DeadAfter(lease time.Duration) time.Duration {
	return lease + time.Duration(2*Drift*float64(lease)) + Margin(lease)
}

// Heartbeat is the message that a node sends to all its witnesses.
type Heartbeat struct {
	Node  string        `json:"node"`
	Epoch uint64        `json:"epoch"` // from the node's status, as last seen by the node
	Seq   uint64        `json:"seq"`   // increases with each heartbeat; identifies acknowledgements
	Lease time.Duration `json:"lease"` // requested length, counted from the send time
}

// votes and acks return how many of n witnesses are needed for a verdict and for a lease.
func votes(n int) int { return n/2 + 1 }
func acks(n int) int  { return n - n/2 }

// sorted returns a sorted copy of list without duplicates.
func sorted(list []string) []string {
	list = slices.Clone(list)
	slices.Sort(list)
	return slices.Compact(list)
}

// HeartbeatSize and AckSize are the encoded sizes of a heartbeat and its acknowledgement. The
// sender is identified by the connection, not by the message.
const (
	HeartbeatSize = 24
	AckSize       = 8
)

// Append appends the wire encoding of b: epoch, sequence number and lease, each 8 bytes, big
// endian.
func (b Heartbeat) Append(to []byte) []byte {
	to = binary.BigEndian.AppendUint64(to, b.Epoch)
	to = binary.BigEndian.AppendUint64(to, b.Seq)
	return binary.BigEndian.AppendUint64(to, uint64(b.Lease))
}

// ParseHeartbeat decodes the output of Append. Any input is valid; the lease is capped at
// LongestLease.
func ParseHeartbeat(node string, wire [HeartbeatSize]byte) Heartbeat {
	lease := min(binary.BigEndian.Uint64(wire[16:]), uint64(LongestLease))
	return Heartbeat{
		Node: node, Epoch: binary.BigEndian.Uint64(wire[:]), Seq: binary.BigEndian.Uint64(wire[8:]), Lease: time.Duration(lease),
	}
}
