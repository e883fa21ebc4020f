package liveness

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Case is the input to Judge for one node.
type Case struct {
	Node   *holdfast.Node
	Status *holdfast.NodeStatus
	// Members are the current etcd members. In a single-node cluster, that is the node itself.
	Members []string
	// Report returns a member's latest liveness report, or nil if it has none or is dead.
	Report func(member string) *holdfast.LivenessReport
	// Spare means that the other nodes can take over the node's work. It matters only for a severely degraded node.
	Spare bool
}

// Judge returns the node's new status, and whether it changed.
func Judge(c Case, now time.Time) (next holdfast.NodeStatus, changed bool) {
	next = *c.Status
	j := &judge{Case: c, now: now, next: &next}
	j.confirm()
	j.evict()
	j.liveness()
	j.updateWitnesses()
	return next, j.changed
}

type judge struct {
	Case
	now     time.Time
	next    *holdfast.NodeStatus
	changed bool
}

// confirmed reports whether the node renews its lease in the epoch of its status.
func (j *judge) confirmed() bool { return j.Node.Epoch == j.next.Epoch }

// confirm drops the witnesses of former epochs once the node has confirmed the current one.
func (j *judge) confirm() {
	if j.confirmed() && len(j.next.FormerWitnesses) > 0 {
		j.next.FormerWitnesses, j.changed = nil, true
	}
}

// evictAfter outlasts one round of the nodes' checks. A single failed check has cleared by then, and a fault that all nodes share has
// been reported by all.
const evictAfter = 3 * time.Second

// evict decides whether the witnesses ignore the node's heartbeats.
func (j *judge) evict() {
	s, latest := j.next, j.now.Add(evictAfter)
	switch {
	case !s.Degraded.Severe || !j.Spare:
		j.changed = j.changed || s.Evicted || !s.EvictAt.IsZero()
		s.Evicted, s.EvictAt = false, time.Time{}
	case s.Evicted:
	case s.EvictAt.IsZero() || s.EvictAt.After(latest): // or the clock went back
		s.EvictAt, j.changed = latest, true
	case !s.EvictAt.After(j.now):
		s.Evicted, s.EvictAt, j.changed = true, time.Time{}, true
	}
}

// tally counts the reports of a group of witnesses on one node.
type tally struct {
	size  int
	hear  []string // receive its heartbeats, possibly after a vote
	miss  []string // miss its heartbeats
	voted []string
	void  bool // one of them receives its heartbeats, but its vote prevents it from granting the lease
}

func (j *judge) count(group []string) tally {
	t := tally{size: len(group)}
	for _, w := range group {
		report := j.Report(w)
		if w == j.Node.ID {
			report = &holdfast.LivenessReport{Node: w} // a node does not report on itself
		}
		if report == nil {
			continue
		}
		s := report.Suspicions[j.Node.ID]
		vote := s.Liveness == holdfast.Dead && s.Epoch >= j.next.Epoch
		t.void = t.void || vote && s.Resumed
		switch {
		case vote && s.Resumed, s.Liveness == "", s.Liveness == holdfast.Dead && !vote:
			t.hear = append(t.hear, w)
		default:
			t.miss = append(t.miss, w)
		}
		if vote {
			t.voted = append(t.voted, w)
		}
	}
	return t
}

func (j *judge) liveness() {
	if len(j.next.Witnesses) == 0 {
		return
	}
	group := j.next.Witnesses
	if j.next.Liveness == holdfast.Dead {
		group = j.Members // the witnesses that voted may no longer be members
	}
	t := j.count(group)
	switch {
	case len(t.hear) >= votes(t.size) && !j.next.Evicted:
		j.heard(t)
	case j.next.Liveness == holdfast.Dead:
	case j.lost(t):
		j.enter(holdfast.Dead, "no heartbeat received by "+strings.Join(t.voted, ", ")+" for longer than its lease")
	case j.next.Liveness != holdfast.Suspect && len(t.miss) >= votes(t.size):
		j.enter(holdfast.Suspect, "no heartbeat received by "+strings.Join(t.miss, ", "))
	}
}

