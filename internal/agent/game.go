package agent

import (
	"context"
	"errors"
	"net"
	"reflect"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/agones"
	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/nsenter"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (t *task) usesSDK() bool { return t.spec.Fleet != nil && t.spec.Fleet.SDK != "" }

// prepareGameServer tells a fleet's server its identity, and starts it through the sidecar if it uses the SDK. See package agones.
func (t *task) prepareGameServer(context.Context) error {
	if t.spec.Fleet == nil {
		return nil
	}
	p := t.oci.Process
	if p.Env = container.MergeEnv(p.Env, []string{"HOLDFAST_SERVER_ID=" + t.replica.ServerID()}); !t.usesSDK() {
		return nil
	}
	p.Env, p.Args = container.MergeEnv(p.Env, agones.Env), append([]string{database.ProgramPath, agones.Command, agones.RunVerb}, p.Args...)
	return t.mountProgram()
}

// relaySDK relays allocations to the replica's sidecar and its reports to reports, until ctx is done.
func (t *task) relaySDK(ctx context.Context, reports chan<- agones.Report) {
	agones.Relay{
		Dial: func(ctx context.Context) (net.Conn, error) {
			return nsenter.Dial(ctx, t.sandbox.NetNS, "unix", agones.Socket)
		},
		Views: t.gameViews, Patience: 30 * time.Second,
	}.Run(ctx, func(r agones.Report) {
		select {
		case reports <- r:
		case <-ctx.Done():
		}
	})
}

// gameViews implements agones.Relay.Views.
func (t *task) gameViews(ctx context.Context, send func(agones.View) error) error {
	for snap, changed := t.agent.store.Snapshot(), true; ; {
		if changed {
			if err := send(t.gameView(snap)); err != nil {
				return err
			}
		}
		next, err := t.agent.store.Wait(ctx, snap.Revision)
		if err != nil {
			return err
		}
		changes, known := next.Since(snap)
		snap, changed = next, !known || slices.ContainsFunc(changes, func(c store.Change) bool {
			if c.Table != store.Allocations {
				return c.Table == store.Statuses && c.Key == t.replica.ID
			}
			a, ok := next.Allocations.Get(c.Key)
			return ok && t.inSlot(a)
		})
	}
}

func (t *task) inSlot(a *holdfast.Allocation) bool {
	return a.App == t.replica.App && a.Service == t.replica.Service && a.Slot == t.replica.Slot
}

func (t *task) gameView(snap *store.Snapshot) agones.View {
	v := agones.View{Replica: t.replica, Fleet: *t.spec.Fleet, Address: snap.PublicAddress(&t.agent.node), Ports: holdfast.PortsInSlot(t.spec.Ports, t.replica.Slot)}
	if st, ok := snap.Statuses.Get(t.replica.ID); ok && st.Game != nil {
		v.Reserved = st.Game.State == holdfast.GameReserved
	}
	holder := snap.Holders(t.replica.App)[t.replica.ID]
	for _, a := range snap.Allocations.All(t.replica.App + "/") {
		if holder != nil && a.State == holdfast.AllocationActive && (a == holder || a.Shares == holder.ID) {
			v.Allocations = append(v.Allocations, a)
		}
	}
	slices.SortStableFunc(v.Allocations, func(a, b *holdfast.Allocation) int { return a.Since.Compare(b.Since) })
	return v
}

// handleGame reports a game server's new status. It calls startProbes the first time that the server says it is ready.
func (t *task) handleGame(next holdfast.GameStatus, startProbes func()) {
	changed := !reflect.DeepEqual(t.status.Game, &next)
	if t.status.Game = &next; next.State != "" && next.State != holdfast.GameShutdown {
		startProbes()
	}
	if changed {
		t.agent.reports.put(t.status)
	}
}

// udpPortsProbe passes once the container has bound one of its published UDP ports, or has had the time to do so. See portTimeout.
func (t *task) udpPortsProbe() func(context.Context) error {
	started, inside := t.status.Started, inspector(t.sandbox, t.status.PID)
	return func(ctx context.Context) error {
		if waited := t.agent.now().Sub(started); waited >= portTimeoutWithPeer || waited >= portTimeout && t.spec.Fleet == nil && !t.anyPeer(serves) {
			return nil
		}
		bound := inside.UDPPorts(ctx)
		if slices.ContainsFunc(t.spec.Ports, func(p holdfast.Port) bool { return slices.Contains(bound, p.Target) }) {
			return nil
		}
		return errors.New("it has not opened its UDP port")
	}
}
