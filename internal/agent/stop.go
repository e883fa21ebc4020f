package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// replaceUnhealthy stops a container whose liveness probe failed. It unroutes it, sends the stop
// signal, and kills it after the grace period.
func (t *task) replaceUnhealthy(ctx context.Context, detail string) {
	reason := "unhealthy: " + detail
	t.status.Ready = false
	t.report(holdfast.Stopping, reason)
	found, ok := t.terminate(ctx)
	if !ok {
		return
	}
	t.fillExit(found)
	t.finish(holdfast.Failed, reason)
}

// shutDown stops the replica gracefully: unroute, wait for confirmation, drain, pre-stop hooks,
// stop signal, grace period, SIGKILL.
func (t *task) shutDown(ctx context.Context) {
	t.status.Ready = false
	if t.spec.Routed() && !closed(t.kill) && t.drains() {
		if found, ended := t.drain(ctx); ended {
			t.ended(found)
			return
		}
	}
	if ctx.Err() != nil {
		return // the next agent finishes the stop
	}
	t.report(holdfast.Stopping, t.stopReason)
	if !closed(t.kill) {
		t.drainConns(ctx)
		t.runPreStop(ctx)
	}
	found, ok := t.terminate(ctx)
	if !ok {
		return
	}
	t.fillExit(found)
	t.finish(holdfast.Stopped, t.stopReason)
}

// drains reports whether draining benefits clients: requests finish by themselves, or a
// reconnecting client finds another replica. Unless the service asks for it, draining plain
// connections to the only replica just delays the disconnect. A database's may last for days.
func (t *task) drains() bool {
	if t.clientDrain != nil {
		return true
	}
	if t.spec.Database != nil {
		return false
	}
	if s := t.spec.Sessions; s != nil && s.HandOver > 0 {
		return true
	}
	http := len(t.spec.Routes) > 0 || slices.ContainsFunc(t.spec.Ports, func(p holdfast.Port) bool { return p.AppProtocol == "http" })
	return http || t.anyPeer(serves)
}

// drain waits until the replica has no traffic or the drain time is over. ended is set if the container exited meanwhile.
func (t *task) drain(ctx context.Context) (found container.Status, ended bool) {
	t.report(holdfast.Draining, t.stopReason)
	limit := t.drainTime()
	if t.clientDrain != nil { // a previous agent may have used some of it
		limit = *t.clientDrain - t.agent.now().Sub(t.status.Since)
	}
	if found, ended = t.waitDrained(ctx, limit, t.cut); ended || ctx.Err() != nil || closed(t.drained) || !t.spec.RelaysUDP() {
		return found, ended
	}
	t.report(holdfast.Stopping, t.stopReason) // gateways now move the remaining flows, so that no datagram reaches a closed port
	return t.waitDrained(ctx, stuckAfter, nil)
}

// waitDrained waits until every gateway has confirmed that no requests are in flight and no
// sessions need saving, limit has passed, or cut is closed.
func (t *task) waitDrained(ctx context.Context, limit time.Duration, cut <-chan struct{}) (found container.Status, ended bool) {
	deadline := time.NewTimer(limit)
	defer deadline.Stop()
	select {
	case <-ctx.Done():
	case <-t.drained:
	case <-cut:
	case <-t.kill:
	case <-deadline.C:
		t.log.Info("drain deadline passed")
	case found = <-t.exited:
		return found, true
	}
	return container.Status{}, false
}

// terminate sends the stop signal, then SIGKILL after the grace period or on a kill request. It
// reports false if ctx is done first.
func (t *task) terminate(ctx context.Context) (container.Status, bool) {
	grace := time.NewTimer(t.stopGrace())
	defer grace.Stop()
	for wait := firstRetry; ; wait = min(2*wait, lastRetry) {
		var again <-chan time.Time
		if !closed(t.kill) {
			err := t.agent.runtime.Signal(ctx, t.replica.ID, t.stopSignal())
			if errors.Is(err, holdfast.ErrUnavailable) { // the supervisor may be down or upgrading
				again = time.After(wait)
			}
			if err != nil {
				t.log.Info("send stop signal", "err", err)
			}
		}
		select {
		case found := <-t.exited:
			return found, true
		case <-ctx.Done():
			return container.Status{}, false
		case <-again:
			continue
		case <-t.kill:
		case <-grace.C:
		}
		return t.killed(ctx)
	}
}

