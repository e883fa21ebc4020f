package agent

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// adopt takes over the containers and sandboxes of a previous agent on this node. It ends replicas
// whose container is gone, and removes orphans.
func (a *Agent) adopt(ctx context.Context) error {
	found, err := a.runtime.List(ctx)
	if err != nil {
		return fmt.Errorf("list containers: %w", err)
	}
	snap := a.store.Snapshot()
	var parked []container.Sandbox
	containers := map[string]container.Status{}
	for _, status := range found {
		switch {
		case status.Phase == container.Prewarmed && status.Sandbox.Opt == (container.SandboxOptions{}):
			parked = append(parked, status.Sandbox)
		case !wanted(snap, status.ID):
			a.log.Info("remove container that belongs to no replica", "id", status.ID)
			a.pool.discard(status.ID)
		default:
			containers[status.ID] = status
		}
		if status.Phase == container.Paused { // left paused by an unfinished snapshot
			if err := a.runtime.Resume(ctx, status.ID); err != nil {
				a.log.Error("resume replica", "replica", status.ID, "err", err)
			}
		}
	}
	if err := a.adoptResources(ctx, parked, containers); err != nil {
		return err
	}
	for id, replica := range snap.Replicas.All("") {
		if replica.Node == a.node.ID {
			a.adoptReplica(ctx, snap, id, *replica, containers)
		}
	}
	a.reports.flush(ctx)
	if err := errors.Join(a.sites.sweep(snap, a.node.ID), a.sweepFiles(snap)); err != nil { // leftovers only waste space
		a.log.Warn("clean up after removed replicas", "err", err)
	}
	return nil
}

// wanted reports whether a container belongs to a replica, or is the hook of a replica that is
// still preparing.
func wanted(snap *store.Snapshot, id string) bool {
	replica := ownerOf(id)
	if status, ok := snap.Statuses.Get(replica); ok && replica != id && holdfast.Preparing.Before(status.State) {
		return false
	}
	_, ok := snap.Replicas.Get(replica)
	return ok
}

// adoptResources takes over the networks and volumes of prewarmed sandboxes and containers, and
// releases the rest.
func (a *Agent) adoptResources(ctx context.Context, parked []container.Sandbox, containers map[string]container.Status) error {
	var replicas []string
	sandboxes := map[string]string{}
	for _, sandbox := range parked {
		sandboxes[sandbox.ID] = sandbox.NetNS
	}
	for id, status := range containers {
		if status.Phase != container.Exited {
			sandboxes[status.Sandbox.ID], replicas = status.Sandbox.NetNS, append(replicas, id)
		}
	}
	missing, err := a.network.Adopt(ctx, sandboxes)
	if err != nil {
		return fmt.Errorf("adopt network: %w", err)
	}
	parked = slices.DeleteFunc(parked, func(s container.Sandbox) bool {
		// An older agent may have prepared less than this one does.
		unusable := slices.Contains(missing, s.ID) || a.network.Prepare(ctx, s.ID, s.NetNS) != nil
		if unusable {
			a.pool.discard(s.ID)
		}
		return unusable
	})
	a.pool.adopt(parked)
	if err := a.volumes.Adopt(ctx, replicas); err != nil { // one bad volume must not stop the node
		a.log.Error("release the volumes of removed replicas", "err", err)
	}
	return nil
}

func (a *Agent) adoptReplica(ctx context.Context, snap *store.Snapshot, id string, replica holdfast.Replica, containers map[string]container.Status) {
	status, reported := snap.Statuses.Get(id)
	found, running := containers[id]
	if !reported {
		status = &holdfast.Status{ID: id, Node: a.node.ID, State: holdfast.Preparing, Since: a.now()}
	}
	if status.State.Ended() {
		if running {
			a.pool.discard(id)
		}
		return
	}
	t, err := a.newTaskFor(snap, replica)
	if err != nil {
		a.log.Error("adopt replica", "replica", id, "err", err)
		return
	}
	t.applyDesired(&replica)
	switch begun := running || holdfast.Preparing.Before(status.State); {
	case begun && t.spec.Static != nil:
		t.status = *status
		a.launch(ctx, t, t.runStatic)
	case begun:
		t.config.StopSignal = found.Labels[labelStopSignal]
		a.launch(ctx, t, t.adopt(*status, found))
	case t.adoptHook(containers):
		a.launch(ctx, t, t.run)
	}
}

// sweepFiles removes the files and logs of deleted replicas.
func (a *Agent) sweepFiles(snap *store.Snapshot) error {
	var errs []error
	for _, dir := range []string{filepath.Join(a.runDir, "files"), filepath.Join(a.dataDir, "logs")} {
		entries, err := os.ReadDir(dir)
		if err != nil && !os.IsNotExist(err) {
			errs = append(errs, err)
		}
		for _, e := range entries {
			if _, ok := snap.Replicas.Get(ownerOf(e.Name())); ok {
				continue
			}
			errs = append(errs, os.RemoveAll(filepath.Join(dir, e.Name())))
		}
	}
	return errors.Join(errs...)
}

func (a *Agent) removeLog(replica string) {
	if err := os.RemoveAll(filepath.Dir(a.logPath(replica))); err != nil {
		a.log.Warn("remove log", "replica", replica, "err", err)
	}
}

// heartbeatEvery is how often a node refreshes its record in the store.
const heartbeatEvery = 30 * time.Second

