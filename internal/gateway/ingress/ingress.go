// Package ingress steers clients to the nodes whose gateways work. It judges this node's condition, reports it to load balancers,
// and turns it into the node's VRRP priority for each floating IP. keepalived runs VRRP, and outlives the agent.
//
// Nothing here waits for the cluster state to be written, so it all works without quorum.
package ingress

import (
	"context"
	"log/slog"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/gateway"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	checkEvery   = 500 * time.Millisecond
	probeTimeout = time.Second
	retryAfter   = 2 * time.Second
)

// Manager applies the cluster's holdfast.Ingress to one node. All exported fields are required.
type Manager struct {
	Node       holdfast.Node
	State      *store.Store
	Keepalived *Keepalived
	Ports      func(context.Context) ([]gateway.PortStatus, error) // queries the gateway
	HasLease   func() bool
	Log        *slog.Logger

	leaving    atomic.Bool
	status     atomic.Pointer[holdfast.IngressStatus]
	seen       observations
	health     healthServer
	hooks      map[netip.Addr]*hook
	splitSince map[netip.Addr]time.Time
	work       sync.WaitGroup
}

// Run manages the node until ctx is done. It leaves keepalived running.
func (m *Manager) Run(ctx context.Context) error {
	defer m.work.Wait()
	defer m.health.close()
	m.hooks, m.splitSince = map[netip.Addr]*hook{}, map[netip.Addr]time.Time{}
	if m.Keepalived.pid(parentFile) != 0 { // only the agent has restarted
		m.seen.gateway = time.Now()
	}
	changed := make(chan struct{}, 1)
	m.work.Go(func() { m.report(ctx, changed) })
	for {
		snap := m.State.Snapshot()
		status := m.apply(ctx, snap)
		if m.status.Store(&status); !reflect.DeepEqual(status, m.record(snap).Ingress) {
			select {
			case changed <- struct{}{}:
			default:
			}
		}
		err := pause.For(ctx, pause.Aligned(checkEvery))
		for err == nil && unused(snap.Ingress()) {
			snap, err = m.State.Wait(ctx, snap.Revision)
		}
		if err != nil {
			return err
		}
	}
}

func unused(in *holdfast.Ingress) bool { return in.HealthPort == 0 && len(in.FloatingIPs) == 0 }

// Withdraw turns new clients away because the machine is shutting down. It returns when they have had the time to notice, or when
// ctx is done.
func (m *Manager) Withdraw(ctx context.Context) {
	m.leaving.Store(true)
	if snap := m.State.Snapshot(); !snap.NodeStatus(m.Node.ID).Drained {
		_ = pause.For(ctx, snap.Ingress().WithdrawalTime()) // the shutdown continues either way
	}
}

func (m *Manager) apply(ctx context.Context, snap *store.Snapshot) holdfast.IngressStatus {
	in := snap.Ingress()
	status, now := holdfast.IngressStatus{HealthPort: in.HealthPort}, condition{}
	if !unused(in) {
		now = m.observe(ctx, snap)
	}
	if err := m.health.update(in.HealthPort, now); err != nil {
		status.HealthError = err.Error()
	}
	status.FloatingIPs = m.applyFloatingIPs(ctx, snap, now)
	return status
}

func (m *Manager) observe(ctx context.Context, snap *store.Snapshot) condition {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	ports, err := m.Ports(ctx)
	now := time.Now()
	if err == nil {
		// Published ports do not count, or one app could steer the clients of all.
		m.seen.gateway, m.seen.portClosed = now, slices.ContainsFunc(ports, func(p gateway.PortStatus) bool { return p.Routes != "" && p.Error != "" })
	}
	if m.HasLease() || m.seen.lease.IsZero() { // a new agent gets the time to obtain it
		m.seen.lease = now
	}
	m.seen.withdrawn = m.leaving.Load() || snap.NodeStatus(m.Node.ID).Withdrawn()
	return m.seen.judge(now)
}

func (m *Manager) record(snap *store.Snapshot) holdfast.NodeHealth {
	if h, ok := snap.Health.Get(m.Node.ID); ok {
		return *h
	}
	return holdfast.NodeHealth{Node: m.Node.ID}
}

// report writes the latest status whenever changed signals, until ctx is done.
func (m *Manager) report(ctx context.Context, changed <-chan struct{}) {
	write := func() error {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		return m.State.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
			h := m.record(snap)
			h.Ingress = *m.status.Load()
			tx.Put(&h)
			return nil
		})
	}
	for {
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
		for err := write(); err != nil && pause.For(ctx, checkEvery) == nil; err = write() {
			m.Log.Debug("report the ingress status", "err", err)
		}
	}
}
