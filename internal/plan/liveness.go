package plan

import (
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/plan/liveness"
)

// judgeNodes updates each node's liveness from the members' reports. It runs before any decision
// about replicas.
func (p *planner) judgeNodes() {
	members := p.members()
	for id, n := range p.snap.Nodes.All("") {
		was := p.nodeStatus(id)
		a, removed := p.removal(id)
		if removed && was.Dead() {
			continue // its heartbeats are rejected, so it cannot come back
		}
		next, changed := liveness.Judge(liveness.Case{Node: n, Status: was, Members: members, Report: p.report}, p.now)
		if removed && !next.Dead() && p.removalTimedOut(a) {
			next.Liveness, next.Since, next.Reason, changed = holdfast.Dead, p.now, "removed from the cluster", true
		}
		if p.drainIsDue(&next) {
			next.Drained, next.DrainAt, changed = true, time.Time{}, true
		}
		if !changed {
			continue
		}
		p.nodeStatuses[id], p.unsettled = &next, true
		p.add(p.statusAction(n, was, &next))
	}
}

// drainIsDue reports whether load balancers have had the time to take a withdrawn node out of rotation.
func (p *planner) drainIsDue(st *holdfast.NodeStatus) bool {
	if st.DrainAt.After(p.now) {
		p.nodesDue = earliest(p.nodesDue, st.DrainAt)
		return false
	}
	return !st.DrainAt.IsZero()
}

// removal returns a node's principal and whether the node was removed from the cluster.
func (p *planner) removal(node string) (a *holdfast.Principal, removed bool) {
	a, ok := p.snap.Principals.Get("node/" + node)
	return a, ok && !a.Removed.IsZero()
}

// removalTimeout is how long a removed node's witnesses have to vote it dead, and its agent to stop
// its replicas. After that, the removal alone makes it dead. A node that is one of its own two
// witnesses can never be voted dead.
const removalTimeout = time.Minute

func (p *planner) removalTimedOut(a *holdfast.Principal) bool {
	at := a.Removed.Add(removalTimeout)
	if at.After(p.now) {
		p.nodesDue = earliest(p.nodesDue, at)
		return false
	}
	return true
}

// members returns the nodes with the member role, or else the cluster's only node.
func (p *planner) members() []string {
	var out []string
	for id, st := range p.snap.NodeStatuses.All("") {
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

// report returns a member's liveness report, or nil if the member is dead.
func (p *planner) report(member string) *holdfast.LivenessReport {
	if p.nodeStatus(member).Dead() {
		return nil
	}
	if r, ok := p.snap.LivenessReports.Get(member); ok {
		return r
	}
	return &holdfast.LivenessReport{Node: member}
}

// statusAction returns the action that writes the new status of n.
func (p *planner) statusAction(n *holdfast.Node, was, next *holdfast.NodeStatus) Action {
	a := Action{
		Text: "node " + n.Name + " must renew its lease again", Reason: "the set of members changed", Quiet: true,
		puts: []any{next}, depends: []any{&holdfast.Node{ID: n.ID}},
	}
	if next.Drained && !was.Drained {
		a.Text, a.Reason, a.Quiet, a.event = "node "+n.Name+" is drained", "its drain delay has passed", false, holdfast.NodeChanged
	}
	if was.Liveness == next.Liveness {
		return a
	}
	a.Quiet, a.Reason = false, next.Reason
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

// nodeStatus returns a node's status, including this plan's changes.
func (p *planner) nodeStatus(node string) *holdfast.NodeStatus {
	if st, ok := p.nodeStatuses[node]; ok {
		return st
	}
	st := p.snap.NodeStatus(node)
	p.nodeStatuses[node] = st
	return st
}

// nextNodeCheck returns the earliest time at which a cooldown, drain delay or removal timeout expires, or the
// zero time if there is none.
func (p *planner) nextNodeCheck() (at time.Time) {
	at = p.nodesDue
	for _, st := range p.nodeStatuses {
		if st.CooldownUntil.After(p.now) {
			at = earliest(at, st.CooldownUntil)
		}
	}
	return at
}
