package plan

import (
	"math/rand/v2"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/store"
)

// Plan returns what is to be done now so that snap becomes what is wanted, and when to plan again even if nothing
// changes until then; the zero time when never. Equal arguments and an equally seeded random, which is used for the IDs
// of new replicas only, give equal actions. When nothing is to be done it returns none.
//
// Of each service Plan never has more replicas meant to run than wanted plus, while a start-first update runs, its
// parallelism; and an update never takes a ready replica away that it may not (see Update).
func Plan(snap *store.Snapshot, now time.Time, random *rand.Rand) (actions []Action, next time.Time) {
	return new(Planner).Plan(snap, now, random)
}

// planner carries one call of Plan.
type planner struct {
	snap   *store.Snapshot
	now    time.Time
	random *rand.Rand

	all       []*replica                    // of the snapshot, or of the apps that are planned, in ID order
	replicas  map[string][]*replica         // by service key, in ID order
	standings map[string]*holdfast.Standing // by node, as this plan has them
	known     map[string]known              // nodes that have replicas
	releases  map[releaseID]*holdfast.Release
	domains   map[string]map[string]bool   // see openDomains
	homes     map[string]*holdfast.Replica // who has a local volume, by the volume's name; made when first needed
	view      *view                        // of nodes and addresses; made when first needed
	created   []created
	waits     map[string]bool // apps that what others do may let go on
	unsettled bool            // something is to be done that is of no app
	actions   []Action
	next      time.Time
	nodesDue  time.Time // when nodes are to be judged again
	whole     bool      // all is looked at
	leveled   int       // services that moved to an empty node
	fewest    *int      // replicas that a node has; nil: not counted
}

// replica is a replica with what its node says of it, and what this plan has decided already. What the snapshot holds
// is never changed, only replaced.
type replica struct {
	*holdfast.Replica
	st       *holdfast.Status   // never nil; empty when its node has not reported
	node     *holdfast.Node     // nil when it is gone
	standing *holdfast.Standing // of node
	removed  bool               // its node is, from the cluster

	reported    bool // by its node
	reportedEnd bool // its node said that it has ended, unlike one that went away with its node
}

var notReported holdfast.Status

func newPlanner(snap *store.Snapshot, now time.Time, random *rand.Rand) *planner {
	return &planner{
		snap: snap, now: now, random: random, replicas: make(map[string][]*replica),
		standings: make(map[string]*holdfast.Standing), known: make(map[string]known),
		releases: make(map[releaseID]*holdfast.Release), domains: make(map[string]map[string]bool), waits: make(map[string]bool),
	}
}

// group sees all replicas, by service.
func (p *planner) group() {
	p.all = make([]*replica, 0, p.snap.Replicas.Len())
	p.groupApp("", "")
}

// groupApp sees the replicas of an app, whose IDs begin with prefix; "" is all. Those of one service are mostly beside each other.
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
		p.all = append(p.all, p.see(p.snap, r))
	}
	flush()
}

// see returns r as it is in snap, whose nodes are those of this plan.
func (p *planner) see(snap *store.Snapshot, r *holdfast.Replica) *replica {
	seen := &replica{Replica: r, st: &notReported}
	if st, ok := snap.Statuses.Get(r.ID); ok {
		seen.st, seen.reported, seen.reportedEnd = st, true, st.State.Ended()
	}
	at := p.at(r.Node)
	seen.node, seen.standing, seen.removed = at.node, at.standing, at.removed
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

// known is a node as replicas on it see it.
type known struct {
	node     *holdfast.Node // nil when it is gone
	standing *holdfast.Standing
	removed  bool
}

func (p *planner) at(node string) known {
	k, ok := p.known[node]
	if !ok {
		k.node, _ = p.snap.Nodes.Get(node)
		k.standing, k.removed = p.standing(node), p.snap.Removed(node)
		p.known[node] = k
	}
	return k
}

// lost reports whether r's node went away with it.
func (r *replica) lost() bool { return r.node == nil || r.standing.Dead() && (!r.Pinned || r.removed) }

// unreachable reports whether r may still run although its node is dead: it is pinned, so nothing fences it.
func (r *replica) unreachable() bool { return r.standing.Dead() && !r.lost() && !r.ended() }

func (r *replica) ended() bool { return r.st.State.Ended() }

// alive reports whether r is meant to run and has not ended.
func (r *replica) alive() bool { return r.Desired == holdfast.Run && !r.ended() }

func (r *replica) ready() bool { return r.alive() && r.st.Ready }

// wake makes the next plan happen at t at the latest.
func (p *planner) wake(t time.Time) {
	if t.After(p.now) && (p.next.IsZero() || t.Before(p.next)) {
		p.next = t
	}
}

// due reports whether t has come; when it has not, the planner wakes up at t.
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

// releaseOf returns nil for a release that is gone.
func (p *planner) releaseOf(app, service string, number int) *holdfast.Release {
	id := releaseID{app, service, number}
	r, known := p.releases[id]
	if !known {
		r, _ = p.snap.Releases.Get(store.ReleaseKey(app, service, number))
		p.releases[id] = r
	}
	return r
}
