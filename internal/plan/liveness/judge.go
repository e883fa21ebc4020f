package liveness

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast"
)

// Case is what is known of one node when its standing is judged.
type Case struct {
	Node     *holdfast.Node
	Standing *holdfast.Standing
	// Members are the nodes that hold the cluster's state now; only the node itself in a cluster of one.
	Members []string
	// Report returns what a member last wrote; nil when it wrote nothing or is dead itself.
	Report func(member string) *holdfast.Witness
}

// Judge returns the node's standing as it has to be now, and whether that is another than before.
func Judge(c Case, now time.Time) (next holdfast.Standing, changed bool) {
	next = *c.Standing
	j := &judge{Case: c, now: now, next: &next}
	j.confirm()
	j.liveness()
	j.appoint()
	return next, j.changed
}

type judge struct {
	Case
	now     time.Time
	next    *holdfast.Standing
	changed bool
}

// confirmed reports whether the node renews its lease by the epoch of its standing.
func (j *judge) confirmed() bool { return j.Node.Epoch == j.next.Epoch }

// confirm lets the witnesses of the former epoch go once the node has left it.
func (j *judge) confirm() {
	if j.confirmed() && len(j.next.Former) > 0 {
		j.next.Former, j.changed = nil, true
	}
}

// tally is how a group of witnesses takes the node.
type tally struct {
	size  int
	hear  []string // it, or it again
	miss  []string // it, without a vote
	voted []string
	void  bool // a vote keeps one of them from granting the lease
}

func (j *judge) count(group []string) tally {
	t := tally{size: len(group)}
	for _, w := range group {
		report := j.Report(w)
		if w == j.Node.ID {
			report = &holdfast.Witness{Node: w} // of itself it says nothing
		}
		if report == nil {
			continue
		}
		s := report.Silent[j.Node.ID]
		vote := s.Liveness == holdfast.Dead && s.Epoch >= j.next.Epoch
		t.void = t.void || vote
		switch {
		case vote && s.Back, s.Liveness == "", s.Liveness == holdfast.Dead && !vote:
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
		group = j.Members // those who lost it may be no members any more
	}
	t := j.count(group)
	switch {
	case len(t.hear) >= votes(t.size):
		j.heard(t)
	case j.next.Liveness == holdfast.Dead:
	case j.lost(t):
		j.enter(holdfast.Dead, "not heard by "+strings.Join(t.voted, ", ")+" for longer than its lease")
	case j.next.Liveness != holdfast.Suspect && len(t.miss) >= votes(t.size):
		j.enter(holdfast.Suspect, "not heard by "+strings.Join(t.miss, ", "))
	}
}

// lost reports whether no lease can be left: neither of the present epoch nor of those that the node may still be in.
func (j *judge) lost(t tally) bool {
	if len(t.voted) < votes(t.size) {
		return false
	}
	for _, group := range j.next.Former {
		if len(j.count(group).voted) < votes(len(group)) {
			return false
		}
	}
	return true
}

// heard makes a node that most witnesses hear alive. The votes of those who lost it are made void by a new epoch.
func (j *judge) heard(t tally) {
	if t.void || j.next.Liveness == holdfast.Dead {
		j.begin()
	}
	if j.next.Liveness == holdfast.Suspect || j.next.Liveness == holdfast.Dead {
		was := j.now.Sub(j.next.Since).Round(time.Millisecond)
		why := fmt.Sprintf("heard again after %v", was)
		j.fell()
		j.enter(holdfast.Alive, why)
	}
}

func (j *judge) enter(l holdfast.Liveness, why string) {
	j.next.Liveness, j.next.Since, j.next.Why, j.changed = l, j.now, why, true
}

// Calming times.
const (
	firstCalm   = 5 * time.Second
	longestCalm = 5 * time.Minute
	// forgetFalls is after how many calming times a fall is forgotten.
	forgetFalls = 10
)

// fell counts a fall: the more of them in a row, the longer the node has to stay up before it gets new replicas.
func (j *judge) fell() {
	if last := Calming(j.next.Falls); j.next.Since.Sub(j.next.Calm) > forgetFalls*last {
		j.next.Falls = 0
	}
	j.next.Falls++
	j.next.Calm = j.now.Add(Calming(j.next.Falls))
}

// Calming is how long a node that fell so many times in a row gets no new replicas.
func Calming(falls int) time.Duration {
	calm := firstCalm
	for range falls - 1 {
		if calm *= 2; calm >= longestCalm {
			return longestCalm
		}
	}
	return calm
}

// appoint gives the node the present members for witnesses.
func (j *judge) appoint() {
	want := sorted(j.Members)
	if j.next.Liveness == holdfast.Dead || slices.Equal(want, j.next.Witnesses) || len(want) == 0 {
		return
	}
	j.begin()
}

// begin starts an epoch by the present members. As long as the node does not show it, a verdict takes those of all
// epochs since the last that it showed.
func (j *judge) begin() {
	s := j.next
	known := s.Witnesses
	if len(known) == 0 {
		known = []string{j.Node.ID} // until it has an epoch its lease is endless: it grants it itself
	}
	switch {
	case s.Liveness == holdfast.Dead: // of no former epoch is there a lease any more
		s.Former = nil
	case j.confirmed():
		s.Former = [][]string{known}
	case !slices.ContainsFunc(s.Former, func(g []string) bool { return slices.Equal(g, known) }):
		s.Former = append(slices.Clone(s.Former), known)
	}
	s.Witnesses = sorted(j.Members)
	s.Former = slices.DeleteFunc(s.Former, func(g []string) bool { return slices.Equal(g, s.Witnesses) })
	if len(s.Former) == 0 {
		s.Former = nil
	}
	s.Epoch++
	j.changed = true
}
