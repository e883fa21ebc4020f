// Package safety predicts what each kind of fault would do to a service, from the cluster's current
// state. It is pure. TestSafetyPredictsEachFault in test/e2e injects the faults and checks the
// predictions.
//
// It may import package holdfast, api (for its report types), internal/plan with imagecopy, liveness and place, and internal/store (for
// snapshots).
package safety

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/holdfast/holdfast/internal/plan/imagecopy"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Outcome is the prediction of one fault while it is being made.
type Outcome api.FaultOutcome

// predictor predicts the faults whose outcome depends on the engine.
type predictor interface {
	agentRestarts(*Outcome)
	agentDown(*Outcome)
	nodeDown(*Outcome)
	nodeLost(*Outcome)
	quorumLost(*Outcome)
}

// Of returns the report for a service, or nil if it has no release, is a job, or is being removed.
func Of(snap *store.Snapshot, svc *holdfast.Service) *api.SafetyReport {
	rel, ok := snap.ReleaseOf(svc)
	if !ok || svc.Removing || rel.Spec.Mode == holdfast.Job {
		return nil
	}
	f := gather(snap, svc, &rel.Spec, false)
	for node := range f.runsOn {
		f.noRoom = f.noRoom || !f.spread() && (!f.pinned || f.replication != nil) && stranded(snap, node)[store.ServiceKey(svc.App, svc.Name)]
	}
	for node := range snap.Nodes.All("") {
		if f.noImage == nil && !f.spread() && (f.runsOn[node] || f.ready == 0) {
			f.noImage = imagecopy.Without(snap, f.spec, node)
		}
	}
	kind, _ := rel.Spec.ReportedKind()
	r := &api.SafetyReport{App: svc.App, Service: svc.Name, Kind: kind, Down: f.down}
	engine := f.engine(snap)
	for _, row := range []struct {
		fault   api.Fault
		predict func(*Outcome)
	}{
		{api.FaultReplicaDies, f.replicaDies},
		{api.FaultAgentRestarts, engine.agentRestarts},
		{api.FaultAgentDown, engine.agentDown},
		{api.FaultNodeDown, engine.nodeDown},
		{api.FaultNodeLost, engine.nodeLost},
		{api.FaultQuorumLost, engine.quorumLost},
		{api.FaultPowerCut, f.powerCut},
	} {
		r.Outcomes = append(r.Outcomes, f.outcome(row.fault, row.predict))
	}
	return r
}

func (f *facts) engine(snap *store.Snapshot) predictor {
	if snap.OnKubernetes() {
		return onKubernetes{f}
	}
	return f
}

const alreadyDown = "it is already down"

// outcome completes a prediction with the problems that the service already has.
func (f *facts) outcome(fault api.Fault, predict func(*Outcome)) api.FaultOutcome {
	o := Outcome{Fault: fault, Until: "not at all"}
	predict(&o)
	f.lacksVolumes(&o)
	if f.down != "" {
		o.fails(alreadyDown, "")
	}
	o.Safe, o.Lost = !o.DataLoss && !o.Outage, cmp.Or(o.Lost, "nothing")
	return api.FaultOutcome(o)
}

// loses records a data loss. The first advice given is kept.
func (o *Outcome) loses(what, advice string) {
	if o.DataLoss {
		what = o.Lost + "; " + what
	}
	o.DataLoss, o.Lost, o.Remedy = true, what, cmp.Or(o.Remedy, advice)
}

func (o *Outcome) fails(until, advice string) {
	o.Outage, o.Until, o.Remedy = true, until, cmp.Or(o.Remedy, advice)
}

const (
	addNodes = "add nodes until there are three: holdfast cluster token"
	useDisk  = "keep sessions on disk: durability: fsync"
)

// killed records what is lost when a replica's process dies.
func (f *facts) killed(o *Outcome) {
	switch s := f.spec.Sessions; {
	case f.sticky():
		o.loses("the sticky sessions of the affected replicas", "use sessions: owned, shared or sealed")
	case f.spec.Fleet != nil && (s == nil || s.Mode != holdfast.OwnedSessions):
		o.loses("the matches on the affected servers", "have the server save its state: sessions: owned")
	case f.spec.Fleet != nil:
		o.Lost = "nothing that the server has saved"
	case f.standbys > 0:
		o.Lost = "no committed transaction"
	case s == nil && f.udp && f.spec.Kind != holdfast.Stateful && f.spec.KindReason != "declared":
		o.loses("the in-memory state of its UDP clients", "if it has no state, declare x-holdfast: {kind: stateless}")
	case f.replication != nil:
		o.Lost = cmp.Or(o.Lost, "nothing that was fsynced")
	case f.spec.Kind == holdfast.Stateful && !f.spec.Persists():
		o.loses("its in-memory state", "store data that must survive in a volume")
	case f.spec.Kind == holdfast.Stateful:
		o.Lost = cmp.Or(o.Lost, "nothing that is on disk")
	}
}

// lacksVolumes adds the volumes that are missing. A replica that still has one mounted keeps it until the replica ends, and no
// other starts after it.
func (f *facts) lacksVolumes(o *Outcome) {
	spared := o.Fault == api.FaultAgentRestarts || o.Fault == api.FaultAgentDown || o.Fault == api.FaultQuorumLost
	if len(f.missing) == 0 || spared && f.ready > f.intact {
		return
	}
	o.Remedy = f.missing[0].remedy
	for _, m := range f.missing {
		o.loses(m.what, "")
	}
	if f.intact == 0 {
		o.fails("until the volume is back or recovered", "")
	}
}

