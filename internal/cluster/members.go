package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// Candidate describes a node for the purpose of choosing etcd members.
type Candidate struct {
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

func (s Candidate) inEtcd() bool { return s.Voter || s.Learner }

// MemberAction is the next membership action for one node.
type MemberAction string

// Membership actions.
const (
	Nothing        MemberAction = ""
	WantMember     MemberAction = "make it a member"
	WantWorker     MemberAction = "make it a worker"
	PromoteLearner MemberAction = "promote it to voter"
	RemoveMember   MemberAction = "remove it from etcd"
	HandOver       MemberAction = "transfer leadership to it"
)

// MemberChange is one membership step and its reason.
type MemberChange struct {
	Do     MemberAction
	Node   string
	Engine uint64
	Reason string
}

func (c MemberChange) String() string {
	if c.Do == Nothing {
		return "nothing to change"
	}
	return fmt.Sprintf("node %s: %s: %s", c.Node, c.Do, c.Reason)
}

// GoneAfter is how long a member must be dead before it is replaced. It is longer than a reboot.
const GoneAfter = 5 * time.Minute

// NextMemberChange returns the next step towards having wanted members. Changes are made one at a
// time, so that the old and new quorums overlap. An even number of members is no safer than the odd
// number below it, so a two-node cluster has one member.
func NextMemberChange(candidates []Candidate, wanted int, now time.Time) MemberChange {
	slices.SortFunc(candidates, func(a, b Candidate) int { return cmp.Compare(a.Node, b.Node) })
	steps := []func([]Candidate, int, time.Time) MemberChange{removeUnwanted, transferLeader, replaceGone, addWanted, promoteLearner, dropSurplus, rebalanceZones}
	for _, step := range steps {
		if c := step(candidates, wanted, now); c.Do != Nothing {
			return c
		}
	}
	return MemberChange{}
}

func removeUnwanted(candidates []Candidate, _ int, _ time.Time) MemberChange {
	for _, s := range candidates {
		if s.inEtcd() && !s.Leads && (s.Removed || !s.Wanted) {
			return MemberChange{RemoveMember, s.Node, s.Engine, "it should no longer be a member"}
		}
	}
	return MemberChange{}
}

// transferLeader moves leadership away from a leader that is being demoted or removed, which cannot
// happen while it leads.
func transferLeader(candidates []Candidate, _ int, _ time.Time) MemberChange {
	if !slices.ContainsFunc(candidates, func(s Candidate) bool { return s.Leads && (s.Removed || !s.Wanted) }) {
		return MemberChange{}
	}
	for _, s := range candidates {
		if s.Voter && !s.Leads && s.Wanted && !s.Removed && !s.Dead {
			return MemberChange{HandOver, s.Node, s.Engine, "the leader should no longer be a member"}
		}
	}
	return MemberChange{}
}

// promoteLearner promotes a learner once all desired members have joined. This keeps the two-voter
// phase short, in which losing either voter loses quorum.
func promoteLearner(candidates []Candidate, _ int, _ time.Time) MemberChange {
	for _, s := range candidates {
		if s.Wanted && !s.Removed && !s.Dead && s.Known && !s.inEtcd() {
			return MemberChange{}
		}
	}
	for _, s := range candidates {
		if s.Learner && s.Wanted && !s.Dead {
			return MemberChange{PromoteLearner, s.Node, s.Engine, "it is a learner and has caught up"}
		}
	}
	return MemberChange{}
}

// replaceGone demotes a member that has been dead for GoneAfter, if another node can replace it.
func replaceGone(candidates []Candidate, _ int, now time.Time) MemberChange {
	if _, ok := bestCandidate(candidates); !ok {
		return MemberChange{}
	}
	for _, s := range candidates {
		if s.Wanted && s.Dead && !s.Pinned && now.Sub(s.Since) > GoneAfter {
			return MemberChange{WantWorker, s.Node, s.Engine, "it has been dead for more than " + GoneAfter.String() + " and another can take its place"}
		}
	}
	return MemberChange{}
}

func addWanted(candidates []Candidate, wanted int, _ time.Time) MemberChange {
	nodes, members := 0, 0
	for _, s := range candidates {
		if s.Known && !s.Removed && !s.Dead {
			nodes++
		}
		if s.Wanted && !s.Removed {
			members++
			if !s.inEtcd() {
				return MemberChange{} // it is still joining
			}
		}
	}
	most := min(wanted, nodes)
	if most%2 == 0 {
		most--
	}
	s, ok := bestCandidate(candidates)
	if !ok || members >= most {
		return MemberChange{}
	}
	return MemberChange{WantMember, s.Node, 0, fmt.Sprintf("%d of %d nodes should be members, %d are", most, nodes, members)}
}

// dropSurplus demotes one member if there are too many. It prefers a long-dead member, then one in
// the zone with the most members.
func dropSurplus(candidates []Candidate, wanted int, now time.Time) MemberChange {
	members := 0
	for _, s := range candidates {
		if s.Wanted && !s.Removed {
			members++
		}
	}
	out, ok := spare(candidates, now)
	if !ok || members <= wanted {
		return MemberChange{}
	}
	return MemberChange{WantWorker, out.Node, out.Engine, fmt.Sprintf("%d nodes should be members, %d are", wanted, members)}
}

// rebalanceZones adds a member in a zone that has at least two members fewer than another zone.
// dropSurplus then demotes one in the larger zone.
func rebalanceZones(candidates []Candidate, _ int, now time.Time) MemberChange {
	out, ok := spare(candidates, now)
	in, better := bestCandidate(candidates)
	inZone := perZone(candidates)
	if !ok || !better || out.Zone == "" || in.Zone == "" || inZone[out.Zone]-inZone[in.Zone] < 2 {
		return MemberChange{}
	}
	return MemberChange{WantMember, in.Node, 0, fmt.Sprintf("zone %s has %d members, zone %s has %d", out.Zone, inZone[out.Zone], in.Zone, inZone[in.Zone])}
}

// spare returns the best member to demote. There is none while a member awaits promotion or has
// been dead for less than GoneAfter.
func spare(candidates []Candidate, now time.Time) (out Candidate, ok bool) {
	inZone := perZone(candidates)
	for _, s := range candidates {
		gone := s.Dead && now.Sub(s.Since) > GoneAfter
		switch {
		case !s.Wanted || s.Removed:
		case s.Dead != gone, !s.Dead && !s.Voter:
			return Candidate{}, false
		case s.Pinned || out.Dead:
		case !ok, gone, inZone[s.Zone] > inZone[out.Zone], inZone[s.Zone] == inZone[out.Zone] && out.Leads:
			out, ok = s, true
		}
	}
	return out, ok
}

func perZone(candidates []Candidate) map[string]int {
	inZone := map[string]int{}
	for _, s := range candidates {
		if s.Wanted {
			inZone[s.Zone]++
		}
	}
	return inZone
}

// bestCandidate returns the best node to become a member: one in the zone with the fewest members.
func bestCandidate(candidates []Candidate) (best Candidate, ok bool) {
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
