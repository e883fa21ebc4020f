package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// Seat is a node as far as it matters for who holds the state.
type Seat struct {
	Node    string
	Zone    string // failure domain; "" is one of its own kind
	Known   bool   // its agent has told of itself
	Removed bool   // from the cluster
	Wanted  bool   // as a member
	Pinned  bool   // people chose its role
	Dead    bool
	Since   time.Time // of Dead

	Engine  uint64 // its member's ID in the engine
	Voter   bool
	Learner bool
	Leads   bool
}

func (s Seat) holds() bool { return s.Voter || s.Learner }

// SeatAct is what to do next about one node.
type SeatAct string

// Acts.
const (
	Nothing    SeatAct = ""
	WantMember SeatAct = "ask to hold the state"
	WantAgent  SeatAct = "let the state go"
	GiveVote   SeatAct = "give it a vote"
	TakeSeat   SeatAct = "take it out of those who hold the state"
	HandOver   SeatAct = "let it lead"
)

// SeatChange is one step, with its reason.
type SeatChange struct {
	Do     SeatAct
	Node   string
	Engine uint64
	Why    string
}

func (c SeatChange) String() string {
	if c.Do == Nothing {
		return "nothing to change"
	}
	return fmt.Sprintf("node %s: %s: %s", c.Node, c.Do, c.Why)
}

// GoneAfter is how long a member is dead before another takes its seat: longer than a reboot.
const GoneAfter = 5 * time.Minute

// NextSeat returns the next single step towards wanted nodes holding the state; one at a time, so that the majorities
// before and after share a node. An even number is no safer than the odd one below, so two nodes have one holder.
func NextSeat(seats []Seat, wanted int, now time.Time) SeatChange {
	slices.SortFunc(seats, func(a, b Seat) int { return cmp.Compare(a.Node, b.Node) })
	steps := []func([]Seat, int, time.Time) SeatChange{removeUnwanted, relieveLeader, replaceGone, addWanted, promoteLearner, dropSurplus, spreadOut}
	for _, step := range steps {
		if c := step(seats, wanted, now); c.Do != Nothing {
			return c
		}
	}
	return SeatChange{}
}

func removeUnwanted(seats []Seat, _ int, _ time.Time) SeatChange {
	for _, s := range seats {
		if s.holds() && !s.Leads && (s.Removed || !s.Wanted) {
			return SeatChange{TakeSeat, s.Node, s.Engine, "it is not wanted as a member any more"}
		}
	}
	return SeatChange{}
}

// relieveLeader lets another lead when the one that does is to let the state go: it cannot be taken out before.
func relieveLeader(seats []Seat, _ int, _ time.Time) SeatChange {
	if !slices.ContainsFunc(seats, func(s Seat) bool { return s.Leads && (s.Removed || !s.Wanted) }) {
		return SeatChange{}
	}
	for _, s := range seats {
		if s.Voter && !s.Leads && s.Wanted && !s.Removed && !s.Dead {
			return SeatChange{HandOver, s.Node, s.Engine, "the one that leads is not wanted as a member any more"}
		}
	}
	return SeatChange{}
}

// promoteLearner waits until all that should hold the state do: with two votes, the loss of either would be one of the
// majority, so that number is passed quickly.
func promoteLearner(seats []Seat, _ int, _ time.Time) SeatChange {
	for _, s := range seats {
		if s.Wanted && !s.Removed && !s.Dead && s.Known && !s.holds() {
			return SeatChange{}
		}
	}
	for _, s := range seats {
		if s.Learner && s.Wanted && !s.Dead {
			return SeatChange{GiveVote, s.Node, s.Engine, "it follows and has caught up"}
		}
	}
	return SeatChange{}
}

// replaceGone lets go of a member that is gone for good, if another can take its seat.
func replaceGone(seats []Seat, _ int, now time.Time) SeatChange {
	if _, ok := candidate(seats); !ok {
		return SeatChange{}
	}
	for _, s := range seats {
		if s.Wanted && s.Dead && !s.Pinned && now.Sub(s.Since) > GoneAfter {
			return SeatChange{WantAgent, s.Node, s.Engine, "it has been dead for more than " + GoneAfter.String() + " and another can take its place"}
		}
	}
	return SeatChange{}
}

func addWanted(seats []Seat, wanted int, _ time.Time) SeatChange {
	nodes, members := 0, 0
	for _, s := range seats {
		if s.Known && !s.Removed && !s.Dead {
			nodes++
		}
		if s.Wanted && !s.Removed {
			members++
			if !s.holds() {
				return SeatChange{} // it is about to
			}
		}
	}
	most := min(wanted, nodes)
	if most%2 == 0 {
		most--
	}
	s, ok := candidate(seats)
	if !ok || members >= most {
		return SeatChange{}
	}
	return SeatChange{WantMember, s.Node, 0, fmt.Sprintf("%d of %d nodes should hold the state, %d do", most, nodes, members)}
}

// dropSurplus lets go of one of too many members: of one that is gone for good, or else of the zone with the most of them.
func dropSurplus(seats []Seat, wanted int, now time.Time) SeatChange {
	members := 0
	for _, s := range seats {
		if s.Wanted && !s.Removed {
			members++
		}
	}
	out, ok := spare(seats, now)
	if !ok || members <= wanted {
		return SeatChange{}
	}
	return SeatChange{WantAgent, out.Node, out.Engine, fmt.Sprintf("%d nodes should hold the state, %d do", wanted, members)}
}

// spreadOut has a node hold the state whose zone has fewer members, by two at least, than another: that one is then let go.
func spreadOut(seats []Seat, _ int, now time.Time) SeatChange {
	out, ok := spare(seats, now)
	in, better := candidate(seats)
	inZone := perZone(seats)
	if !ok || !better || out.Zone == "" || in.Zone == "" || inZone[out.Zone]-inZone[in.Zone] < 2 {
		return SeatChange{}
	}
	return SeatChange{WantMember, in.Node, 0, fmt.Sprintf("zone %s has %d of those who hold the state, zone %s %d", out.Zone, inZone[out.Zone], in.Zone, inZone[in.Zone])}
}

// spare is the member that can be missed most easily; none while one of them is yet to get its vote, or may be back soon.
func spare(seats []Seat, now time.Time) (out Seat, ok bool) {
	inZone := perZone(seats)
	for _, s := range seats {
		gone := s.Dead && now.Sub(s.Since) > GoneAfter
		switch {
		case !s.Wanted || s.Removed:
		case s.Dead != gone, !s.Dead && !s.Voter:
			return Seat{}, false
		case s.Pinned || out.Dead:
		case !ok, gone, inZone[s.Zone] > inZone[out.Zone], inZone[s.Zone] == inZone[out.Zone] && out.Leads:
			out, ok = s, true
		}
	}
	return out, ok
}

func perZone(seats []Seat) map[string]int {
	inZone := map[string]int{}
	for _, s := range seats {
		if s.Wanted {
			inZone[s.Zone]++
		}
	}
	return inZone
}

// candidate is the best node to become a member: of a zone with the fewest of them.
func candidate(seats []Seat) (best Seat, ok bool) {
	inZone := perZone(seats)
	for _, s := range seats {
		if s.Wanted || s.Pinned || s.Dead || s.Removed || !s.Known {
			continue
		}
		if !ok || inZone[s.Zone] < inZone[best.Zone] {
			best, ok = s, true
		}
	}
	return best, ok
}