func (f *facts) replicaDies(o *Outcome) {
	f.killed(o)
	switch {
	case f.ready > 1 && f.interchangeable():
		o.Until = "not at all: other replicas serve requests"
	case f.standbys > 1 && f.failoverRisk == "":
		o.Until = "for about 1s, while a standby is promoted"
	case f.spec.Restart.Condition == "none":
		o.fails("until it is deployed again", "set restart: always")
	default:
		o.Until = "for " + f.startTime()
	}
}

func (f *facts) agentRestarts(o *Outcome) {
	if f.sessionsInMemory && f.sessionHosts < 2 {
		o.loses("all sessions, if it is an upgrade", useDisk)
	}
}

func (f *facts) agentDown(o *Outcome) {
	const supervise = "let systemd restart the agent: holdfast agent install"
	switch {
	case f.nodes < 2:
	case f.standbys > 0, f.replication != nil && f.replication.risk == "":
		f.killed(o)
		o.fails("at that node, until the agent is back; other nodes fail over", supervise)
	case f.fenced:
		o.fails(fmt.Sprintf("at that node, until the agent is back: replicas are fenced after %v", f.lease), supervise)
		f.killed(o)
	case f.pinned:
		o.fails("at other nodes, until the agent is back: it keeps running", supervise)
	case f.sessionHosts > 0 && f.spec.Sessions.Mode == holdfast.OwnedSessions && len(f.runsOn) < 2:
		f.killed(o)
		o.fails("in sessions that use both that node and another, until the agent is back", "run replicas on at least two nodes")
	case f.noImage != nil:
		f.killed(o)
		f.lacksImage(o, "at other nodes, until the agent is back")
	default: // other nodes replace its replicas
		f.killed(o)
		if f.sessionHosts > 0 {
			o.Until = "not at all, if the session store's port is open: holdfast node doctor"
		}
	}
}

func (f *facts) nodeDown(o *Outcome) { f.withoutNode(o, "until the node is back") }

func (f *facts) nodeLost(o *Outcome) {
	until := "until it is deployed on another node"
	if len(f.onlyCopy) > 0 {
		o.loses("everything in "+strings.Join(f.onlyCopy, ", ")+": no other node has a copy", f.dataRemedy())
	}
	for _, b := range f.copies {
		o.loses(fmt.Sprintf("data written to %s after %s", b.Volume, b.Taken.UTC().Format("2006-01-02 15:04:05 UTC")), f.dataRemedy())
		until = "until holdfast volume recover"
	}
	if f.sessionHosts == 1 && !f.sessionsInMemory {
		o.loses("all sessions: one node has them", addNodes)
	}
	if !f.spareMember() {
		until = "until the cluster is recovered or restored"
	}
	f.withoutNode(o, until)
}

// withoutNode adds what happens while one node is off. until says how an outage would end.
func (f *facts) withoutNode(o *Outcome, until string) {
	f.killed(o)
	if f.sessionsInMemory && f.sessionHosts < 2 {
		o.loses("all sessions: they are in the memory of one node", useDisk)
	}
	spread := f.spread()
	switch {
	case f.nodes < 2 && f.deadMembers == 0:
		o.fails(until+": there is no other node", addNodes)
	case f.standbys > 0:
		f.databaseWithoutNode(o, until, f.detection())
	case f.replication != nil:
		f.volumesWithoutNode(o, until)
	case f.noRoom && !spread && f.spareMember() && (!f.pinned || len(f.volumes)+len(f.onlyCopy) == 0):
		o.fails(until+": it fits on no other node", "add a node, or relax its reservations and constraints")
	case f.pinned:
		o.fails(until+": no other node can run it", f.dataRemedy())
	case !f.spareMember() && spread && f.sessionHosts == 0:
		o.Until = "not at all, but nothing is replaced " + until
	case !f.spareMember():
		o.fails(until+": quorum would be lost", f.quorumRemedy())
	case spread && f.sessionHosts > 0:
		o.Until = "for about 2s, while the session store fails over"
	case spread:
		o.Until = "not at all: replicas on other nodes serve requests"
	case f.noImage != nil:
		f.lacksImage(o, until)
	default:
		o.Until = fmt.Sprintf("for %v to detect it, then %s", f.detection(), f.startTime())
	}
}

// lacksImage records that a replacement would depend on a registry, which may be down or refuse the node.
func (f *facts) lacksImage(o *Outcome, until string) {
	other := "no other node"
	if f.noImage.Arch != "" {
		other = "no other " + f.noImage.Arch + " node"
	}
	o.fails(fmt.Sprintf("%s, unless a registry serves %s: %s has that image", until, f.noImage.Image, other),
		cmp.Or(f.noImage.Error, "wait until the image has been copied, and check again with holdfast safety"))
}

func (f *facts) quorumLost(o *Outcome) {
	const until = "until quorum is back"
	switch {
	case f.nodes < 2 && f.deadMembers == 0:
		f.nodeDown(o)
		return
	case f.fenced:
		f.killed(o)
		o.fails(until+": its replicas are fenced", "")
	case f.standbys > 0, f.needsStandby:
		f.killed(o)
		o.fails(until+", unless the primary and a standby survive", "")
	case f.sessionHosts > 0:
		o.fails(until+": the session store needs it", "")
	default:
		o.Until = "not at all while a replica survives; none is replaced"
	}
	if f.sticky() && !f.fenced { // some sticky sessions were on the lost nodes
		f.killed(o)
	}
	if f.sessionsInMemory {
		o.loses("the last session writes, or all sessions: they are in memory only", useDisk)
	}
}

func (f *facts) powerCut(o *Outcome) {
	f.killed(o)
	if f.sessionsInMemory {
		o.loses("all sessions: they are in memory only", useDisk)
	}
	o.Until = "until the nodes have booted, then " + f.startTime()
}
