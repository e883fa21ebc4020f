package plan

import (
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/plan/liveness"
)

// judgeNodes gives each node the liveness that the members' reports make, before anything is decided about replicas.
func (p *planner) judgeNodes() {
	members := p.members()
	for id, n := range p.snap.Nodes.All("") {
		was := p.standing(id)
		a, removed := p.removal(id)
		if removed && was.Dead() {
			continue // nobody hears it any more, and it does not come back
		}
		next, changed := liveness.Judge(liveness.Case{Node: n, Standing: was, Members: members, Report: p.report}, p.now)
		if removed && !next.Dead() && p.letGo(a) {
			next.Liveness, next.Since, next.Why, changed = holdfast.Dead, p.now, "removed from the cluster", true
		}
		if !changed {
			continue
		}
		p.standings[id], p.unsettled = &next, true
		p.add(p.judged(n, was, &next))
	}
}

// removal returns the admission of a node that people took out of the cluster.
func (p *planner) removal(node string) (a *holdfast.Admission, removed bool) {
	a, ok := p.snap.Admissions.Get("node/" + node)
	return a, ok && !a.Removed.IsZero()
}

// letGoAfter is how long the witnesses of a removed node have to find it dead, and its agent to end its replicas. Of two witnesses
// that are one the node itself they never do; then the word of those who removed it counts.
const letGoAfter = time.Minute

func (p *planner) letGo(a *holdfast.Admission) bool {
	at := a.Removed.Add(letGoAfter)
	if at.After(p.now) {
		p.nodesDue = earliest(p.nodesDue, at)
		return false
	}
	return true
}

// members returns the nodes that hold the cluster's state: those that are known to, or else the only one.
func (p *planner) members() []string {
	var out []string
	for id, st := range p.snap.Standings.All("") {
		if _, there := p.snap.Nodes.Get(id); there && st.Role == holdfast.RoleMember {
			out = append(out, id)
		}
	}
	if len(out) == 0 && p.snap.Nodes.Len() == 1 {
		for id := range p.snap.Nodes.All("") {
			return []string{id}
		}
	}
	return out
}

// report returns what a member says of silent nodes. The dead say nothing.
func (p *planner) report(member string) *holdfast.Witness {
	if p.standing(member).Dead() {
		return nil
	}
	if r, ok := p.snap.Witnesses.Get(member); ok {
		return r
	}
	return &holdfast.Witness{Node: member}
}

// judged is the action that gives n its standing.
func (p *planner) judged(n *holdfast.Node, was, next *holdfast.Standing) Action {
	a := Action{
		Text: "node " + n.Name + " renews its lease anew", Reason: "its witnesses changed", Quiet: true,
		puts: []any{next}, depends: []any{&holdfast.Node{ID: n.ID}},
	}
	if was.Liveness == next.Liveness {
		return a
	}
	a.Quiet, a.Reason = false, next.Why
	switch next.Liveness {
	case holdfast.Suspect:
		a.Text, a.event = "node "+n.Name+" is suspect", holdfast.NodeSuspected
	case holdfast.Dead:
		a.Text, a.event = "node "+n.Name+" is dead", holdfast.NodeLost
	default:
		a.Text, a.event = "node "+n.Name+" is alive", holdfast.NodeReturned
	}
	return a
}

// standing returns what the cluster holds of a node, as this plan has it.
func (p *planner) standing(node string) *holdfast.Standing {
	if st, ok := p.standings[node]; ok {
		return st
	}
	st := p.snap.Standing(node)
	p.standings[node] = st
	return st
}

// calmAt returns when nodes are to be looked at again though nothing changes: when the next that fell may be used, or one that was
// removed is let go; the zero time for never.
func (p *planner) calmAt() (at time.Time) {
	at = p.nodesDue
	for _, st := range p.standings {
		if st.Calm.After(p.now) {
			at = earliest(at, st.Calm)
		}
	}
	return at
}
