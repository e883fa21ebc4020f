package failover

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// assess records what an operator must know about the state after a step: its risk and its remedies.
func (s *stepper) assess() {
	db := s.db
	var risk string
	var remedies []holdfast.DatabaseRemedy
	if !s.in.Stopped {
		risk, remedies = s.risk(), s.remedies()
	}
	last := s.lastStandby()
	if risk == db.Risk && last == db.LastStandby && slices.Equal(remedies, db.Remedies) {
		return
	}
	if db.Risk, db.LastStandby, db.Remedies = risk, last, remedies; len(s.Changes) == 0 {
		s.change("", risk, "assess %s", s.subject())
	}
}

// lastStandby computes holdfast.Database.LastStandby.
func (s *stepper) lastStandby() bool {
	db := s.db
	return db.Open && len(db.Voters) == 1 && s.in.Durability != holdfast.DurabilityPreferred &&
		!slices.ContainsFunc(s.in.Members, func(m Member) bool { return m.Node != db.Voters[0] && s.follows(m) })
}

// risk returns why a voter could not be sealed and promoted now, or "".
func (s *stepper) risk() string {
	if !s.db.Open || !s.db.Protected {
		return ""
	}
	for _, node := range s.db.Voters {
		m := s.member(node)
		switch {
		case !s.follows(m):
			return "the standby on node " + m.Name + " is not streaming"
		case m.Status.Risk != "":
			return "the standby on node " + m.Name + " reports: " + m.Status.Risk
		case slices.Contains(m.Unreachable, s.db.Primary) || slices.Contains(s.member(s.db.Primary).Unreachable, node): // its status may be outdated
			return "the standby on node " + m.Name + " is cut off from the primary"
		}
		for _, other := range m.Unreachable {
			if slices.Contains(s.db.Voters, other) { // the new primary would have no standby
				return "the standby on node " + m.Name + " cannot reach the one on node " + s.member(other).Name
			}
		}
	}
	return ""
}

// CanForce reports whether an operator may force the promotion of a running member in this state.
func CanForce(state holdfast.MemberState) bool {
	return state == holdfast.MemberSealed || state == holdfast.MemberStandby || state == holdfast.MemberCatchingUp
}

// remedies returns the commands that lead out of a state in which clients or commits wait. Those that lose nothing come first.
func (s *stepper) remedies() (all []holdfast.DatabaseRemedy) {
	db := s.db
	add := func(when, format string, args ...any) {
		all = append(all, holdfast.DatabaseRemedy{When: when, Command: "holdfast " + fmt.Sprintf(format, args...)})
	}
	alone, restore, promote := "scale "+db.Service+"=1", "db restore "+db.Service+" --key FILE", "db promote "+db.Service+" --node"
	without, volume := "to continue without a standby", db.Engine == holdfast.BlockEngine
	if volume {
		without, alone = without+", after setting durability: preferred", "up"
		restore, promote = "volume rm "+db.Volume, "volume recover "+db.Volume+" --on"
	}
	restart := func(m Member) {
		if member := db.Member(m.Node); member != nil && !volume { // the agent replaces a stuck storage process
			add("if the member on node "+m.Name+" makes no progress", "kill %s.%d", db.Service, member.Slot)
		}
	}
	sealing := db.Phase == holdfast.DatabaseSealing
	switch {
	case db.Phase == holdfast.DatabaseDemoting, sealing && s.in.Now.Before(db.Since.Add(sealPatience)):
		return nil // Step asks to be woken when these end
	case !sealing && (db.Open || db.Replica != "" || db.SystemID == ""):
		if !db.Alone.IsZero() {
			add(without, "%s", alone)
		}
		if !db.Open && db.Replica != "" {
			restart(s.member(db.Primary))
		}
		return all
	}
	for _, m := range s.in.Members {
		done := m.Status.State == holdfast.MemberEmpty || s.reached(m, holdfast.MemberSealed) || !sealing && CanForce(m.Status.State)
		if m.Replica != "" && !done {
			restart(m)
		}
	}
	candidates := slices.DeleteFunc(slices.Clone(s.in.Members), func(m Member) bool { return m.Replica == "" || m.Partial || !CanForce(m.Status.State) })
	if len(candidates) == 0 {
		add("if no member with a copy returns", "%s", restore)
		return all
	}
	best := slices.MinFunc(candidates, func(a, b Member) int {
		return cmp.Or(trueFirst(s.electable(a), s.electable(b)), trueFirst(s.reached(a, holdfast.MemberSealed), s.reached(b, holdfast.MemberSealed)), s.preference(a, b))
	})
	add("to promote a member although commits may be lost", "%s %s", promote, best.Name)
	return all
}

func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}
