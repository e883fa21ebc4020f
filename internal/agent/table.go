package agent

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// followNetwork reconciles the node's network with each snapshot. It is a separate loop, so that
// starting a replica does not wait for the kernel to drop its predecessor from the table.
func (a *Agent) followNetwork(ctx context.Context) error {
	snap := a.store.Snapshot()
	var applied tableState
	var retry time.Duration // backoff after a failure; a state change retries immediately
	for {
		err := errors.Join(a.ensureLink(ctx, snap), applied.apply(ctx, a, snap))
		a.applied.reach(snap.Revision) // even on failure, so that a port conflict does not block waiters
		if err == nil {
			retry = 0
		} else if ctx.Err() == nil {
			a.log.Error("apply network table", "err", err)
			retry = min(max(2*retry, 100*time.Millisecond), 10*time.Second)
		}
		if snap, err = a.nextSnapshot(ctx, snap, retry); err != nil {
			return err
		}
	}
}

// progress tracks the last revision that a loop has processed, for goroutines that wait on it.
type progress struct {
	mu       sync.Mutex
	revision int64
	moved    chan struct{} // closed when revision changes
}

func (p *progress) reach(revision int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.revision = revision
	close(p.moved)
	p.moved = make(chan struct{})
}

// await blocks until revision is reached or ctx is done.
func (p *progress) await(ctx context.Context, revision int64) {
	for {
		p.mu.Lock()
		now, moved := p.revision, p.moved
		p.mu.Unlock()
		if now >= revision {
			return
		}
		select {
		case <-moved:
		case <-ctx.Done():
			return
		}
	}
}

// nextSnapshot returns the first snapshot after snap, or snap itself once retry has elapsed. A
// retry of 0 means no timeout.
func (a *Agent) nextSnapshot(ctx context.Context, snap *store.Snapshot, retry time.Duration) (*store.Snapshot, error) {
	wait := ctx
	if retry > 0 {
		var cancel context.CancelFunc
		wait, cancel = context.WithTimeout(ctx, retry)
		defer cancel()
	}
	next, err := a.store.Wait(wait, snap.Revision)
	if err != nil && wait.Err() != nil && ctx.Err() == nil {
		return snap, nil
	}
	return next, err
}

// tableState caches the last applied table, to skip changes that do not affect it.
type tableState struct{ last *network.Table }

func (s *tableState) apply(ctx context.Context, a *Agent, snap *store.Snapshot) error {
	table := NetworkTable(snap, a.node.ID)
	if s.last != nil && reflect.DeepEqual(*s.last, table) {
		return nil
	}
	if err := a.network.Apply(ctx, table); err != nil {
		s.last = nil
		return err
	}
	s.last = &table
	return nil
}

// NetworkTable returns the desired network state for one node.
func NetworkTable(snap *store.Snapshot, node string) network.Table {
	var t network.Table
	b := tableBuilder{snap: snap, node: node, table: &t, served: map[string]bool{}, unchecked: map[string][]int{}}
	b.addNodes()
	if snap.NeedsEncryption() { // even if the node joined later or was restarted with another --network
		t.This.Link.Mode = string(network.WireGuard)
	}
	for _, app := range snap.Apps.All("") {
		for _, n := range app.Networks {
			b.addNetwork(n)
		}
	}
	slices.SortFunc(t.Networks, func(x, y network.Net) int { return cmp.Compare(x.Name, y.Name) })
	for id, replica := range snap.Replicas.All("") {
		b.addReplica(id, replica)
	}
	for _, service := range snap.Services.All("") {
		b.addService(service)
	}
	return t
}

type tableBuilder struct {
	snap   *store.Snapshot
	node   string
	table  *network.Table
	served map[string]bool // services with a current replica that has been ready, or has finished
	// unchecked holds, by service, the indexes in table.Endpoints of running replicas whose health
	// check has not passed yet.
	unchecked map[string][]int
}

// addNetwork adds a network unless it is already present, as several apps can name an external one.
func (b *tableBuilder) addNetwork(n holdfast.Network) {
	if !n.Subnet.IsValid() {
		return
	}
	if slices.ContainsFunc(b.table.Networks, func(o network.Net) bool { return o.Name == n.Name }) {
		return
	}
	b.table.Networks = append(b.table.Networks, network.Net{Name: n.Name, Subnet: n.Subnet, Internal: n.Internal})
}

func (b *tableBuilder) spec(app, service string, release int) (*holdfast.Spec, bool) {
	r, ok := b.snap.Releases.Get(store.ReleaseKey(app, service, release))
	if !ok {
		return nil, false
	}
	return &r.Spec, true
}