// stopGrace returns the time from stop signal to SIGKILL. It also limits each step before the
// signal.
func (t *task) stopGrace() time.Duration {
	if closed(t.stop) && t.grace != nil {
		return t.grace.Std()
	}
	return t.spec.Process.StopGrace.Std()
}

// soleReplicaDrain is half the time that gateways queue requests while no replica is ready. The
// next replica has the other half to start.
const soleReplicaDrain = 5 * time.Second

// drainTime returns how long the replica has to finish its requests and to save and release its
// sessions. A service's only replica gets less, because one WebSocket or event stream would use the
// whole grace period while all other clients wait. The server closes those on the stop signal.
func (t *task) drainTime() time.Duration {
	grace, sessions := t.stopGrace(), t.spec.Sessions
	switch {
	case sessions != nil && (!closed(t.stop) || t.grace == nil):
		return max(grace, sessions.HandOver.Std())
	case sessions == nil && !t.anyPeer(serves):
		return min(grace, soleReplicaDrain)
	}
	return grace
}

// killed sends SIGKILL until the container exits, since the supervisor may be down or upgrading. It
// reports false if ctx is done first.
func (t *task) killed(ctx context.Context) (container.Status, bool) {
	for wait := firstRetry; ; wait = min(2*wait, lastRetry) {
		switch err := t.agent.runtime.Kill(ctx, t.replica.ID); {
		case errors.Is(err, holdfast.ErrNotFound):
			return container.Status{ExitCode: 128 + int(syscall.SIGKILL), Finished: t.agent.wall()}, true
		case err != nil:
			t.log.Warn("kill container", "err", err)
		}
		select {
		case found := <-t.exited:
			return found, true
		case <-ctx.Done():
			return container.Status{}, false
		case <-time.After(wait):
		}
	}
}

func (t *task) stopSignal() syscall.Signal {
	if t.spec.Database != nil { // the manager stops the server
		return syscall.SIGTERM
	}
	return signalNamed(cmp.Or(t.spec.Process.StopSignal, t.config.StopSignal), syscall.SIGTERM)
}

// ended reports a container that exited on its own.
func (t *task) ended(found container.Status) { t.finish(t.outcome(found)) }

// outcome returns the final state and reason for a container that exited on its own.
func (t *task) outcome(found container.Status) (holdfast.State, string) {
	t.fillExit(found)
	switch {
	case closed(t.stop):
		return holdfast.Stopped, t.stopReason
	case found.ExitCode == 0:
		return holdfast.Stopped, exitReason(found)
	default:
		return holdfast.Failed, exitReason(found)
	}
}

// lost returns the final state and reason for a replica whose container has disappeared.
func (t *task) lost() (holdfast.State, string) {
	t.status.Ready, t.status.Finished, t.status.Fault = false, t.agent.now(), holdfast.PlatformFault
	if closed(t.stop) {
		return holdfast.Stopped, t.stopReason
	}
	return holdfast.Failed, "its container is gone: the node was restarted"
}

func (t *task) fillExit(found container.Status) {
	t.status.Ready = false
	t.status.ExitCode, t.status.OOM, t.status.Finished = found.ExitCode, found.OOM, t.agent.clusterTime(found.Finished)
	if found.Fenced {
		t.status.Fault = holdfast.PlatformFault
	}
}

func exitReason(found container.Status) string {
	switch {
	case found.Fenced:
		return "fenced: the node's lease expired because its heartbeats did not reach a quorum"
	case found.OOM:
		return "killed: out of memory"
	case found.ExitCode > 128 && found.ExitCode < 128+65:
		return "killed by " + signalName(syscall.Signal(found.ExitCode-128))
	default:
		return fmt.Sprintf("exited with code %d", found.ExitCode)
	}
}

// finish reports the final state before cleaning up, so that the replacement is not delayed.
func (t *task) finish(state holdfast.State, reason string) {
	t.report(state, reason)
	t.cleanup()
}
