package plan

import (
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/plan/liveness"
	"github.com/holdfast/holdfast/pkg/holdfast"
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
		spare := was.Degraded.Severe && p.canSpare(members)
		report := func(member string) *holdfast.LivenessReport { return p.report(member, was) }
		next, changed := liveness.Judge(liveness.Case{Node: n, Status: was, Members: members, Report: report, Spare: spare}, p.now)
		if !next.EvictAt.IsZero() {
			p.nodesDue = earliest(p.nodesDue, next.EvictAt)
		}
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

// canSpare reports whether the cluster works better without a severely degraded node. That takes a quorum of healthy members, and at
// least as many healthy nodes as degraded ones. Otherwise the fault is probably in something that they share, such as a storage network.
func (p *planner) canSpare(members []string) bool {
	healthy, degraded, healthyMembers := 0, 0, 0
	for id := range p.snap.Nodes.All("") {
		switch st := p.nodeStatus(id); {
		case p.snap.Removed(id):
		case st.Degraded.Severe:
			degraded++
		case !st.Dead():
			if !st.Drained {
				healthy++
			}
			if slices.Contains(members, id) {
				healthyMembers++
			}
		}
	}
	return healthy >= degraded && 2*healthyMembers > len(members)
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

// report returns a member's liveness report, or nil if it does not count for the node with status of. A dead member's does not.
// An evicted member may still run, so it counts if it misses the node's heartbeats. Its silence means nothing.
func (p *planner) report(member string, of *holdfast.NodeStatus) *holdfast.LivenessReport {
	r, ok := p.snap.LivenessReports.Get(member)
	if !ok {
		r = &holdfast.LivenessReport{Node: member}
	}
	s, suspects := r.Suspicions[of.Node]
	if st := p.nodeStatus(member); st.Dead() && !(st.Evicted && suspects && !s.Resumed && s.Epoch >= of.Epoch) {
		return nil
	}
	return r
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
	switch {
	case !next.EvictAt.IsZero() && !next.EvictAt.Equal(was.EvictAt):
		a.Text, a.Reason = "node "+n.Name+" is about to be evicted", next.Degraded.Reason
	case next.Evicted && !was.Evicted:
		a.Text, a.Reason, a.Quiet, a.event = "evict node "+n.Name, next.Degraded.Reason, false, holdfast.NodeChanged
	case was.Evicted && !next.Evicted:
		a.Text, a.Reason, a.Quiet, a.event = "readmit node "+n.Name, "it has recovered", false, holdfast.NodeChanged
		if next.Degraded.Severe {
			a.Reason = "too few other nodes are healthy"
		}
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

// nextNodeCheck returns the earliest time at which a cooldown, drain delay, eviction delay or removal timeout expires, or the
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
