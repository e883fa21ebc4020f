// Package upstream holds the gateway's live state of replicas: readiness, in-flight counts,
// latency, ejections, queues of waiting requests, and traffic counters. All data paths share this
// state, and it survives changes of the routing table.
//
// May import only package holdfast, the wait helpers in sys, gateway/{proxyproto,route,static}
// and the standard library.
package upstream

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/proxyproto"
	"github.com/holdfast/holdfast/internal/gateway/route"
)

// Options configures a Set. Zero fields take their defaults.
type Options struct {
	HoldMax   int              // requests held per backend; 1024
	HoldBytes int64            // total bytes held; 64 MiB
	Now       func() time.Time // time.Now
	// ClientConns limits the open connections per client address. The default is 10,000; a negative
	// value means no limit.
	ClientConns int
	// Proxies are the trusted proxies. Their own addresses are exempt from ClientConns.
	Proxies proxyproto.Proxies
	// OnTooMany, when not nil, is called with a client whose connection was refused, at most once a minute. It must not block.
	OnTooMany func(client netip.Addr)
	// OnHold, if not nil, is called when a request starts waiting for a replica. It must not block.
	OnHold func()
	// Reachable probes an endpoint for Endpoint.Unanswered. The default makes a TCP connection.
	Reachable func(context.Context, netip.AddrPort) bool
}

// heldFloor is the minimum charged per held request, to cover its connection's buffers.
const heldFloor = 16 << 10

// Set holds the live state of all backends. Safe for concurrent use.
type Set struct {
	opt     Options
	start   time.Time
	clients *Clients
	view    atomic.Pointer[View]
	held    atomic.Int64 // bytes
	flows   atomic.Int64 // the part of held used by UDP flows

	mu        sync.Mutex
	backends  map[string]*Backend
	endpoints map[endpointKey]*Endpoint
	replicas  map[string]*Replica
	services  map[string]*Clients // by app/service, for services with a per-client limit
	watchers  map[*func()]struct{}
}

type endpointKey struct {
	replica string
	addr    netip.AddrPort
}

// View pairs a routing table with the live state of its backends and routes. The View is immutable;
// the state that it points to is not.
type View struct {
	Table    *route.Table
	Backends []*Backend // by route.Backend.Index
	Routes   []*Traffic // by route.Route.Index
	routes   map[string]*Traffic
}

// Backend returns the live state of r's backend.
func (v *View) Backend(r *route.Route) *Backend { return v.Backends[r.Backend.Index] }

// Candidates returns the backends that may serve r, starting with first.
func (v *View) Candidates(r *route.Route, first *Backend) []*Backend {
	list := []*Backend{first}
	if c := r.Canary; c != nil {
		for _, b := range []*Backend{v.Backend(r), v.Backends[c.Backend.Index]} {
			if b != first {
				list = append(list, b)
			}
		}
	}
	return list
}

// Named returns the live state of the backend with this key, or nil.
func (v *View) Named(key string) *Backend {
	i, ok := slices.BinarySearchFunc(v.Table.Backends, key, func(b *route.Backend, key string) int { return cmp.Compare(b.Key, key) })
	if !ok {
		return nil
	}
	return v.Backends[i]
}

// Traffic returns r's counters, or nil for the route of a published port.
func (v *View) Traffic(r *route.Route) *Traffic {
	if r.Index < 0 {
		return nil
	}
	return v.Routes[r.Index]
}

// New returns a Set with an empty table.
func New(opt Options) *Set {
	opt.HoldMax = cmp.Or(opt.HoldMax, 1024)
	opt.HoldBytes = cmp.Or(opt.HoldBytes, 64<<20)
	opt.ClientConns = cmp.Or(opt.ClientConns, DefaultClientConns)
	if opt.Now == nil {
		opt.Now = time.Now
	}
	if opt.Reachable == nil {
		opt.Reachable = reachable
	}
	s := &Set{
		opt:       opt,
		start:     opt.Now(),
		backends:  map[string]*Backend{},
		endpoints: map[endpointKey]*Endpoint{},
		replicas:  map[string]*Replica{},
		services:  map[string]*Clients{},
		watchers:  map[*func()]struct{}{},
	}
	s.clients = newClients(&s.opt)
	s.view.Store(&View{Table: &route.Table{}})
	return s
}

// Clients returns the global per-client limiter, or nil if there is no limit.
func (s *Set) Clients() *Clients { return s.clients }

// View returns the newest view.
func (s *Set) View() *View { return s.view.Load() }

// Now returns the time since the Set was created. Pick and ejections use this clock.
func (s *Set) Now() time.Duration { return s.opt.Now().Sub(s.start) }

