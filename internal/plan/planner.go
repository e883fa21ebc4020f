package plan

import (
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/store"
)

// wholeEvery is how often a Planner looks at all of the state, whatever has changed.
const wholeEvery = time.Minute

// Planner makes one plan after the other, each of a later state. It comes to what Plan does, Levelling apart, and looks at what changed since
// the plan before alone: at the apps that it is of, at those that were not at rest then, and at those whose time has come. When
// something changes about nodes it looks at all. The zero value is ready. One that makes no more plans is to be let go: all that
// changes later stays in memory for it.
type Planner struct {
	last    *store.Snapshot
	view    *view // of last, and domains of its nodes; nil: they are looked at when needed
	domains map[string]map[string]bool
	whole   time.Time            // when all was looked at; zero: it is to be
	due     map[string]time.Time // when to look at an app again though nothing changes
	calm    time.Time            // see calmAt
	busy    map[string]bool      // apps that were not at rest
}

// Plan is the function Plan, for snapshots of one store.
func (m *Planner) Plan(snap *store.Snapshot, now time.Time, random *rand.Rand) (actions []Action, next time.Time) {
	p := newPlanner(snap, now, random)
	changes := m.follow(p)
	if m.whole.IsZero() || now.Sub(m.whole) >= wholeEvery {
		m.planAll(p)
	} else {
		m.planChanged(p, changes)
	}
	m.rest(p)
	return p.actions, earliest(p.next, m.calm)
}

// changes are what is to be looked at, by what it is of.
type changes struct {
	replicas map[string]bool
	apps     map[string]bool
	files    bool
}

// follow brings what is remembered up to date, as far as it still holds.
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
		case store.Standings, store.Witnesses, store.Admissions:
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
			c.replicas[app] = true // whose ID stands where an app's name does
		case store.Homes:
			ok = ok && isMissing(m.last, change.Key) == isMissing(p.snap, change.Key)
		case store.Files:
			c.files = true
		}
	}
	if calm := !m.calm.IsZero() && !m.calm.After(p.now); !ok || calm {
		m.forget()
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

// isHeartbeat reports whether a node's record differs by nothing but when the node wrote it.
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

// forget has the next plan look at all.
func (m *Planner) forget() { m.view, m.domains, m.whole = nil, nil, time.Time{} }

// recount adds what replicas and services hold in snap to the view, or takes it away.
func (m *Planner) recount(p *planner, snap *store.Snapshot, replicas, services map[string]bool, by int) {
	for id := range replicas {
		if r, there := snap.Replicas.Get(id); there {
			rel, _ := snap.ReleaseOfReplica(r)
			m.view.count(p.see(snap, r), rel, by)
		}
	}
	for key := range services {
		if s, there := snap.Services.Get(key); there {
			m.view.addresses.reserve(snap, s, by)
		}
	}
}

func (m *Planner) planAll(p *planner) {
	m.whole, m.due, p.whole = p.now, make(map[string]time.Time), true
	p.judgeNodes()
	p.group()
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
	m.calm = p.calmAt()
}

// planChanged plans the apps that something changed of, that are not at rest, or whose time has come.
func (m *Planner) planChanged(p *planner, c changes) {
	for app, at := range m.due {
		if !at.After(p.now) {
			c.apps[app] = true
		}
	}
	maps.Copy(c.apps, m.busy)
	// In the order of services' keys, as Plan has it.
	apps := slices.SortedFunc(maps.Keys(c.apps), func(a, b string) int { return strings.Compare(a+"/", b+"/") })
	for _, app := range apps {
		p.groupApp(app, app+"-")
	}
	for _, app := range apps {
		for _, s := range p.snap.Services.All(app + "/") {
			p.service(s)
		}
		m.endApp(p, app)
	}
	p.reapChanged(apps, c)
}

// endApp notes when to look at an app again.
func (m *Planner) endApp(p *planner, app string) {
	delete(m.due, app)
	if !p.next.IsZero() {
		m.due[app], p.next = p.next, time.Time{}
	}
}

// rest ends a plan: what it made is not there yet, and whoever has something to do is looked at again.
func (m *Planner) rest(p *planner) {
	m.last, m.view, m.busy, m.domains = p.snap, p.view, p.waits, p.domains
	for _, a := range p.actions {
		m.busy[a.App] = true
	}
	for _, c := range p.created {
		m.view.count(c.replica, c.release, -1)
	}
	if p.unsettled { // what was decided about nodes is not there yet either
		m.forget()
	}
	for _, at := range m.due {
		p.next = earliest(p.next, at)
	}
}

// earliest returns the earlier of two times; the zero time is never.
func earliest(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}