func (b *tableBuilder) addReplica(id string, r *holdfast.Replica) {
	status, reported := b.snap.Statuses.Get(id)
	if reported && status.State.Ended() {
		if r.Desired == holdfast.Run && (status.State == holdfast.Stopped || b.givenUp(r)) {
			b.served[store.ServiceKey(r.App, r.Service)] = true
		}
		return
	}
	spec, ok := b.spec(r.App, r.Service, r.Release)
	if !ok {
		return
	}
	app, ok := b.snap.Apps.Get(r.App)
	if !ok {
		return
	}
	peer := network.Peer{
		Replica: id, App: r.App, Service: r.Service, Slot: r.Slot, Hostname: hostnameOf(b.snap, spec, r), Local: r.Node == b.node,
		Addrs: map[string]netip.Addr{}, Resolvers: resolvers(spec.DNS.Servers),
	}
	if !peer.Local {
		peer.Node = r.Node
	}
	for key, addr := range r.Addresses {
		peer.Addrs[app.Networks[key].Name] = addr
	}
	nodeStatus := b.snap.NodeStatus(r.Node)
	if reported {
		peer.Ready = status.State == holdfast.Running && status.Ready && r.Desired == holdfast.Run
		peer.Leaving = r.Desired == holdfast.Stop || !status.State.Before(holdfast.Draining)
		if !peer.Leaving && !status.ReadyAt.IsZero() {
			b.served[store.ServiceKey(r.App, r.Service)] = true
		}
	}
	if nodeStatus.Dead() && !peer.Local { // remove it from DNS but keep its address, since it may still be alive
		peer.Ready, peer.Leaving = false, true
	}
	if spec.Database != nil {
		db := b.snap.DatabaseOf(r.App, r.Service)
		peer.Standby = peer.Ready && db != nil && db.Primary != r.Node
		peer.Ready = peer.Ready && db != nil && db.Serves(id)
	}
	if reported && status.State == holdfast.Starting && !peer.Leaving && isHealthcheck(spec.Health) {
		key := store.ServiceKey(r.App, r.Service)
		b.unchecked[key] = append(b.unchecked[key], len(b.table.Endpoints))
	}
	peer.Distance = b.distance(r.Node, nodeStatus)
	b.table.Endpoints = append(b.table.Endpoints, peer)
	if peer.Local && peer.Ready {
		b.addHostPorts(spec, r)
	}
}

// givenUp reports whether a failed replica will not be replaced, which halts its service.
func (b *tableBuilder) givenUp(r *holdfast.Replica) bool {
	s, ok := b.snap.Services.Get(store.ServiceKey(r.App, r.Service))
	return ok && s.Rollout.Phase == holdfast.Halted && s.Release == r.Release
}

func resolvers(servers []string) []netip.AddrPort {
	var all []netip.AddrPort
	for _, s := range servers {
		if addr, err := netip.ParseAddr(s); err == nil {
			all = append(all, netip.AddrPortFrom(addr, 53))
		}
	}
	return all
}

func (b *tableBuilder) addHostPorts(spec *holdfast.Spec, r *holdfast.Replica) {
	to := primaryAddress(spec, r.Addresses)
	if !to.IsValid() {
		return
	}
	for _, p := range holdfast.PortsInSlot(spec.Ports, r.Slot) {
		if p.Mode == "host" {
			b.addHostPort(p, netip.AddrPortFrom(to, p.Target))
		}
	}
}

func (b *tableBuilder) addHostPort(p holdfast.Port, to netip.AddrPort) {
	ip, _ := netip.ParseAddr(p.HostIP)
	for i, h := range b.table.HostPorts {
		if h.Port == p.Published && h.Protocol == p.Protocol && h.HostIP == ip {
			b.table.HostPorts[i].To = append(h.To, to)
			return
		}
	}
	b.table.HostPorts = append(b.table.HostPorts, network.HostPort{HostIP: ip, Port: p.Published, Protocol: p.Protocol, To: []netip.AddrPort{to}})
}

func (b *tableBuilder) addService(s *holdfast.Service) {
	spec, ok := b.spec(s.App, s.Name, s.Release)
	if !ok {
		return
	}
	app, ok := b.snap.Apps.Get(s.App)
	if !ok {
		return
	}
	service := network.Service{App: s.App, Name: s.Name, Awaited: b.awaited(s, spec)}
	if key := store.ServiceKey(s.App, s.Name); s.Stable == 0 && !b.served[key] {
		for _, i := range b.unchecked[key] { // there are no healthy ones, and these may need traffic to become healthy
			b.table.Endpoints[i].Ready = true
		}
	}
	for _, a := range spec.Networks {
		n := app.Networks[a.Network]
		if !n.Subnet.IsValid() {
			continue
		}
		service.Networks = append(service.Networks, network.ServiceNet{Network: n.Name, VIP: s.VIPs[a.Network], Aliases: a.Aliases})
	}
	b.table.Services = append(b.table.Services, service)
	if spec.Database == nil {
		return
	}
	standbys := network.Service{App: s.App, Name: s.Name + holdfast.ReadOnlySuffix, StandbysOf: s.Name, Awaited: service.Awaited}
	for _, a := range spec.Networks {
		if n := app.Networks[a.Network]; n.Subnet.IsValid() {
			standbys.Networks = append(standbys.Networks, network.ServiceNet{Network: n.Name, VIP: s.ReadOnlyVIPs[a.Network]})
		}
	}
	b.table.Services = append(b.table.Services, standbys)
}

// awaited reports whether a service that has been up is only waiting for its next replica, as
// during a stop-first update, a restart, or the loss of its only replica. It is false if the
// service keeps failing, needs intervention, or has a running replica that is no longer ready.
func (b *tableBuilder) awaited(s *holdfast.Service, spec *holdfast.Spec) bool {
	if spec.Database != nil { // a primary is on its way, whichever replica it will be
		return !s.Removing && !s.Backoff.Lost && s.DesiredReplicas(spec) > 0
	}
	if s.Stable == 0 || s.Removing || s.Backoff.Failures > 1 || s.Backoff.Lost || spec.Mode == holdfast.Replicated && s.DesiredReplicas(spec) == 0 {
		return false
	}
	return !b.served[store.ServiceKey(s.App, s.Name)]
}
