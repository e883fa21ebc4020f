package route

import (
	"cmp"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/proxyproto"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Build builds the routing table for the gateway on node self.
//
// A route or published port exists while the service's desired release has it, or while a ready
// replica of another release does. So neither a rollout nor a rollback removes one too early. Each
// replica is reached on the port that its own release specifies for the route. If two services
// claim the same route or port, the first by name wins and the other gets a Problem.
func Build(snap *store.Snapshot, self string) *Table {
	b := builder{
		snap:   snap,
		self:   self,
		byID:   map[string][]replica{},
		owners: map[string]*Backend{},
		byName: map[*holdfast.Spec]map[string]uint16{},
		inners: map[string]bool{},
		table: &Table{
			Revision: snap.Revision, TrustedProxies: snap.Ingress().TrustedProxies,
			exact:    map[string]*paths{},
			wildcard: map[string]*paths{},
			secure:   map[string]bool{},
			ports:    map[Listen]*Port{},
		},
	}
	b.replicas()
	for _, svc := range snap.Services.All("") {
		b.service(svc)
	}
	return b.finish()
}

type builder struct {
	snap   *store.Snapshot
	self   string
	byID   map[string][]replica // by app/service, sorted by ID
	owners map[string]*Backend  // the backend of each route, by route name
	byName map[*holdfast.Spec]map[string]uint16
	inners map[string]bool // keys of the inner backends added so far
	table  *Table
}

// replica is a replica with the data needed to reach it.
type replica struct {
	*holdfast.Replica
	phase      Phase
	keepsFlows bool // see Replica
	spec       *holdfast.Spec
}

func (b *builder) replicas() {
	for _, rep := range b.snap.Replicas.All("") {
		status, _ := b.snap.Statuses.Get(rep.ID)
		r := replica{Replica: rep, phase: b.phase(rep, status), spec: b.spec(rep.App, rep.Service, rep.Release)}
		if r.phase == Ready && r.spec != nil && r.spec.Database != nil {
			if db := b.snap.DatabaseOf(rep.App, rep.Service); db == nil || !db.Serves(rep.ID) {
				r.phase = Waiting // a standby may become the primary
			}
		}
		keeps := r.spec != nil && r.spec.KeepsClients()
		r.keepsFlows = keeps && r.phase == Draining && status != nil && status.State.Before(holdfast.Stopping)
		b.table.KeepsClients = b.table.KeepsClients || keeps
		b.table.Replicas = append(b.table.Replicas, Replica{
			ID: rep.ID, App: rep.App, Service: rep.Service, Release: rep.Release, Phase: r.phase, Closed: rep.Closed, Files: b.files(r),
			KeepsClients: keeps, KeepsFlows: r.keepsFlows,
		})
		key := rep.App + "/" + rep.Service
		b.byID[key] = append(b.byID[key], r)
	}
}

// phase is like phaseOf, but treats replicas on dead nodes as Ended until the node recovers. The exceptions keep players connected
// if only the node's agent is down: a fleet's server that the planner waits for, and a game server on this gateway's own node.
func (b *builder) phase(rep *holdfast.Replica, status *holdfast.Status) Phase {
	if b.snap.NodeStatus(rep.Node).Dead() {
		spec := b.spec(rep.App, rep.Service, rep.Release)
		if spec == nil || !spec.KeepsClients() || rep.Fenced(spec) || rep.Node != b.self && (spec.Fleet == nil || rep.Desired != holdfast.Run) {
			return Ended
		}
	}
	return phaseOf(rep, status)
}

func phaseOf(rep *holdfast.Replica, status *holdfast.Status) Phase {
	state := holdfast.State("")
	if status != nil {
		state = status.State
	}
	switch {
	case state.Ended():
		return Ended
	case rep.Desired != holdfast.Run || state == holdfast.Draining || state == holdfast.Stopping:
		return Draining
	case state == holdfast.Running && status.Ready:
		return Ready
	}
	return Waiting
}

func (b *builder) spec(app, service string, release int) *holdfast.Spec {
	rel, ok := b.snap.Releases.Get(store.ReleaseKey(app, service, release))
	if !ok {
		return nil
	}
	return &rel.Spec
}

// service adds the routes and ports of svc.
func (b *builder) service(svc *holdfast.Service) {
	replicas := b.byID[svc.App+"/"+svc.Name]
	specs, firstRoute, firstPort := b.specs(svc, replicas), len(b.table.Routes), len(b.table.Ports)
	for _, spec := range specs {
		for i := range spec.Routes {
			if spec.Fleet != nil {
				b.fleetRoutes(svc, spec, &spec.Routes[i], replicas)
			} else {
				b.route(svc, spec, &spec.Routes[i], nameOf(&spec.Routes[i]), replicas)
			}
		}
		b.ports(svc, spec, replicas)
	}
	for _, r := range replicas {
		if r.keepsFlows && !slices.Contains(specs, r.spec) { // closing its ports would end the flows
			b.ports(svc, &holdfast.Spec{Ports: udpPorts(r.spec), Sessions: r.spec.Sessions}, replicas)
		}
	}
	routes := slices.Clone(b.table.Routes[firstRoute:])
	for _, p := range b.table.Ports[firstPort:] {
		if p.HTTP != nil {
			routes = append(routes, p.HTTP)
		}
	}
	protect(routes, specs)
}

// specs returns the desired release's spec, then those of other releases that have a ready replica,
// newest first.
func (b *builder) specs(svc *holdfast.Service, replicas []replica) []*holdfast.Spec {
	var numbers []int
	for _, r := range replicas {
		if r.phase == Ready && r.Release != svc.Release && !slices.Contains(numbers, r.Release) {
			numbers = append(numbers, r.Release)
		}
	}
	slices.SortFunc(numbers, func(a, b int) int { return cmp.Compare(b, a) })
	if !svc.Removing || slices.ContainsFunc(replicas, func(r replica) bool { return r.phase == Ready }) {
		numbers = append([]int{svc.Release}, numbers...)
	}
	var specs []*holdfast.Spec
	for _, n := range numbers {
		if spec := b.spec(svc.App, svc.Name, n); spec != nil {
			specs = append(specs, spec)
		}
	}
	return specs
}

// fleetRoutes adds a route to each server of a fleet. The route itself leads to none, but keeps the host's certificate.
func (b *builder) fleetRoutes(svc *holdfast.Service, of *holdfast.Spec, spec *holdfast.Route, replicas []replica) {
	if r := b.route(svc, of, spec, "", nil); r != nil {
		r.Backend.Idle = "there is no game server at this path: use the URL of an allocation"
	}
	for _, slot := range slotsInUse(replicas) {
		b.route(svc, of, spec.OfSlot(slot[0].Slot), nameOf(spec), slot)
	}
}

// route adds a route to the port that each replica's release has for the route named name. It returns nil if it cannot.
func (b *builder) route(svc *holdfast.Service, of *holdfast.Spec, spec *holdfast.Route, name string, replicas []replica) *Route {
	r, err := newRoute(spec)
	if err != nil {
		b.problem(svc, "route "+nameOf(spec), err.Error())
		return nil
	}
	if by := b.owners[r.name]; by != nil {
		b.conflict(svc, "route "+r.name, by)
		return nil
	}
	r.Backend = b.backend(svc, "route "+r.name, replicas, func(to replica) uint16 { return b.routePorts(to.spec)[name] })
	r.Std = r.Std || slices.ContainsFunc(r.Backend.Endpoints, func(e Endpoint) bool { return e.HTTP2 })
	if spec.Retries != nil {
		r.Backend.RetryPercent = spec.Retries.Percent
	}
	if s := of.Sessions; s != nil && s.Mode != holdfast.SharedSessions && of.Fleet == nil {
		r.Sessions, r.NeedsRequest = s, true
	}
	b.split(svc, r)
	for _, other := range spec.Others() {
		b.inner(svc, other.Service, other.Port)
	}
	b.owners[r.name] = r.Backend
	b.table.Routes = append(b.table.Routes, r)
	return r
}

// InnerKey returns the key of the backend through which an app's routes reach one of its services,
// for auth or mirroring. The backend uses port for every release.
func InnerKey(app, service string, port uint16) string {
	return fmt.Sprintf("%s/%s inner %d", app, service, port)
}

// inner adds the backend through which svc's routes reach another service.
func (b *builder) inner(svc *holdfast.Service, name string, port uint16) {
	other, ok := b.snap.Services.Get(store.ServiceKey(svc.App, name))
	if !ok {
		b.problem(svc, "service "+name, "there is no such service in the app")
		return
	}
	key := InnerKey(svc.App, name, port)
	if b.inners[key] {
		return
	}
	b.inners[key] = true
	what := fmt.Sprintf("inner %d", port)
	b.backend(other, what, b.byID[svc.App+"/"+name], func(replica) uint16 { return port })
}

// routePorts returns the ports of spec's routes by route name.
func (b *builder) routePorts(spec *holdfast.Spec) map[string]uint16 {
	ports, ok := b.byName[spec]
	if !ok {
		ports = make(map[string]uint16, len(spec.Routes))
		for i := range spec.Routes {
			ports[nameOf(&spec.Routes[i])] = spec.Routes[i].Port
		}
		b.byName[spec] = ports
	}
	return ports
}

func udpPorts(spec *holdfast.Spec) []holdfast.Port {
	return slices.DeleteFunc(slices.Clone(spec.Ports), func(p holdfast.Port) bool { return p.Protocol != "udp" })
}

// ports adds the ports that spec publishes. Of a range, those are the ports of the slots in use, or the first if a client may wake the service.
func (b *builder) ports(svc *holdfast.Service, spec *holdfast.Spec, replicas []replica) {
	for _, p := range spec.Ports {
		switch {
		case p.Mode != "ingress" || p.Published == 0:
		case p.PerReplica:
			slots := slotsInUse(replicas)
			for _, slot := range slots {
				// After the range has changed, a slot with only old replicas must not claim the port of another old replica.
				current := slices.ContainsFunc(slot, func(r replica) bool { return r.spec == spec && r.phase != Ended })
				if own, ok := p.InSlot(slot[0].Slot); ok && (current || !usedByOther(own, slot[0].Slot, replicas)) {
					b.port(svc, spec, own, slot)
				}
			}
			if first, _ := p.InSlot(1); len(slots) == 0 && spec.Scale != nil {
				b.port(svc, spec, first, nil)
			}
		default:
			b.port(svc, spec, p, replicas)
		}
	}
}

// usedByOther reports whether a replica that is not in slot still publishes p.
func usedByOther(p holdfast.Port, slot int, replicas []replica) bool {
	return slices.ContainsFunc(replicas, func(r replica) bool {
		return r.Slot != slot && r.phase != Ended && r.spec != nil && r.spec.Publishes(r.Slot, p)
	})
}

// slotsInUse groups replicas by slot. It omits a slot whose replicas have all ended, unless a successor is on its way.
func slotsInUse(replicas []replica) (slots [][]replica) {
	sorted := slices.SortedStableFunc(slices.Values(replicas), func(a, b replica) int {
		return cmp.Or(cmp.Compare(a.Slot, b.Slot), b.Created.Compare(a.Created))
	})
	for len(sorted) > 0 {
		newest, n := sorted[0], 1
		for n < len(sorted) && sorted[n].Slot == newest.Slot {
			n++
		}
		if newest.Desired == holdfast.Run || newest.Successor != 0 || slices.ContainsFunc(sorted[:n], func(r replica) bool { return r.phase != Ended }) {
			slots = append(slots, sorted[:n])
		}
		sorted = sorted[n:]
	}
	return slots
}

func (b *builder) port(svc *holdfast.Service, spec *holdfast.Spec, p holdfast.Port, replicas []replica) {
	listen, err := listenOf(p)
	if err != nil {
		b.problem(svc, fmt.Sprintf("port %s:%d", p.HostIP, p.Published), err.Error())
		return
	}
	if other := b.table.ports[listen]; other != nil {
		b.conflict(svc, "port "+listen.String(), other.Backend)
		return
	}
	backend := b.backend(svc, "port "+listen.String(), replicas, func(r replica) uint16 { return publishedPort(r, listen) })
	if s := spec.Sessions; listen.Protocol == "udp" && s != nil && s.By.OfDatagrams() {
		backend.Sessions = s
	}
	port := &Port{Listen: listen, DualStack: p.HostIP == "", Backend: backend}
	if spec.SpeaksHTTP(p) {
		port.HTTP = &Route{Index: -1, Path: "/", Backend: backend, name: "*/"}
		b.split(svc, port.HTTP)
	}
	b.table.Ports, b.table.ports[listen] = append(b.table.Ports, port), port
}

// speaksHTTP2 reports whether spec declares that the port target accepts only cleartext HTTP/2.
func speaksHTTP2(spec *holdfast.Spec, target uint16) bool {
	return slices.ContainsFunc(spec.Ports, func(p holdfast.Port) bool {
		return p.Target == target && (strings.EqualFold(p.AppProtocol, "h2c") || strings.EqualFold(p.AppProtocol, "grpc"))
	})
}

func protocolOf(p holdfast.Port) string { return cmp.Or(p.Protocol, "tcp") }

func listenOf(p holdfast.Port) (Listen, error) {
	addr := netip.IPv4Unspecified()
	if p.HostIP != "" {
		var err error
		if addr, err = netip.ParseAddr(p.HostIP); err != nil {
			return Listen{}, fmt.Errorf("parse address: %w", err)
		}
	}
	protocol := protocolOf(p)
	if protocol != "tcp" && protocol != "udp" {
		return Listen{}, fmt.Errorf("protocol %q is neither tcp nor udp", protocol)
	}
	return Listen{Protocol: protocol, Addr: netip.AddrPortFrom(addr, p.Published)}, nil
}

// publishedPort returns the port of r that it publishes at want, or 0.
func publishedPort(r replica, want Listen) uint16 {
	for _, p := range holdfast.PortsInSlot(r.spec.Ports, r.Slot) {
		if l, err := listenOf(p); err == nil && l == want && p.Mode == "ingress" {
			return p.Target
		}
	}
	return 0
}

// conflict records that svc cannot have a route or port, unless svc holds it through another
// release.
func (b *builder) conflict(svc *holdfast.Service, what string, by *Backend) {
	if by.App == svc.App && by.Service == svc.Name {
		return
	}
	b.problem(svc, what, fmt.Sprintf("taken by %s/%s", by.App, by.Service))
}

func (b *builder) problem(svc *holdfast.Service, what, why string) {
	b.table.Problems = append(b.table.Problems, Problem{App: svc.App, Service: svc.Name, What: what, Why: why})
}

func (b *builder) backend(svc *holdfast.Service, what string, replicas []replica, port func(replica) uint16) *Backend {
	be := &Backend{Key: svc.App + "/" + svc.Name + " " + what, App: svc.App, Service: svc.Name, Idle: b.idle(svc)}
	if spec := b.spec(svc.App, svc.Name, svc.Release); spec != nil {
		be.ClientConns = spec.ClientConnections
		if spec.Scale != nil {
			be.Limit, be.HoldFor = limit(svc, spec, replicas), time.Duration(spec.Scale.Hold)
			if i := slices.IndexFunc(spec.Scale.Signals, func(s holdfast.Signal) bool { return s.Kind == holdfast.Latency }); i >= 0 {
				be.Latency = time.Duration(spec.Scale.Signals[i].Target * float64(time.Second))
			}
		}
	}
	for _, r := range replicas {
		if r.phase != Ready && r.phase != Draining || r.spec == nil || r.spec.Static != nil {
			continue
		}
		list := &be.Endpoints
		if r.phase == Draining {
			list = &be.Draining
		}
		if n, addr := port(r), b.address(r); n != 0 && addr.IsValid() {
			*list = append(*list, Endpoint{
				Replica: r.ID, Release: r.Release, Addr: netip.AddrPortFrom(addr, n), Distance: b.distance(r.Node),
				ProxyProtocol: proxyproto.Version(r.spec.ProxyProtocol), HTTP2: speaksHTTP2(r.spec, n),
				NodeNetwork: r.spec.NetworkMode != "host" && !holdfast.IsVirtual(r.Node),
			})
		}
	}
	if e, ok := b.static(svc, replicas, port); ok {
		be.Static, be.Endpoints = true, append(be.Endpoints, e)
		slices.SortFunc(be.Endpoints, func(x, y Endpoint) int { return cmp.Compare(x.Replica, y.Replica) })
	}
	slices.SortStableFunc(be.Endpoints, func(x, y Endpoint) int { return cmp.Compare(x.Distance, y.Distance) })
	b.table.Backends = append(b.table.Backends, be)
	return be
}

// limit returns the concurrency limit per replica of an autoscaled service, or 0 for none. An
// explicit limit wins. Otherwise, while more replicas are starting or could be added, the limit is
// twice the in-flight target: excess requests then wait in the gateway, where new replicas can take
// them. This does not help if sessions bind requests to a replica.
func limit(svc *holdfast.Service, spec *holdfast.Spec, replicas []replica) int {
	s := spec.Scale
	bound := spec.Sessions != nil && (spec.Sessions.Mode == holdfast.OwnedSessions || spec.Sessions.Mode == holdfast.StickySessions)
	if s.Limit != 0 || bound || svc.Scale != nil || svc.Backoff.Reason != "" {
		return s.Limit
	}
	i := slices.IndexFunc(s.Signals, func(s holdfast.Signal) bool { return s.Kind == holdfast.InFlight })
	if i < 0 || slices.ContainsFunc(s.Schedules, func(s holdfast.ScaleSchedule) bool { return s.Max != nil }) {
		return 0
	}
	ready := 0
	for _, r := range replicas {
		if r.phase == Ready {
			ready++
		}
	}
	if wanted := svc.DesiredReplicas(spec); wanted >= s.Max && ready >= wanted {
		return 0
	}
	return int(math.Ceil(2 * s.Signals[i].Target))
}

func (b *builder) distance(node string) Distance {
	zone := b.zone(node)
	switch {
	case node == b.self:
		return SameNode
	case b.snap.NodeStatus(node).Liveness == holdfast.Suspect:
		return Suspect
	case zone != "" && zone == b.zone(b.self):
		return SameZone
	}
	return Remote
}

func (b *builder) zone(node string) string {
	n, ok := b.snap.Nodes.Get(node)
	if !ok {
		return ""
	}
	return b.snap.NodeStatus(node).Label(n, "zone")
}

func (b *builder) idle(svc *holdfast.Service) string {
	spec := b.spec(svc.App, svc.Name, svc.Release)
	switch {
	case svc.Removing:
		return "the service is being removed"
	case svc.Stopped:
		return "the service is stopped"
	case svc.Scale != nil && *svc.Scale == 0:
		return "the service is scaled to 0"
	case spec != nil && spec.Scale != nil:
		return "" // a waiting request starts the first replica
	case svc.Scale == nil && spec != nil && spec.Mode == holdfast.Replicated && spec.Replicas == 0:
		return "the service has 0 replicas"
	}
	return ""
}

func (b *builder) finish() *Table {
	t := b.table
	slices.SortFunc(t.Backends, func(a, b *Backend) int { return cmp.Compare(a.Key, b.Key) })
	for i, be := range t.Backends {
		be.Index = i
	}
	slices.SortFunc(t.Routes, func(a, b *Route) int { return cmp.Or(cmp.Compare(a.Host, b.Host), before(a, b)) })
	for i, r := range t.Routes {
		r.Index = i
	}
	t.index()
	slices.SortFunc(t.Ports, func(a, b *Port) int {
		return cmp.Or(cmp.Compare(a.Listen.Protocol, b.Listen.Protocol), a.Listen.Addr.Compare(b.Listen.Addr))
	})
	return t
}