func (a *Agent) registerNode(ctx context.Context) error {
	ranges, err := a.network.Ranges()
	if err != nil {
		return fmt.Errorf("register node: %w", err)
	}
	return a.store.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		node := snap.PermittedNode(a.node)
		node.Started, node.Seen = a.now(), a.wall()
		node.Ranges, node.VM = ranges, a.vm()
		old, known := snap.Nodes.Get(node.ID)
		if !known || old.Name != node.Name {
			if err := nameIsFree(snap, node); err != nil {
				return err
			}
		}
		if known {
			node.Link.Addr = old.Link.Addr
			node.Epoch, node.Lease, node.MemoryPressure = old.Epoch, old.Lease, old.MemoryPressure
		} else {
			tx.Event(holdfast.Event{Type: holdfast.NodeJoined, Node: node.ID, Message: "node " + node.Name + " joined"})
		}
		tx.Put(&node)
		return nil
	})
}

// retryRegistration repeats registerNode, which has returned err, while the store is unavailable.
func (a *Agent) retryRegistration(ctx context.Context, err error) error {
	for wait := firstRetry; errors.Is(err, holdfast.ErrUnavailable); wait = min(2*wait, lastRetry) {
		a.log.Warn("register node", "err", err, "again", wait)
		if pause.For(ctx, wait) != nil {
			return context.Cause(ctx)
		}
		err = a.registerNode(ctx)
	}
	return err
}

// nameIsFree returns ErrConflict if another node has the same name, which would make commands
// ambiguous.
func nameIsFree(snap *store.Snapshot, node holdfast.Node) error {
	for id, other := range snap.Nodes.All("") {
		if id != node.ID && other.Name == node.Name && !snap.Removed(id) {
			return holdfast.Errorf(holdfast.ErrConflict, "another node of the cluster (%s) is named %s: start this agent with another --node", id, node.Name)
		}
	}
	return nil
}

// heartbeat refreshes the node's record periodically. It also does so as soon as the host's routes
// change, because a user may just have removed a route that blocked a deployment, and when the
// wall clock jumps, because other nodes read it from the record.
func (a *Agent) heartbeat(ctx context.Context) error {
	var ranges []netip.Prefix
	for last := a.wall().Round(0); pause.For(ctx, pause.Aligned(time.Second)) == nil; {
		found, err := a.network.Ranges()
		node, known := a.store.Snapshot().Nodes.Get(a.node.ID)
		if a.wall().Sub(last).Abs() < heartbeatEvery && (!known || node.VM == a.vm()) && (err != nil || slices.Equal(found, ranges)) {
			continue
		}
		last, ranges = a.wall().Round(0), found
		if err == nil {
			err = a.refreshNode(ctx, ranges)
		}
		if err != nil && ctx.Err() == nil {
			a.log.Warn("write heartbeat", "err", err)
		}
	}
	return context.Cause(ctx)
}

func (a *Agent) refreshNode(ctx context.Context, ranges []netip.Prefix) error {
	return a.store.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		node, ok := snap.Nodes.Get(a.node.ID)
		if !ok {
			return holdfast.Errorf(holdfast.ErrNotFound, "node %s is not in the store", a.node.ID)
		}
		seen := *node
		seen.Seen, seen.Ranges, seen.MemoryPressure, seen.VM = a.wall(), ranges, a.memoryPressure(node), a.vm()
		tx.Put(&seen)
		return nil
	})
}

// memoryPressure reports whether less than a tenth of the node's memory is available. Once set, it
// clears only when a seventh is.
func (a *Agent) memoryPressure(node *holdfast.Node) bool {
	if a.memory == nil {
		return false
	}
	left, err := a.memory()
	if err != nil {
		a.log.Warn("read available memory", "err", err)
		return node.MemoryPressure
	}
	if node.MemoryPressure {
		return left < node.MemBytes/7
	}
	return left < node.MemBytes/10
}

// runningReplica returns a running replica of a service on this node, for network_mode
// service:NAME. It prefers the one in slot.
func (a *Agent) runningReplica(app, service string, slot int) (*holdfast.Replica, error) {
	snap := a.store.Snapshot()
	var found *holdfast.Replica
	for id, r := range snap.Replicas.All("") {
		if r.App != app || r.Service != service || r.Node != a.node.ID || r.Desired != holdfast.Run {
			continue
		}
		st, ok := snap.Statuses.Get(id)
		runs := ok && (st.State == holdfast.Starting || st.State == holdfast.Running)
		if runs && (found == nil || r.Slot == slot) {
			found = r
		}
	}
	if found != nil {
		return found, nil
	}
	return nil, holdfast.Errorf(holdfast.ErrUnavailable, "service %s, whose network it shares, has no running replica on this node", service)
}

// firstOfRelease reports whether no other replica of r's release was ever ready.
func (a *Agent) firstOfRelease(r holdfast.Replica) bool {
	snap := a.store.Snapshot()
	for id, other := range snap.Replicas.All("") {
		if id == r.ID || other.App != r.App || other.Service != r.Service || other.Release != r.Release {
			continue
		}
		if st, ok := snap.Statuses.Get(id); ok && !st.ReadyAt.IsZero() {
			return false
		}
	}
	return r.Slot == 1 || r.Slot == 0
}

func cutService(mode string) (service string, ok bool) { return strings.CutPrefix(mode, "service:") }