// Watch calls f after every Apply until stop is called, on the goroutine that applies. f must neither block nor call the
// Set's locking methods.
func (s *Set) Watch(f func()) (stop func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.watchers[&f] = struct{}{}
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.watchers, &f)
	}
}

// Apply installs t. After it returns, no new request goes to a replica that is not Ready in t. Idle
// connections to draining replicas are closed, and traffic to stopped or removed replicas is
// aborted, asynchronously.
func (s *Set) Apply(t *route.Table) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.applyReplicas(t)
	view := &View{Table: t, Backends: make([]*Backend, len(t.Backends))}
	for i, b := range t.Backends {
		view.Backends[i] = s.applyBackend(b)
	}
	s.limit(view)
	if s.clients != nil {
		s.clients.trusted.Store(&t.TrustedProxies)
	}
	view.measure(s.view.Load(), t)
	s.view.Store(view)
	s.forget(t)
	for _, b := range s.backends {
		b.wakeAll()
	}
	for f := range s.watchers {
		(*f)()
	}
}

func (v *View) measure(old *View, t *route.Table) {
	v.Routes = make([]*Traffic, len(t.Routes))
	v.routes = make(map[string]*Traffic, len(t.Routes))
	for i, r := range t.Routes {
		key := r.Backend.Key
		if v.Routes[i] = old.routes[key]; v.Routes[i] == nil {
			v.Routes[i] = &Traffic{}
		}
		v.routes[key] = v.Routes[i]
	}
}

// limit sets each endpoint's in-flight limit and the backends that may wait for it.
func (s *Set) limit(v *View) {
	limited := map[*Endpoint][]*Backend{}
	for i, desc := range v.Table.Backends {
		if desc.Limit == 0 {
			continue
		}
		for _, e := range *v.Backends[i].endpoints.Load() {
			e.limit.Store(int64(desc.Limit))
			limited[e] = append(limited[e], v.Backends[i])
		}
	}
	for _, e := range s.endpoints {
		list, ok := limited[e]
		if !ok {
			e.limit.Store(0)
			e.backends.Store(nil)
			continue
		}
		e.backends.Store(&list)
	}
}

func (s *Set) applyReplicas(t *route.Table) {
	seen := make(map[string]bool, len(t.Replicas))
	for _, r := range t.Replicas {
		seen[r.ID] = true
		rep := s.replicas[r.ID]
		if rep == nil || rep.gone.Err() != nil && r.Phase != route.Ended { // new, or its node has recovered
			rep = newReplica(r)
			s.replicas[r.ID] = rep
		}
		rep.keepsFlows.Store(r.KeepsFlows) // before it is no longer ready
		rep.enter(r.Phase)
		rep.closed.Store(r.Closed)
	}
	for id, rep := range s.replicas {
		if !seen[id] {
			rep.enter(route.Ended)
			delete(s.replicas, id)
		}
	}
}

func (s *Set) applyBackend(b *route.Backend) *Backend {
	live := s.backends[b.Key]
	if live == nil {
		live = &Backend{set: s, key: b.Key}
		live.budget.tokens.Store(budgetFull)
		s.backends[b.Key] = live
	}
	endpoints := make([]*Endpoint, 0, len(b.Endpoints))
	for _, e := range b.Endpoints {
		endpoints = append(endpoints, s.endpoint(b, e))
	}
	for _, e := range b.Draining {
		s.endpoint(b, e) // for Resume
	}
	live.desc.Store(b)
	live.clients.Store(s.clientsOf(b))
	live.endpoints.Store(&endpoints)
	return live
}

// clientsOf returns the per-client limiter shared by all backends of b's service, or nil if it has
// no limit.
func (s *Set) clientsOf(b *route.Backend) *Clients {
	if b.ClientConns == 0 {
		return nil
	}
	key := b.App + "/" + b.Service
	c := s.services[key]
	if c == nil {
		opt := s.opt
		opt.ClientConns = b.ClientConns
		c = newClients(&opt)
		s.services[key] = c
	}
	c.setLimit(b.ClientConns)
	return c
}

func (s *Set) endpoint(b *route.Backend, e route.Endpoint) *Endpoint {
	key := endpointKey{replica: e.Replica, addr: e.Addr}
	ep := s.endpoints[key]
	if ep == nil || ep.Replica != s.replicas[e.Replica] {
		ep = &Endpoint{
			App: b.App, Service: b.Service, Release: e.Release, Addr: e.Addr, Site: e.Site, Replica: s.replicas[e.Replica],
			ProxyProtocol: e.ProxyProtocol, HTTP2: e.HTTP2, NodeNetwork: e.NodeNetwork, set: s, created: s.Now(),
		}
		s.endpoints[key] = ep
	}
	ep.weight.Store(distanceWeight(e.Distance))
	ep.target.Store(int64(b.Latency))
	return ep
}

