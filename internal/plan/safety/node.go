package safety

import (
	"cmp"
	"slices"

	"github.com/holdfast/holdfast/internal/plan/imagecopy"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// OfNode predicts the failure of one node, where Of assumes the worst one. It returns the affected services. node is an ID or, on
// Kubernetes, the name of a machine, which is assumed to run a member too.
func OfNode(snap *store.Snapshot, node string) (impacts []api.ServiceImpact, losesQuorum bool) {
	return ofNode(snap, node, "")
}

// ofNode is OfNode for the services whose keys start with prefix.
func ofNode(snap *store.Snapshot, node, prefix string) (impacts []api.ServiceImpact, losesQuorum bool) {
	st := snap.NodeStatus(node)
	cluster := &facts{spec: &holdfast.Spec{}}
	cluster.gatherNodes(snap)
	rest, _ := connectedMembers(snap, node)
	cluster.nonVoter = st.Role == holdfast.RoleWorker || st.Dead() || cluster.partition != "" && rest > cluster.members/2
	noRoom := stranded(snap, node)
	for _, svc := range snap.Services.All(prefix) {
		rel, ok := snap.ReleaseOf(svc)
		if !ok || svc.Removing {
			continue
		}
		f := gather(snap, svc, &rel.Spec, cluster.nonVoter)
		f.noRoom = noRoom[store.ServiceKey(svc.App, svc.Name)]
		if !f.spread() {
			f.noImage = imagecopy.Without(snap, f.spec, node)
		}
		voters := snap.SessionVoters(store.ServiceKey(svc.App, cmp.Or(rel.Spec.Sessions.GuestOf(), svc.Name)))
		if down, lost := f.predictionsFor(snap, svc, node, voters); down != nil {
			down, lost = withSessionQuorum(snap, voters, node, down), withSessionQuorum(snap, voters, node, lost)
			impacts = append(impacts, api.ServiceImpact{App: svc.App, Service: svc.Name, Down: f.outcome(api.FaultNodeDown, down), Lost: f.outcome(api.FaultNodeLost, lost)})
		}
	}
	return impacts, !cluster.spareMember()
}

// predictionsFor chooses the predictions by what the service has on node. They are nil if the service is not affected.
func (f *facts) predictionsFor(snap *store.Snapshot, svc *holdfast.Service, node string, voters []string) (down, lost func(*Outcome)) {
	engine, db := f.engine(snap), snap.DatabaseOf(svc.App, svc.Name)
	if !slices.Contains(voters, node) && len(voters) > 0 && f.spareMember() && !snap.OnKubernetes() {
		f.sessionHosts, f.sessionsInMemory = 0, false
	}
	holdsData := f.holdsData(snap, svc, node)
	switch n, _ := snap.Nodes.Get(node); {
	case f.spec.Mode == holdfast.Job && !holdsData:
	case f.spec.Mode == holdfast.Job:
		f.down = ""
		if f.replication != nil {
			return engine.nodeDown, engine.nodeLost
		}
		return func(o *Outcome) { o.fails("until the node is back: its data is there", "") }, engine.nodeLost
	case n != nil && n.Pod:
		return engine.agentDown, engine.agentDown
	case db != nil && db.Primary != "":
		on := func(member string) bool { return member == node || snap.MemberNodeName(db, member) == node }
		alsoLost := func(member string) bool {
			return !on(member) && (snap.NodeStatus(member).Dead() || snap.Removed(member))
		}
		if db.Protected && !alsoLost(db.Primary) && !slices.ContainsFunc(db.Voters, alsoLost) && !snap.OnKubernetes() {
			f.onlyCopy, f.copies = nil, nil // the other members have every commit, also while a failover makes them unready
		}
		if on(db.Primary) || !db.Open && holdsData {
			return engine.nodeDown, engine.nodeLost
		}
		if holdsData || runsOn(snap, svc, node) || !f.spareMember() {
			replicating := len(db.Voters) == 0 || slices.ContainsFunc(db.Voters, func(v string) bool { return !on(v) && f.runsOn[v] })
			predict := func(o *Outcome) { f.primarySurvives(o, replicating) }
			return predict, predict
		}
	case holdsData || runsOn(snap, svc, node):
		return engine.nodeDown, engine.nodeLost
	case f.replication != nil && (!f.spareMember() || slices.ContainsFunc(f.replication.volumes, func(rv *holdfast.ReplicatedVolume) bool { return rv.Member(node) != nil })):
		predict := func(o *Outcome) { f.volumesWithoutStandby(o, snap, node) }
		return predict, predict
	case !f.spareMember():
		return engine.quorumLost, engine.quorumLost
	case f.noImage != nil && f.ready == 0 && f.down == "": // scaled to zero
		predict := func(o *Outcome) { f.lacksImage(o, "until the node is back") }
		return predict, predict
	case slices.Contains(voters, node):
		predict := func(o *Outcome) { o.Until = "for about 2s, if the session store fails over" }
		return predict, predict
	}
	return nil, nil
}

// anyReplica reports whether a replica of the service on node matches. Its status is zero until the node has reported one.
func anyReplica(snap *store.Snapshot, svc *holdfast.Service, node string, matches func(*holdfast.Replica, *holdfast.Status) bool) bool {
	for id, r := range snap.Replicas.All(svc.App + "-" + svc.Name + "-") {
		st, reported := snap.Statuses.Get(id)
		if !reported {
			st = &holdfast.Status{}
		}
		if r.App == svc.App && r.Service == svc.Name && (r.Node == node || st.Pod.Node == node) && matches(r, st) {
			return true
		}
	}
	return false
}

// runsOn also counts replicas that are unready or draining, because they may still have state and clients.
func runsOn(snap *store.Snapshot, svc *holdfast.Service, node string) bool {
	return !snap.NodeStatus(node).Dead() && anyReplica(snap, svc, node, func(_ *holdfast.Replica, st *holdfast.Status) bool { return !st.State.Ended() })
}

// holdsData reports whether node has a volume or a writable host path of the service.
func (f *facts) holdsData(snap *store.Snapshot, svc *holdfast.Service, node string) bool {
	return slices.ContainsFunc(f.volumes, func(v string) bool { return snap.BindingOn(v, node).Node == node }) ||
		slices.ContainsFunc(svc.HostPaths, func(p holdfast.HostPath) bool { return p.Writable && slices.Contains(p.Nodes, node) }) ||
		len(f.onlyCopy) > 0 && anyReplica(snap, svc, node, func(r *holdfast.Replica, _ *holdfast.Status) bool {
			return r.Lineage != "" || f.spec.Mode == holdfast.Global
		})
}

// primarySurvives predicts a database's loss of a node other than its primary's. replicating says whether the primary keeps the
// standby that it needs.
func (f *facts) primarySurvives(o *Outcome, replicating bool) {
	o.Lost = "no committed transaction"
	switch {
	case replicating:
		o.Until = "not at all: the primary is on another node"
	case f.spec.Database != nil && f.spec.Database.Durability == holdfast.DurabilityPreferred && f.spareMember():
		o.Until = "for a few seconds, until the primary continues without a standby"
	default:
		o.fails("until another standby is streaming: commits need two nodes", addStandbys)
	}
}

// withSessionQuorum adds to predict that a keyspace has its own quorum, whose voters may differ from the cluster's members.
func withSessionQuorum(snap *store.Snapshot, voters []string, node string, predict func(*Outcome)) func(*Outcome) {
	left := len(slices.DeleteFunc(slices.Clone(voters), func(v string) bool { return v == node || snap.NodeStatus(v).Dead() }))
	return func(o *Outcome) {
		if predict(o); !slices.Contains(voters, node) || left > len(voters)/2 {
			return
		}
		if !o.Outage {
			o.fails("until the session store has quorum again", "")
		}
		if o.Fault == api.FaultNodeLost && !o.DataLoss {
			o.loses("the sessions that no other live node has", "keep three members alive")
		}
	}
}
