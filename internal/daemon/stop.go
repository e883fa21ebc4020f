package daemon

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/agent/subprocess"
	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/cgroup"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
)

// hasReplicas reports whether this node has anything that must outlive the agent.
func (d *process) hasReplicas() bool {
	if d.down.Load() {
		return false // the state may be stale: members that shut down too did not record the last statuses
	}
	for _, r := range d.state.Snapshot().Replicas.All("") {
		if r.Node != d.node.ID {
			continue
		}
		if st, ok := d.state.Snapshot().Statuses.Get(r.ID); !ok || !st.State.Ended() {
			return true
		}
	}
	return false
}

// stopIdle stops the helper processes and removes the node's network and cgroups. An agent that
// exits on an idle node leaves only its data behind.
func (d *process) stopIdle(ctx context.Context) {
	d.cfg.storage().Sync(ctx, true)
	ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()
	if err := d.cfg.keepalived().Stop(ctx); err != nil { // while the gateway still serves
		d.cfg.Log.Warn("release floating IPs", "err", err)
	}
	var ending sync.WaitGroup // in parallel: each may need most of the timeout
	for _, c := range []subprocess.Child{d.cfg.gateway().Child(), d.cfg.sessionStore().Child(), d.cfg.storage().Child()} {
		ending.Go(func() {
			_, pid, err := c.Query(ctx)
			switch {
			case err == nil:
				d.stopProcess(ctx, c.Name, pid)
			case !errors.Is(err, unix.ECONNREFUSED) && !errors.Is(err, unix.ENOENT): // these mean that it is not running
				d.cfg.Log.Warn("stop process", "process", c.Name, "err", err)
			}
		})
	}
	// The sandboxes must not wait for those: they ignore SIGTERM, and any that is left delays a reboot by 90 s.
	parked, err := d.runtime.List(ctx)
	for _, box := range parked {
		err = errors.Join(err, d.runtime.Remove(ctx, box.ID))
	}
	if err != nil {
		d.cfg.Log.Warn("remove parked sandboxes", "err", err)
	}
	if pid, err := d.runtime.PID(ctx); err == nil {
		d.stopProcess(ctx, "supervisor", pid)
	}
	ending.Wait()
	if err := d.network.Remove(); err != nil {
		d.cfg.Log.Warn("tear down the node's network", "err", err)
	}
	if err := cgroup.RemoveAll(d.cfg.CgroupParent); err != nil {
		d.cfg.Log.Warn("remove cgroups", "err", err)
	}
}

// stopProcess terminates a process and waits for it to exit.
func (d *process) stopProcess(ctx context.Context, what string, pid int) {
	if err := pidfd.Terminate(ctx, pid); err != nil {
		d.cfg.Log.Warn("stop process", "process", what, "pid", pid, "err", err)
	}
}

// stopGrace is how long the replicas of a removed node have to exit.
const stopGrace = 10 * time.Second

// stopAll stops all replicas of a node that was removed from its cluster, and then the helper
// processes.
func (d *process) stopAll(ctx context.Context) error {
	ctx = context.WithoutCancel(ctx)
	if err := d.openRuntime(ctx); err != nil {
		return err
	}
	all, err := d.runtime.List(ctx)
	if err != nil {
		return err
	}
	d.cfg.Log.Warn("this node was removed from its cluster: stop all replicas")
	var ending errgroup.Group
	for _, c := range all {
		if c.Phase != container.Running && c.Phase != container.Paused {
			continue
		}
		ending.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, stopGrace)
			defer cancel()
			if pidfd.Terminate(ctx, c.PID) == nil {
				return nil
			}
			ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), stopGrace)
			defer cancel()
			d.runtime.Kill(ctx, c.ID) //nolint:errcheck // the wait below checks the result
			if err := pidfd.Terminate(ctx, c.PID); err != nil {
				return fmt.Errorf("kill replica %s: %w", c.ID, err)
			}
			return nil
		})
	}
	if err := ending.Wait(); err != nil {
		return err
	}
	if err := d.openNetwork(ctx); err != nil { // the removal may have been detected before the network was opened
		return err
	}
	d.stopIdle(ctx)
	return nil
}
