// Package liveness decides which nodes are alive, and until when a node may run what must not run twice. It is pure: it
// knows neither the network nor a clock; times of one machine are durations since any fixed moment of its own monotonic
// clock, and are never compared with those of another. It imports only the root package.
//
// A node sends a Beat to each of its witnesses several times per lease. A Witness acknowledges it, and thereby promises
// not to take the node for dead before a lease that begins at the beat's sending is over. The node's Lease runs from the
// sending of the newest beat that enough of them acknowledged. When a witness has not acknowledged a node for longer
// than that, it votes: it writes into the store that the node is silent, and from then on acknowledges nothing of the
// node's epoch any more. Judge, on the leader, reads the votes: the node is dead when a majority of its witnesses voted.
//
// Why no node that Judge calls dead still has a lease: of n witnesses a lease takes n-n/2 acknowledgements, and a
// verdict n/2+1 votes. Any two such groups share a member. It either acknowledged before it voted, and then it waited
// until that lease was over (by its own clock, whose rate differs from the node's by at most Drift; Margin on top is for
// the killing). Or it voted before, and then it acknowledged a later epoch, which the leader began in the very record
// that the verdict replaces: the store lets only one of the two writes through. Votes are in the store, so they outlive
// the member, the leader and the message that would have carried them; a member that starts rewrites its record first,
// so that a vote of its former life either is seen or cannot be written any more.
//
// The witnesses of a node change with its epoch. Until the node's own record shows the new epoch it may renew by the old
// one, so a verdict takes a majority of both groups, as in raft's joint consensus. A node whose witnesses are itself
// alone, or that counts for half of two, can never be voted dead: its lease does not end. After a verdict the node comes
// back with the next epoch, which it reads from the store: behind everything that was decided while it was away.
package liveness

import (
	"encoding/binary"
	"slices"
	"time"
)

// Lease lengths.
const (
	DefaultLease = 1500 * time.Millisecond
	// LongestLease bounds what a beat may ask for.
	LongestLease = time.Minute
	// Drift is by how much the rates of two clocks may differ.
	Drift = 0.01
)

// BeatEvery is the time between two beats of a node with the given lease.
func BeatEvery(lease time.Duration) time.Duration { return lease / 6 }

// suspectAfter is the silence after which a node gets no new replicas.
func suspectAfter(lease time.Duration) time.Duration { return lease * 8 / 15 }

// Margin is the time that a node has for killing what must not outlive its lease.
func Margin(lease time.Duration) time.Duration { return lease / 3 }

// DeadAfter is the silence after which a witness votes.
func DeadAfter(lease time.Duration) time.Duration {
	return lease + time.Duration(2*Drift*float64(lease)) + Margin(lease)
}

// Beat is one heartbeat of a node, to all its witnesses.
type Beat struct {
	Node  string        `json:"node"`
	Epoch uint64        `json:"epoch"` // of the node's Standing, as the node knows it
	Seq   uint64        `json:"seq"`   // tells acknowledgements apart; rises
	Lease time.Duration `json:"lease"` // for how long from the sending the node asks
}

// votes is how many of n witnesses make a verdict, acks how many make a lease.
func votes(n int) int { return n/2 + 1 }
func acks(n int) int  { return n - n/2 }

// sorted returns list in order, without double ones.
func sorted(list []string) []string {
	list = slices.Clone(list)
	slices.Sort(list)
	return slices.Compact(list)
}

// BeatSize and AckSize are the lengths of a beat and of its acknowledgement on the wire. Who sends is the connection's
// to say, not the beat's.
const (
	BeatSize = 24
	AckSize  = 8
)

// Append appends b as it goes over the wire: epoch, number and lease, each 8 bytes, big endian.
func (b Beat) Append(to []byte) []byte {
	to = binary.BigEndian.AppendUint64(to, b.Epoch)
	to = binary.BigEndian.AppendUint64(to, b.Seq)
	return binary.BigEndian.AppendUint64(to, uint64(b.Lease))
}

// ParseBeat reads what Append wrote; any bytes are a beat, whose lease is within bounds.
func ParseBeat(node string, wire [BeatSize]byte) Beat {
	lease := min(binary.BigEndian.Uint64(wire[16:]), uint64(LongestLease))
	return Beat{
		Node: node, Epoch: binary.BigEndian.Uint64(wire[:]), Seq: binary.BigEndian.Uint64(wire[8:]), Lease: time.Duration(lease),
	}
}
