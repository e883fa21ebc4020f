package plan

import (
	"maps"
	"math/rand/v2"
	"path"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/store"
)

// fullPassInterval is how often a Planner examines the whole state, regardless of changes.
const fullPassInterval = time.Minute

// Planner plans incrementally over successive snapshots. It gives the same result as Plan, except
// for Rebalance and Consolidate moves. It examines only the apps that changed since the previous plan, had pending
// work then, or have a deadline due. Any change to nodes causes a full pass.
//
// The zero value is ready to use. Discard a Planner that is no longer used, because it retains all
// later changes in memory.
type Planner struct {
	last         *store.Snapshot
	view         *view // view and domains cache data from last; nil until needed
	domains      map[string]map[string]bool
	lastFullPass time.Time            // time of the last full pass; zero forces one
	due          map[string]time.Time // next deadline of each app
	nodeDeadline time.Time            // of the next full pass: see nextNodeCheck and replicateVolumes
	busy         map[string]bool      // apps with pending work
}

// Plan is like the function Plan. All snapshots must come from the same store.
func (m *Planner) Plan(snap *store.Snapshot, now time.Time, random *rand.Rand) (actions []Action, next time.Time) {
	p := newPlanner(snap, now, random)
	changes := m.follow(p)
	if m.lastFullPass.IsZero() || now.Round(0).Sub(m.lastFullPass).Abs() >= fullPassInterval { // also after a jump of the wall clock
		m.planAll(p)
	} else {
		m.planChanged(p, changes)
	}
	m.finish(p)
	return p.actions, earliest(p.next, m.nodeDeadline)
}

// changes lists what changed since the previous plan.
type changes struct {
	replicas map[string]bool
	apps     map[string]bool
	files    bool
}

// follow updates the cached state from the changes since the last plan, or invalidates it.
func (m *Planner) follow(p *planner) changes {
	c := changes{replicas: make(map[string]bool), apps: make(map[string]bool)}
	if m.last == nil {
		return c
	}
	all, ok := p.snap.Since(m.last)
	services := make(map[string]bool)
	for _, change := range all {
		app, rest, _ := strings.Cut(change.Key, "/")
		switch change.Table {
		case store.Nodes:
			ok = ok && isHeartbeat(m.last, p.snap, change.Key)
		case store.NodeStatuses, store.LivenessReports, store.Principals, store.Moves, store.ReplicatedVolumes:
			ok = false
		case store.Apps, store.Services, store.Releases:
			c.apps[app] = true
			c.files = true
			if service, _, _ := strings.Cut(rest, "/"); service != "" {
				services[store.ServiceKey(app, service)] = true
			}
		case store.Replicas, store.Statuses:
			c.replicas[change.Key] = true
		case store.Drains:
			c.replicas[app] = true // a drain's key starts with the replica ID
		case store.Occupancies:
			occupancyChanges(m.last, p.snap, change.Key, c.replicas)
		case store.VolumeBindings:
			ok = ok && isMissing(m.last, change.Key) == isMissing(p.snap, change.Key) && p.snap.ReplicatedVolume(change.Key) == nil
		case store.VolumeCopies:
			if rv, known := p.snap.ReplicatedVolumes.Get(path.Dir(change.Key)); known {
				c.apps[rv.App], ok = true, ok && p.snap.MoveOf(rv.Volume) == nil
			}
		case store.Databases, store.Allocations:
			c.apps[app] = true
		case store.Files:
			c.files = true
		}
	}
	if due := !m.nodeDeadline.IsZero() && !m.nodeDeadline.After(p.now); !ok || due {
		m.invalidate()
		return c
	}
	if m.domains != nil {
		p.domains = m.domains
	}
	for _, snap := range []*store.Snapshot{m.last, p.snap} {
		for id := range c.replicas {
			if r, there := snap.Replicas.Get(id); there {
				c.apps[r.App] = true
			}
		}
	}
	if m.view != nil {
		m.view.nodes.Settle()
		m.recount(p, m.last, c.replicas, services, -1)
		m.recount(p, p.snap, c.replicas, services, 1)
		p.view = m.view
	}
	return c
}

// isHeartbeat reports whether only the Seen time of a node's record changed.
func isHeartbeat(old, now *store.Snapshot, node string) bool {
	was, there := old.Nodes.Get(node)
	is, still := now.Nodes.Get(node)
	if !there || !still {
		return false
	}
	same := *was
	same.Seen = is.Seen
	return reflect.DeepEqual(&same, is)
}

// invalidate forces the next plan to be a full pass.
func (m *Planner) invalidate() { m.view, m.domains, m.lastFullPass = nil, nil, time.Time{} }

// recount adds the resources that replicas and services hold in snap to the view, or subtracts
// them.
func (m *Planner) recount(p *planner, snap *store.Snapshot, replicas, services map[string]bool, by int) {
	for id := range replicas {
		if r, there := snap.Replicas.Get(id); there {
			rel, _ := snap.ReleaseOfReplica(r)
			m.view.count(p.observe(snap, r), rel, by)
		}
	}
	for key := range services {
		if s, there := snap.Services.Get(key); there {
			m.view.addresses.reserve(snap, s, by)
		}
	}
}

func (m *Planner) planAll(p *planner) {
	m.lastFullPass, m.due, p.fullPass = p.now, make(map[string]time.Time), true
	p.judgeNodes()
	p.group()
	p.moves()
	volumesDue := p.replicateVolumes(func(string) bool { return true })
	app := ""
	for _, s := range p.snap.Services.All("") {
		if s.App != app {
			m.endApp(p, app)
			app = s.App
		}
		p.service(s)
	}
	m.endApp(p, app)
	p.reap()
	m.nodeDeadline = earliest(p.nextNodeCheck(), volumesDue)
}

// planChanged plans the apps that changed, have pending work, or have a deadline due.
func (m *Planner) planChanged(p *planner, c changes) {
	for app, at := range m.due {
		if !at.After(p.now) {
			c.apps[app] = true
		}
	}
	maps.Copy(c.apps, m.busy)
	// Use service key order, as a full pass does.
	apps := slices.SortedFunc(maps.Keys(c.apps), func(a, b string) int { return strings.Compare(a+"/", b+"/") })
	for _, app := range apps {
		p.groupApp(app, app+"-")
	}
	m.nodeDeadline = earliest(m.nodeDeadline, p.replicateVolumes(func(app string) bool { return c.apps[app] }))
	for _, app := range apps {
		for _, s := range p.snap.Services.All(app + "/") {
			p.service(s)
		}
		m.endApp(p, app)
	}
	p.reapChanged(apps, c)
}

// endApp records an app's next deadline.
func (m *Planner) endApp(p *planner, app string) {
	delete(m.due, app)
	if !p.next.IsZero() {
		m.due[app], p.next = p.next, time.Time{}
	}
}

// finish ends a plan. It removes the new replicas from the view, since they are not committed yet,
// and marks apps with actions for the next plan.
func (m *Planner) finish(p *planner) {
	m.last, m.view, m.busy, m.domains = p.snap, p.view, p.waits, p.domains
	for _, a := range p.actions {
		m.busy[a.App] = true
	}
	for _, c := range p.created {
		m.view.count(c.replica, c.release, -1)
	}
	if p.unsettled { // the decisions about nodes are not committed yet either
		m.invalidate()
	}
	for _, at := range m.due {
		p.next = earliest(p.next, at)
	}
}

// earliest returns the earlier of two times. The zero time means never.
func earliest(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}
