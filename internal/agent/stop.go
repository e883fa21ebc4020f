package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/container"
)

// replaceUnhealthy ends a container whose liveness probe failed: unrouted first, then signal, grace, kill.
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

// shutDown is the order of DESIGN §6: unroute, confirm, drain, pre-stop hooks, signal, grace, kill.
func (t *task) shutDown(ctx context.Context) {
	t.status.Ready = false
	if t.agent.routed(&t.spec) && !closed(t.kill) && t.drains() {
		t.report(holdfast.Draining, t.stopWhy)
		if found, ended := t.waitDrained(ctx); ended {
			t.ended(found)
			return
		}
	}
	if ctx.Err() != nil {
		return // the next agent goes on with it
	}
	t.report(holdfast.Stopping, t.stopWhy)
	if !closed(t.kill) {
		t.letGo(ctx)
		t.runPreStop(ctx)
	}
	found, ok := t.terminate(ctx)
	if !ok {
		return
	}
	t.fillExit(found)
	t.finish(holdfast.Stopped, t.stopWhy)
}

// drains reports whether it helps clients to be waited for: requests end by themselves, and who comes back finds another replica.
// A connection to the only one would but put off what its client cannot be spared: a database's may last for days.
func (t *task) drains() bool {
	if s := t.spec.Sessions; s != nil && s.HandOver > 0 {
		return true
	}
	http := len(t.spec.Routes) > 0 || slices.ContainsFunc(t.spec.Ports, func(p holdfast.Port) bool { return p.AppProtocol == "http" })
	return http || t.beside(serves)
}

// waitDrained waits until every gateway has confirmed that nothing is in flight, and no session to be saved, or the time for that is over.
func (t *task) waitDrained(ctx context.Context) (found container.Status, ended bool) {
	deadline := time.NewTimer(t.drainTime())
	defer deadline.Stop()
	select {
	case <-ctx.Done():
	case <-t.drained:
	case <-t.kill:
	case <-deadline.C:
		t.log.Info("drain deadline passed")
	case found = <-t.exited:
		return found, true
	}
	return container.Status{}, false
}

// terminate sends the stop signal and, when the grace is over or on kill, SIGKILL; false when ctx ended first.
func (t *task) terminate(ctx context.Context) (container.Status, bool) {
	grace := time.NewTimer(t.stopGrace())
	defer grace.Stop()
	for wait := firstRetry; ; wait = min(2*wait, lastRetry) {
		var again <-chan time.Time
		if !closed(t.kill) {
			err := t.agent.runtime.Signal(ctx, t.replica.ID, t.stopSignal())
			if errors.Is(err, holdfast.ErrUnavailable) { // the supervisor may be away, or be replaced just then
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

// stopGrace is how long the replica has from its stop signal to SIGKILL, and for what comes before.
func (t *task) stopGrace() time.Duration {
	if closed(t.stop) && t.grace != nil {
		return t.grace.Std()
	}
	return t.spec.Process.StopGrace.Std()
}

// aloneDrain is half of how long gateways hold what comes while nobody serves: the next replica has the other half to begin.
const aloneDrain = 5 * time.Second

// drainTime is how long the replica may take to answer what it has begun, and to save its sessions and release them. A WebSocket or a
// stream of events to the only one would last for all of the grace, and everybody else would wait: its server ends those at the signal.
func (t *task) drainTime() time.Duration {
	grace, sessions := t.stopGrace(), t.spec.Sessions
	switch {
	case sessions != nil && (!closed(t.stop) || t.grace == nil):
		return max(grace, sessions.HandOver.Std())
	case sessions == nil && !t.beside(serves):
		return min(grace, aloneDrain)
	}
	return grace
}

// killed sends SIGKILL, again and again, until the container ended; false when ctx ended first. The supervisor may be away, or
// be replaced just then.
func (t *task) killed(ctx context.Context) (container.Status, bool) {
	for wait := firstRetry; ; wait = min(2*wait, lastRetry) {
		switch err := t.agent.runtime.Kill(ctx, t.replica.ID); {
		case errors.Is(err, holdfast.ErrNotFound):
			return container.Status{ExitCode: 128 + int(syscall.SIGKILL), Finished: t.agent.now()}, true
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
	name := t.spec.Process.StopSignal
	if name == "" {
		name = t.config.StopSignal
	}
	return signalNamed(name, syscall.SIGTERM)
}

// ended reports a container that ended by itself.
func (t *task) ended(found container.Status) { t.finish(t.outcome(found)) }

// outcome is what became of a replica whose container ended by itself.
func (t *task) outcome(found container.Status) (holdfast.State, string) {
	t.fillExit(found)
	switch {
	case closed(t.stop):
		return holdfast.Stopped, t.stopWhy
	case found.ExitCode == 0:
		return holdfast.Stopped, exitReason(found)
	default:
		return holdfast.Failed, exitReason(found)
	}
}

// lost is what became of a replica whose container is gone without a trace.
func (t *task) lost() (holdfast.State, string) {
	t.status.Ready, t.status.Finished, t.status.Fault = false, t.agent.now(), holdfast.PlatformFault
	if closed(t.stop) {
		return holdfast.Stopped, t.stopWhy
	}
	return holdfast.Failed, "its container is gone: the node was restarted"
}

func (t *task) fillExit(found container.Status) {
	t.status.Ready = false
	t.status.ExitCode, t.status.OOM, t.status.Finished = found.ExitCode, found.OOM, found.Finished
	if found.Fenced {
		t.status.Fault = holdfast.PlatformFault
	}
}

func exitReason(found container.Status) string {
	switch {
	case found.Fenced:
		return "fenced: the node's lease ran out, as no majority of the members heard it"
	case found.OOM:
		return "killed: out of memory"
	case found.ExitCode > 128 && found.ExitCode < 128+65:
		return "killed by " + signalName(syscall.Signal(found.ExitCode-128))
	default:
		return fmt.Sprintf("exited with code %d", found.ExitCode)
	}
}

// finish reports the end before it cleans up, so that a replacement does not wait for that.
func (t *task) finish(state holdfast.State, reason string) {
	t.report(state, reason)
	t.cleanup()
}