// lost reports whether the node's lease must have expired, in the current epoch and in all that it
// may still be in.
func (j *judge) lost(t tally) bool {
	if len(t.voted) < votes(t.size) {
		return false
	}
	for _, group := range j.next.FormerWitnesses {
		if len(j.count(group).voted) < votes(len(group)) {
			return false
		}
	}
	return true
}

// heard marks a node alive because a majority of witnesses receive its heartbeats. A new epoch
// voids any votes against it. That waits until it helps, because a member that is cut off from the leader cannot learn of a
// new epoch, and would lose its lease.
func (j *judge) heard(t tally) {
	if t.void || j.next.Liveness == holdfast.Dead {
		j.beginEpoch()
	}
	if j.next.Liveness == holdfast.Suspect || j.next.Liveness == holdfast.Dead {
		was := j.now.Sub(j.next.Since).Round(time.Millisecond)
		why := fmt.Sprintf("heartbeats resumed after %v", was)
		j.recordFlap()
		j.enter(holdfast.Alive, why)
	}
}

func (j *judge) enter(l holdfast.Liveness, why string) {
	if j.next.Evicted {
		why = "evicted: " + j.next.Degraded.Reason
	}
	j.next.Liveness, j.next.Since, j.next.Reason, j.changed = l, j.now, why, true
}

// Cooldown periods for flap damping.
const (
	minCooldown = 5 * time.Second
	maxCooldown = 5 * time.Minute
	// flapMemory is the number of cooldown periods after which the flap count resets.
	flapMemory = 10
)

// recordFlap counts a flap. Each consecutive flap lengthens the cooldown.
func (j *judge) recordFlap() {
	if last := Cooldown(j.next.Flaps); j.next.Since.Sub(j.next.CooldownUntil) > flapMemory*last {
		j.next.Flaps = 0
	}
	j.next.Flaps++
	j.next.CooldownUntil = j.now.Add(Cooldown(j.next.Flaps))
}

// Cooldown returns how long a node gets no new replicas after the given number of consecutive
// flaps.
func Cooldown(flaps int) time.Duration {
	cooldown := minCooldown
	for range flaps - 1 {
		if cooldown *= 2; cooldown >= maxCooldown {
			return maxCooldown
		}
	}
	return cooldown
}

// updateWitnesses makes the current members the node's witnesses.
func (j *judge) updateWitnesses() {
	want := sorted(j.Members)
	if j.next.Liveness == holdfast.Dead || slices.Equal(want, j.next.Witnesses) || len(want) == 0 {
		return
	}
	j.beginEpoch()
}

// beginEpoch starts an epoch with the current members as witnesses. Until the node confirms it, a
// verdict also needs the witnesses of every epoch since the last confirmed one.
func (j *judge) beginEpoch() {
	s := j.next
	known := s.Witnesses
	if len(known) == 0 {
		known = []string{j.Node.ID} // before its first epoch, the node grants itself an unlimited lease
	}
	switch {
	case s.Liveness == holdfast.Dead: // all leases of former epochs have expired
		s.FormerWitnesses = nil
	case j.confirmed():
		s.FormerWitnesses = [][]string{known}
	case !slices.ContainsFunc(s.FormerWitnesses, func(g []string) bool { return slices.Equal(g, known) }):
		s.FormerWitnesses = append(slices.Clone(s.FormerWitnesses), known)
	}
	s.Witnesses = sorted(j.Members)
	s.FormerWitnesses = slices.DeleteFunc(s.FormerWitnesses, func(g []string) bool { return slices.Equal(g, s.Witnesses) })
	if len(s.FormerWitnesses) == 0 {
		s.FormerWitnesses = nil
	}
	s.Epoch++
	j.changed = true
}
