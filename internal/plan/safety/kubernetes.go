package safety

import (
	"strings"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// onKubernetes predicts the faults whose outcome differs on Kubernetes. There, an agent is the pod of a member, no node can be
// fenced, and Holdfast cannot tell where a StorageClass keeps its data.
type onKubernetes struct{ *facts }

const addMembers = "run three members on three nodes: holdfast kube install --members 3"

func (f onKubernetes) agentRestarts(o *Outcome) {
	if f.members > 1 {
		o.Until = "not at all, but its connections are closed, also those to the session store"
		return
	}
	f.facts.agentRestarts(o)
	o.fails("until it is back: it has the only gateway", addMembers)
}

func (f onKubernetes) agentDown(o *Outcome) {
	switch {
	case f.spareMember():
		o.Until = "for " + f.detection().String() + " at its gateway, until the load balancer drops it"
	case f.members > 1:
		o.fails("until it is back: quorum would be lost", "bring back the members that are dead")
	default:
		o.fails("until it is back: it has the only gateway", addMembers)
	}
}

func (f onKubernetes) nodeDown(o *Outcome) {
	f.killed(o)
	switch f.agentDown(o); {
	case o.Outage:
	case f.standbys > 0:
		f.databaseWithoutNode(o, "", holdfast.PodUnresponsiveAfter)
	case f.spec.Kind == holdfast.Stateful:
		o.fails("until the node is back or deleted: Kubernetes cannot fence it", "use a service that replicates its data")
	case len(f.machines) < 2:
		o.Until = "for about 50s, until Kubernetes notices, then " + f.startTime()
	}
}

func (f onKubernetes) nodeLost(o *Outcome) {
	if len(f.onlyCopy) > 0 {
		o.loses("everything in "+strings.Join(f.onlyCopy, ", ")+", unless its StorageClass keeps it off the node",
			"use a StorageClass that replicates, or a service that replicates its data")
	}
	if f.sessionHosts == 1 {
		o.loses("all sessions, unless the member's StorageClass keeps them off the node", addMembers)
	}
	f.nodeDown(o)
}

func (f onKubernetes) quorumLost(o *Outcome) {
	if f.members == 1 {
		f.agentDown(o)
		return
	}
	f.facts.quorumLost(o)
	if !o.Outage {
		o.Until = "not at all while its pods stay: the gateways learn of no new ones"
	}
}
