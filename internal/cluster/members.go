package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// Candidate describes a node for the purpose of choosing etcd members.
type Seat struct {
	Node    string
	Zone    string // failure domain; "" counts as a zone
	Known   bool   // its agent has registered
	Removed bool   // from the cluster
	Wanted  bool   // as a member
	Pinned  bool   // an operator chose its role
	Dead    bool
	Since   time.Time // when it was declared dead

	Engine  uint64 // etcd member ID
	Voter   bool
	Learner bool
	Leads   bool
}

func (s Seat) inEtcd() bool { return s.Voter || s.Learner }

// MemberAction is the next membership action for one node.
type SeatAct string

// Membership actions.
const (
	Nothing    SeatAct = ""
	WantMember SeatAct = "ask to hold the state"
	WantAgent  SeatAct = "let the state go"
	GiveVote   SeatAct = "give it a vote"
	TakeSeat   SeatAct = "take it out of those who hold the state"
	HandOver   SeatAct = "let it lead"
)

// MemberChange is one membership step and its reason.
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

// GoneAfter is how long a member must be dead before it is replaced. It is longer than a reboot.
const GoneAfter = 5 * time.Minute

// NextMemberChange returns the next step towards having wanted members. Changes are made one at a
// time, so that the old and new quorums overlap. An even number of members is no safer than the odd
// number below it, so a two-node cluster has one member.
func NextSeat(candidates []Seat, wanted int, now time.Time) SeatChange {
	slices.SortFunc(candidates, func(a, b Seat) int { return cmp.Compare(a.Node, b.Node) })
	steps := []func([]Seat, int, time.Time) SeatChange{removeUnwanted, transferLeader, replaceGone, addWanted, promoteLearner, dropSurplus, rebalanceZones}
	for _, step := range steps {
		if c := step(candidates, wanted, now); c.Do != Nothing {
			return c
		}
	}
	return SeatChange{}
}

func removeUnwanted(candidates []Seat, _ int, _ time.Time) SeatChange {
	for _, s := range candidates {
		if s.inEtcd() && !s.Leads && (s.Removed || !s.Wanted) {
			return SeatChange{TakeSeat, s.Node, s.Engine, "it is not wanted as a member any more"}
		}
	}
	return SeatChange{}
}

// transferLeader moves leadership away from a leader that is being demoted or removed, which cannot
// happen while it leads.
func transferLeader(candidates []Seat, _ int, _ time.Time) SeatChange {
	if !slices.ContainsFunc(candidates, func(s Seat) bool { return s.Leads && (s.Removed || !s.Wanted) }) {
		return SeatChange{}
	}
	for _, s := range candidates {
		if s.Voter && !s.Leads && s.Wanted && !s.Removed && !s.Dead {
			return SeatChange{HandOver, s.Node, s.Engine, "the one that leads is not wanted as a member any more"}
		}
	}
	return SeatChange{}
}

// promoteLearner promotes a learner once all desired members have joined. This keeps the two-voter
// phase short, in which losing either voter loses quorum.
func promoteLearner(candidates []Seat, _ int, _ time.Time) SeatChange {
	for _, s := range candidates {
		if s.Wanted && !s.Removed && !s.Dead && s.Known && !s.inEtcd() {
			return SeatChange{}
		}
	}
	for _, s := range candidates {
		if s.Learner && s.Wanted && !s.Dead {
			return SeatChange{GiveVote, s.Node, s.Engine, "it follows and has caught up"}
		}
	}
	return SeatChange{}
}

// replaceGone demotes a member that has been dead for GoneAfter, if another node can replace it.
func replaceGone(candidates []Seat, _ int, now time.Time) SeatChange {
	if _, ok := bestCandidate(candidates); !ok {
		return SeatChange{}
	}
	for _, s := range candidates {
		if s.Wanted && s.Dead && !s.Pinned && now.Sub(s.Since) > GoneAfter {
			return SeatChange{WantAgent, s.Node, s.Engine, "it has been dead for more than " + GoneAfter.String() + " and another can take its place"}
		}
	}
	return SeatChange{}
}

func addWanted(candidates []Seat, wanted int, _ time.Time) SeatChange {
	nodes, members := 0, 0
	for _, s := range candidates {
		if s.Known && !s.Removed && !s.Dead {
			nodes++
		}
		if s.Wanted && !s.Removed {
			members++
			if !s.inEtcd() {
				return SeatChange{} // it is still joining
			}
		}
	}
	most := min(wanted, nodes)
	if most%2 == 0 {
		most--
	}
	s, ok := bestCandidate(candidates)
	if !ok || members >= most {
		return SeatChange{}
	}
	return SeatChange{WantMember, s.Node, 0, fmt.Sprintf("%d of %d nodes should hold the state, %d do", most, nodes, members)}
}

// dropSurplus demotes one member if there are too many. It prefers a long-dead member, then one in
// the zone with the most members.
func dropSurplus(candidates []Seat, wanted int, now time.Time) SeatChange {
	members := 0
	for _, s := range candidates {
		if s.Wanted && !s.Removed {
			members++
		}
	}
	out, ok := spare(candidates, now)
	if !ok || members <= wanted {
		return SeatChange{}
	}
	return SeatChange{WantAgent, out.Node, out.Engine, fmt.Sprintf("%d nodes should hold the state, %d do", wanted, members)}
}

// rebalanceZones adds a member in a zone that has at least two members fewer than another zone.
// dropSurplus then demotes one in the larger zone.
func rebalanceZones(candidates []Seat, _ int, now time.Time) SeatChange {
	out, ok := spare(candidates, now)
	in, better := bestCandidate(candidates)
	inZone := perZone(candidates)
	if !ok || !better || out.Zone == "" || in.Zone == "" || inZone[out.Zone]-inZone[in.Zone] < 2 {
		return SeatChange{}
	}
	return SeatChange{WantMember, in.Node, 0, fmt.Sprintf("zone %s has %d of those who hold the state, zone %s %d", out.Zone, inZone[out.Zone], in.Zone, inZone[in.Zone])}
}

// spare returns the best member to demote. There is none while a member awaits promotion or has
// been dead for less than GoneAfter.
func spare(candidates []Seat, now time.Time) (out Seat, ok bool) {
	inZone := perZone(candidates)
	for _, s := range candidates {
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

func perZone(candidates []Seat) map[string]int {
	inZone := map[string]int{}
	for _, s := range candidates {
		if s.Wanted {
			inZone[s.Zone]++
		}
	}
	return inZone
}

// bestCandidate returns the best node to become a member: one in the zone with the fewest members.
func bestCandidate(candidates []Seat) (best Seat, ok bool) {
	inZone := perZone(candidates)
	for _, s := range candidates {
		if s.Wanted || s.Pinned || s.Dead || s.Removed || !s.Known {
			continue
		}
		if !ok || inZone[s.Zone] < inZone[best.Zone] {
			best, ok = s, true
		}
	}
	return best, ok
}
