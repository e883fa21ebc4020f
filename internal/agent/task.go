package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/holdfast/holdfast/internal/agones"
	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// task runs one replica from assignment to termination. Its goroutine runs the steps in order and
// is the only writer of its status. The agent's loop notifies it through channels.
type task struct {
	agent   *Agent
	log     *slog.Logger
	replica holdfast.Replica
	app     holdfast.App
	spec    holdfast.Spec

	stop        chan struct{} // closed to request a stop
	kill        chan struct{} // closed to request a stop without drain or grace period
	stopOnce    sync.Once
	killOnce    sync.Once
	stopReason  string             // valid once stop is closed, like grace
	grace       *holdfast.Duration // from stop signal to SIGKILL; nil uses the service's
	clientDrain *time.Duration     // from Replica.DrainUntil; nil if that is not set
	// interrupted means that the replica is stopping although its desired state is Run.
	interrupted bool
	drained     chan struct{} // closed when every gateway has confirmed
	drainSet    sync.Once
	cut         chan struct{} // closed to stop waiting for that
	cutOnce     sync.Once
	exited      chan container.Status // capacity 1
	done        chan struct{}         // closed when the goroutine ended

	status holdfast.Status

	// Filled in by the steps.
	host    identity
	image   Image
	config  v1.Config
	sandbox container.Sandbox
	oci     *specs.Spec
	hooks   preStart
	exposed string // why the replica unexpectedly has no private user namespace
	started bool   // the container exists, or may exist

	managerConfig []byte // of a database's manager
}

func newTask(a *Agent, replica holdfast.Replica, app holdfast.App, spec holdfast.Spec) *task {
	return &task{
		agent: a, log: a.log.With("replica", replica.ID), replica: replica, app: app, spec: spec,
		stop: make(chan struct{}), kill: make(chan struct{}), drained: make(chan struct{}), cut: make(chan struct{}),
		exited: make(chan container.Status, 1), done: make(chan struct{}),
		status: holdfast.Status{ID: replica.ID, Node: replica.Node},
	}
}

// applyDesired requests a stop if the replica's desired state is Stop.
func (t *task) applyDesired(r *holdfast.Replica) {
	if r.Desired == holdfast.Stop {
		t.requestStop(r)
	}
}

// requestStop asks the task to stop as r says. It may be called again, to end the drain or to
// escalate a stop to a kill.
func (t *task) requestStop(r *holdfast.Replica) {
	wait := r.DrainUntil.Sub(r.StopSince)
	t.stopOnce.Do(func() {
		t.stopReason, t.grace = r.StopReason, r.Grace
		if !r.DrainUntil.IsZero() {
			t.clientDrain = &wait
		}
		close(t.stop)
	})
	if !r.DrainUntil.IsZero() && wait <= 0 {
		t.cutDrain()
	}
	if r.Kill {
		t.killOnce.Do(func() { close(t.kill) })
	}
}

func (t *task) confirmDrained() { t.drainSet.Do(func() { close(t.drained) }) }

func (t *task) cutDrain() { t.cutOnce.Do(func() { close(t.cut) }) }

// step is one step of starting a replica. cleanup undoes any number of completed steps.
type step struct {
	what string
	do   func(*task, context.Context) error
}

// prepareSteps produce a sandbox that is ready for its addresses and its container.
var prepareSteps = []step{
	{"get image", (*task).getImage},
	{"prepare container", (*task).prepareConfig},
	{"mount volumes", (*task).prepareVolumes},
	{"prepare database", (*task).prepareDatabase},
	{"prepare game server", (*task).prepareGameServer},
	{"get a sandbox", (*task).takeSandbox},
	{"write files", (*task).writeFiles},
	{"wait for names", (*task).waitPeers},
}

// startSteps run after the pre-start hooks, which use the replica's addresses until then.
var startSteps = []step{
	{"connect network", (*task).connectNetwork},
	{"wait for the node's lease", (*task).waitLease},
	{"start container", (*task).startContainer},
}

var allSteps = slices.Concat(prepareSteps, startSteps)

func (t *task) runSteps(ctx context.Context, steps ...step) error {
	for _, s := range steps {
		if err := s.do(t, ctx); err != nil {
			return fmt.Errorf("%s: %w", s.what, err)
		}
	}
	return nil
}

// retrySteps runs steps until they succeed. A transient or node-level error is not the service's
// fault, so it is reported through tell, cleaned up, and retried with backoff, using again as the
// steps. The planner stops the replica if this takes too long. A container that may have started is
// never retried, because replicas are replaced, not restarted.
func (t *task) retrySteps(ctx context.Context, steps, again []step, tell func(why string)) error {
	for wait := firstRetry; ; wait = min(2*wait, lastRetry) {
		err := t.runSteps(ctx, steps...)
		if err == nil || ctx.Err() != nil || t.started || !isTransient(err) {
			return err
		}
		t.log.Warn("prepare replica", "err", err, "again", wait)
		tell(err.Error() + "; trying again")
		t.cleanup()
		t.sandbox = container.Sandbox{}
		if err := pause.For(ctx, wait); err != nil {
			return err
		}
		steps = again
	}
}

