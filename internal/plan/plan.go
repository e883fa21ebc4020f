package plan

import (
	"math/rand/v2"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Plan returns the actions that move snap towards the desired state, or none if it is there. next
// is when to plan again if nothing changes, or the zero time for never. The result is deterministic
// for equal arguments and an equally seeded random, which is used for new replica IDs and
// database passwords, and so must be unpredictable.
//
// A service never has more replicas with desired state Run than its desired count, plus its
// parallelism during a start-first update. An update never stops more ready replicas than its
// policy allows (see holdfast.Update).
func Plan(snap *store.Snapshot, now time.Time, random *rand.Rand) (actions []Action, next time.Time) {
	return new(Planner).Plan(snap, now, random)
}

// planner holds the state of one call of Plan.
type planner struct {
	snap   *store.Snapshot
	now    time.Time
	random *rand.Rand
	// delegates means that Kubernetes chooses machines and addresses, and replicas are assigned to virtual nodes.
	delegates bool

	all          []*replica                      // of the apps being planned, in ID order
	replicas     map[string][]*replica           // by service key, in ID order
	nodeStatuses map[string]*holdfast.NodeStatus // by node, including this plan's changes
	nodeInfos    map[string]nodeInfo             // nodes that have replicas
	releases     map[releaseID]*holdfast.Release
	domains      map[string]map[string]bool   // see openDomains
	volumeUser   map[string]*holdfast.Replica // newest replica that mounts each local volume, by name; built lazily
	view         *view                        // built lazily
	created      []created
	waits        map[string]bool   // blocked apps, which changes to other apps may unblock
	newPrimaries map[string]string // the nodes of the replicated volumes that this plan creates
	unsettled    bool              // there are actions that belong to no app
	actions      []Action
	next         time.Time
	nodesDue     time.Time // when to judge nodes again
	fullPass     bool      // this is a full pass over all apps
	rebalanced   int       // services rebalanced so far
	fewest       *int      // lowest replica count of any node; nil until computed
}

// replica is a replica with its status and this plan's changes. Records from the snapshot are
// replaced, never modified.
type replica struct {
	*holdfast.Replica
	st         *holdfast.Status     // never nil; empty when its node has not reported
	node       *holdfast.Node       // nil if the node was deleted
	nodeStatus *holdfast.NodeStatus // of node
	removed    bool                 // its node was removed from the cluster
	sealedOff  bool                 // its node is dead, and its volume has failed over

	reported    bool // its node has written a status
	reportedEnd bool // its node reported a terminal state, as opposed to being lost
}

var notReported holdfast.Status

func newPlanner(snap *store.Snapshot, now time.Time, random *rand.Rand) *planner {
	return &planner{
		snap: snap, now: now, random: random, delegates: snap.OnKubernetes(), replicas: make(map[string][]*replica),
		nodeStatuses: make(map[string]*holdfast.NodeStatus), nodeInfos: make(map[string]nodeInfo),
		releases: make(map[releaseID]*holdfast.Release), domains: make(map[string]map[string]bool), waits: make(map[string]bool),
		newPrimaries: make(map[string]string),
	}
}

// group loads all replicas and groups them by service.
func (p *planner) group() {
	p.all = make([]*replica, 0, p.snap.Replicas.Len())
	p.groupApp("", "")
}

// groupApp loads the replicas of app whose IDs start with prefix; "" selects all. A service's
// replicas are usually adjacent in ID order.
func (p *planner) groupApp(app, prefix string) {
	first := len(p.all)
	flush := func() {
		if first < len(p.all) {
			key := store.ServiceKey(p.all[first].App, p.all[first].Service)
			p.replicas[key] = append(p.replicas[key], p.all[first:]...)
			first = len(p.all)
		}
	}
	for _, r := range p.snap.Replicas.All(prefix) {
		if app != "" && r.App != app {
			continue
		}
		if first < len(p.all) && (p.all[first].Service != r.Service || p.all[first].App != r.App) {
			flush()
		}
		p.all = append(p.all, p.observe(p.snap, r))
	}
	flush()
}

// observe combines r with its status in snap and this plan's view of its node.
func (p *planner) observe(snap *store.Snapshot, r *holdfast.Replica) *replica {
	seen := &replica{Replica: r, st: &notReported}
	if st, ok := snap.Statuses.Get(r.ID); ok {
		seen.st, seen.reported, seen.reportedEnd = st, true, st.State.Ended()
	}
	at := p.at(r.Node)
	seen.node, seen.nodeStatus, seen.removed = at.node, at.status, at.removed
	seen.sealedOff = r.Pinned && at.status.Dead() && sealedOff(snap, r)
	if seen.unreachable() {
		last := *seen.st
		last.Ready = false
		seen.st = &last
	}
	if seen.lost() && !seen.st.State.Ended() {
		gone := *seen.st
		gone.State, gone.Reason, gone.Ready = holdfast.Failed, "its node is gone", false
		if seen.node != nil {
			gone.Reason = "node " + seen.node.Name + " is dead"
		}
		seen.st = &gone
	}
	return seen
}

// nodeInfo caches the lookups for a node that has replicas.
type nodeInfo struct {
	node    *holdfast.Node // nil if the node was deleted
	status  *holdfast.NodeStatus
	removed bool
}

func (p *planner) at(node string) nodeInfo {
	k, ok := p.nodeInfos[node]
	if !ok {
		k.node, _ = p.snap.Host(node)
		k.status, k.removed = p.nodeStatus(node), p.snap.Removed(node)
		p.nodeInfos[node] = k
	}
	return k
}

// lost reports whether r was lost with its node.
func (r *replica) lost() bool {
	return r.node == nil || r.nodeStatus.Dead() && (!r.Pinned || r.removed || r.sealedOff)
}

// unreachable reports whether r may still run although its node is dead: it is pinned, so nothing fences it.
func (r *replica) unreachable() bool { return r.nodeStatus.Dead() && !r.lost() && !r.ended() }

// silent reports whether r counts as failed only because its node is dead.
func (r *replica) silent() bool { return r.node != nil && !r.removed && r.lost() && !r.reportedEnd }

func (r *replica) ended() bool { return r.st.State.Ended() }

// alive reports whether r has desired state Run and has not ended.
func (r *replica) alive() bool { return r.Desired == holdfast.Run && !r.ended() }

func (r *replica) ready() bool { return r.alive() && r.st.Ready }

// wake schedules the next plan for no later than t.
func (p *planner) wake(t time.Time) {
	if t.After(p.now) && (p.next.IsZero() || t.Before(p.next)) {
		p.next = t
	}
}

// due reports whether t has passed. If not, it schedules the next plan for t.
func (p *planner) due(t time.Time) bool {
	if t.After(p.now) {
		p.wake(t)
		return false
	}
	return true
}

func (p *planner) add(a Action) { p.actions = append(p.actions, a) }

func (p *planner) release(s *holdfast.Service, number int) *holdfast.Release {
	return p.releaseOf(s.App, s.Name, number)
}

type releaseID struct {
	app, service string
	number       int
}

// releaseOf returns a release, or nil if it was deleted.
func (p *planner) releaseOf(app, service string, number int) *holdfast.Release {
	id := releaseID{app, service, number}
	r, known := p.releases[id]
	if !known {
		r, _ = p.snap.Releases.Get(store.ReleaseKey(app, service, number))
		p.releases[id] = r
	}
	return r
}