// forget drops the state of backends that the table no longer has, and of endpoints whose replica is gone.
func (s *Set) forget(t *route.Table) {
	keep, bounded := make(map[string]bool, len(t.Backends)), map[string]bool{}
	for _, b := range t.Backends {
		keep[b.Key] = true
		if b.ClientConns != 0 {
			bounded[b.App+"/"+b.Service] = true
		}
	}
	maps.DeleteFunc(s.services, func(key string, _ *Clients) bool { return !bounded[key] })
	for key, b := range s.backends {
		if !keep[key] {
			b.endpoints.Store(nil)
			b.removed.Store(true)
			b.wakeAll()
			delete(s.backends, key)
		}
	}
	for key := range s.endpoints {
		if s.replicas[key.replica] == nil {
			delete(s.endpoints, key)
		}
	}
}

// Replica returns the live state of a replica, or nil.
func (s *Set) Replica(id string) *Replica {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.replicas[id]
}

// Ready returns the IDs of a service's replicas that are ready, sorted; service is APP/SERVICE.
func (s *Set) Ready(service string) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	var ids []string
	for id, r := range s.replicas {
		if r.App+"/"+r.Service == service && r.Ready() {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// Endpoints returns all endpoints of replicas that are not gone, sorted by replica and address, for reading.
func (s *Set) Endpoints() []*Endpoint {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := make([]*Endpoint, 0, len(s.endpoints))
	for _, ep := range s.endpoints {
		all = append(all, ep)
	}
	slices.SortFunc(all, func(a, b *Endpoint) int {
		return cmp.Or(cmp.Compare(a.Replica.ID, b.Replica.ID), a.Addr.Compare(b.Addr))
	})
	return all
}

// wake wakes all waiters because an endpoint may be usable again.
func (s *Set) wake() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, b := range s.backends {
		b.wakeAll()
	}
}

// Replica is the live state of one replica, over all its ports.
type Replica struct {
	ID           string
	App          string
	Service      string
	Release      int
	KeepsClients bool // see holdfast.Spec

	// Upgraded counts the WebSockets that package nethttp relays to it. The event loops count their own.
	Upgraded atomic.Int64

	keepsFlows atomic.Bool
	inFlight   atomic.Int64
	ready      atomic.Bool
	closed     atomic.Bool
	leaving    context.Context // done once it permanently stops getting new traffic
	leave      context.CancelFunc
	gone       context.Context // done when its processes are gone
	sever      context.CancelCauseFunc
	changed    atomic.Pointer[func(int)]
}

// ErrGone is the cause of Replica.Gone.
var ErrGone error = goneError{}

type goneError struct{}

func (goneError) Error() string { return "the replica is gone" }

func newReplica(r route.Replica) *Replica {
	rep := &Replica{ID: r.ID, App: r.App, Service: r.Service, Release: r.Release, KeepsClients: r.KeepsClients}
	rep.leaving, rep.leave = context.WithCancel(context.Background())
	rep.gone, rep.sever = context.WithCancelCause(context.Background())
	return rep
}

func (r *Replica) enter(p route.Phase) {
	r.ready.Store(p == route.Ready)
	if p >= route.Draining {
		r.leave()
	}
	if p == route.Ended {
		r.sever(ErrGone)
	}
}

// InFlight returns how many requests, connections and UDP flows the replica is serving. After
// Leaving is done, the count only decreases.
func (r *Replica) InFlight() int { return int(r.inFlight.Load()) }

// Ready reports whether the replica may get new traffic.
func (r *Replica) Ready() bool { return r.ready.Load() }

// KeepsFlows reports whether the replica is draining and its UDP clients should stay.
func (r *Replica) KeepsFlows() bool { return r.keepsFlows.Load() }

// Closed reports whether the replica should get new sessions only if there is no other.
func (r *Replica) Closed() bool { return r.closed.Load() }

// Leaving is done once the replica is draining. It gets no new traffic, and idle connections to it
// must be closed.
func (r *Replica) Leaving() context.Context { return r.leaving }

// Gone is done when the replica's processes have exited. In-flight traffic to it has failed.
func (r *Replica) Gone() context.Context { return r.gone }

// OnDecrease calls f with the new in-flight count whenever it decreases while the replica is
// draining. f must not block.
func (r *Replica) OnDecrease(f func(inFlight int)) { r.changed.Store(&f) }

func (r *Replica) release() {
	n := r.inFlight.Add(-1)
	if r.leaving.Err() == nil {
		return
	}
	if f := r.changed.Load(); f != nil {
		(*f)(int(n))
	}
}