const firstRetry, lastRetry = 100 * time.Millisecond, 10 * time.Second

// isTransient reports whether err may clear without any change to the service or the node.
func isTransient(err error) bool {
	kind := holdfast.KindOf(err)
	return kind == nil || errors.Is(kind, holdfast.ErrUnavailable)
}

// run runs the lifecycle of a new replica.
func (t *task) run(ctx context.Context) {
	t.report(holdfast.Preparing, "")
	if err := t.bringUp(ctx); err != nil {
		if ctx.Err() != nil {
			t.cleanup()
			return // the next agent starts it again
		}
		t.endEarly(ctx, err)
		return
	}
	t.report(holdfast.Starting, t.startingReason())
	t.supervise(ctx)
}

// adopt takes over a container that a previous agent started. found is the zero Status if the
// container is gone. It reports any status change and returns the function that runs the rest of
// the lifecycle.
func (t *task) adopt(last holdfast.Status, found container.Status) (life func(context.Context)) {
	t.status = last
	t.sandbox, t.started = found.Sandbox, found.ID != ""
	switch {
	case !t.started:
		t.report(t.lost())
		return t.cleanupOnly
	case found.Phase == container.Exited:
		t.report(t.outcome(found))
		return t.cleanupOnly
	case found.Booting && last.State.Before(holdfast.Starting): // probes must not start before the program does
		return func(ctx context.Context) {
			t.endEarly(ctx, holdfast.Errorf(holdfast.ErrUnavailable, "the agent restarted while its virtual machine was booting"))
		}
	}
	if last.State.Before(holdfast.Starting) {
		t.status.Started, t.status.PID = t.agent.clusterTime(found.Started), found.PID
		t.report(holdfast.Starting, t.startingReason())
	}
	return t.supervise
}

func (t *task) cleanupOnly(context.Context) { t.cleanup() }

// bringUp runs the start steps. A stop request cancels them.
func (t *task) bringUp(ctx context.Context) error {
	ctx, cancel := until(ctx, t.stop)
	defer cancel()
	tell := func(why string) { t.report(holdfast.Preparing, why) }
	if err := t.runSteps(ctx, step{"run pre_start hook", (*task).awaitHook}); err != nil { // a hook adopted from a previous agent
		return err
	}
	if err := t.retrySteps(ctx, prepareSteps, prepareSteps, tell); err != nil {
		return err
	}
	if err := t.runSteps(ctx, step{"run pre_start hook", (*task).runPreStart}); err != nil {
		return err
	}
	if err := t.retrySteps(ctx, startSteps, allSteps, tell); err != nil {
		return err
	}
	return t.runSteps(ctx, step{"run post_start hook", (*task).runPostStart})
}

// endEarly reports a replica that failed to start or was stopped while starting.
func (t *task) endEarly(ctx context.Context, err error) {
	defer t.cleanup()
	if t.started {
		if _, ok := t.killed(ctx); !ok {
			return
		}
	}
	t.status.Finished = t.agent.now()
	select {
	case <-t.stop:
		t.report(holdfast.Stopped, t.stopReason)
	default:
		if errors.Is(err, holdfast.ErrUnavailable) {
			t.status.Fault = holdfast.PlatformFault
		}
		t.report(holdfast.Failed, err.Error())
	}
}

// supervise monitors a running container until it ends.
func (t *task) supervise(ctx context.Context) {
	probing, stopProbes := context.WithCancel(ctx)
	defer stopProbes()
	verdicts, members, games := make(chan verdict), make(chan database.Report), make(chan agones.Report)
	startProbes := sync.OnceFunc(func() { t.startProbes(probing, verdicts) })
	switch {
	case t.spec.Database != nil:
		go t.manage(probing, members)
	case t.usesSDK():
		go t.relaySDK(probing, games)
	default:
		startProbes()
	}
	for {
		select {
		case <-ctx.Done():
			return // the container keeps running and the next agent adopts it
		case found := <-t.exited:
			t.ended(found)
			return
		case <-t.stop:
			stopProbes()
			t.shutDown(ctx)
			return
		case u := <-members:
			if t.handleMember(u); u.Status.State == holdfast.MemberFailed {
				stopProbes()
				t.replaceUnhealthy(ctx, u.Status.Detail)
				return
			}
		case r := <-games:
			if r.Unhealthy != "" {
				stopProbes()
				t.replaceUnhealthy(ctx, r.Unhealthy)
				return
			}
			t.handleGame(r.Status, startProbes)
		case v := <-verdicts:
			if !t.handleVerdict(v) {
				stopProbes()
				t.replaceUnhealthy(ctx, v.detail)
				return
			}
		}
	}
}

// handleVerdict applies a probe's verdict, and reports false if the replica must be replaced. It
// keeps a replica whose health check has never passed, which may be an initializing database; the
// planner decides on those. It also keeps a stateful replica that fails its health check, because
// restarting a database that is overloaded or replaying its log makes things worse.
func (t *task) handleVerdict(v verdict) bool {
	starting := t.status.State == holdfast.Starting
	marked := v.broken || !v.healthy && !v.early && !starting && t.spec.Kind == holdfast.Stateful && isHealthcheck(t.spec.Health)
	switch {
	case marked && (starting || !t.status.Unhealthy):
		t.status.Unhealthy, t.status.Ready = true, false
		t.setReady(true, "unhealthy, but still receiving traffic: "+v.detail)
	case v.early && t.status.Unhealthy && starting:
		t.setReady(false, "unhealthy: "+v.detail)
	case v.early:
		if starting {
			t.setReady(false, v.detail)
		}
	case !v.healthy && t.status.Unhealthy: // already known
	case !v.healthy && v.liveness && starting && isHealthcheck(t.spec.Health):
		t.status.Unhealthy = true
		t.setReady(false, "unhealthy: "+v.detail)
	case v.liveness:
		return v.healthy
	default:
		if t.status.Unhealthy {
			t.status.Unhealthy, t.status.Ready = false, false
		}
		t.setReady(v.healthy, v.detail)
	}
	return true
}

func (t *task) setReady(ready bool, detail string) {
	if ready == t.status.Ready && t.status.State == holdfast.Running {
		return
	}
	if !ready && t.status.State != holdfast.Running {
		t.status.Reason = detail
		t.agent.reports.put(t.status)
		return
	}
	t.status.Ready = ready
	t.status.Reason = detail
	event := holdfast.ReplicaUnready
	if ready {
		if !t.status.Unhealthy {
			event = holdfast.ReplicaReady
		}
		if t.status.ReadyAt.IsZero() {
			t.status.ReadyAt = t.agent.now()
		}
	}
	t.advance(holdfast.Running)
	t.agent.reports.put(t.status, t.event(event, t.readyMessage(detail)))
}

func (t *task) readyMessage(detail string) string {
	if detail != "" {
		return detail
	}
	return fmt.Sprintf("ready %s after its start", t.status.ReadyAt.Sub(t.status.Started).Round(time.Millisecond))
}

// report moves the status forward and hands it to the reporter.
func (t *task) report(state holdfast.State, reason string) {
	if state == holdfast.Stopped && t.interrupted {
		state, t.status.Fault = holdfast.Failed, holdfast.PlatformFault
	}
	leaving := t.status.State.Before(holdfast.Draining)
	t.status.Reason = reason
	t.advance(state)
	var events []holdfast.Event
	switch state {
	case holdfast.Starting:
		if t.exposed != "" {
			events = append(events, t.event(holdfast.ReplicaExposed, "runs without a user namespace of its own, as under Docker: "+t.exposed))
		}
	case holdfast.Draining, holdfast.Stopping:
		if leaving {
			events = append(events, t.event(holdfast.ReplicaStopping, reason))
		}
	case holdfast.Stopped:
		events = append(events, t.event(holdfast.ReplicaStopped, reason))
	case holdfast.Failed:
		events = append(events, t.event(holdfast.ReplicaFailed, reason))
	}
	t.agent.reports.put(t.status, events...)
}

func (t *task) advance(state holdfast.State) {
	if t.status.State.Before(state) {
		t.status.State = state
		t.status.Since = t.agent.now()
	}
}

func (t *task) event(kind holdfast.EventType, message string) holdfast.Event {
	r := t.replica
	return holdfast.Event{Type: kind, App: r.App, Service: r.Service, Release: r.Release, Replica: r.ID, Node: r.Node, Message: message}
}

// address returns the address at which this node's probes reach the replica, or an invalid one if
// there is none.
func (t *task) address() netip.Addr {
	if t.spec.NetworkMode == "host" {
		return netip.AddrFrom4([4]byte{127, 0, 0, 1})
	}
	return primaryAddress(&t.spec, t.replica.Addresses)
}

// until returns a context that ends with ctx, or once c is closed.
func until(ctx context.Context, c <-chan struct{}) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		select {
		case <-c:
			cancel()
		case <-ctx.Done():
		}
	}()
	return ctx, cancel
}

func closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
