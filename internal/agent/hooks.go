package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// hookMark separates the replica ID from the hook number in a pre-start hook's container ID. No
// replica ID contains it.
const hookMark = ".pre"

func hookID(replica string, n int) string { return replica + hookMark + strconv.Itoa(n) }

// owner returns the ID of the task's replica. For a pre-start hook, that is the replica being
// prepared.
func (t *task) owner() string { return ownerOf(t.replica.ID) }

func ownerOf(id string) string {
	replica, _, _ := strings.Cut(id, hookMark)
	return replica
}

// preStart tracks the progress of a replica's pre_start hooks.
type preStart struct {
	next    int   // index of the first unfinished hook
	running *task // the task of that hook, while its container exists
}

// runPreStart runs the pre_start hooks in sequence, each in its own container with the service's
// volumes. A hook that is not PerReplica runs only before the first replica of a release.
func (t *task) runPreStart(ctx context.Context) error {
	for hooks := t.spec.Hooks.PreStart; t.hooks.next < len(hooks); {
		if !hooks[t.hooks.next].PerReplica && !t.agent.firstOfRelease(t.replica) {
			t.hooks.next++
			continue
		}
		if err := t.beginHook().retrySteps(ctx, allSteps, allSteps, func(why string) {
			t.report(holdfast.Preparing, "pre_start hook "+t.hookName()+": "+why)
		}); err != nil {
			return t.endHook(err)
		}
		if err := t.awaitHook(ctx); err != nil {
			return err
		}
	}
	return nil
}

// beginHook creates the task for the next hook. Its sandbox shares only volumes and the network
// table with the replica's.
func (t *task) beginHook() *task {
	replica := t.replica
	replica.ID = hookID(replica.ID, t.hooks.next)
	t.hooks.running = newTask(t.agent, replica, t.app, hookSpec(t.spec, t.spec.Hooks.PreStart[t.hooks.next]))
	t.agent.register(t.hooks.running)
	return t.hooks.running
}

// adoptHook takes over a hook that a previous agent started for the replica, and reports whether
// there is one.
func (t *task) adoptHook(containers map[string]container.Status) bool {
	for n := range slices.Backward(t.spec.Hooks.PreStart) {
		if found, ok := containers[hookID(t.replica.ID, n)]; ok {
			t.hooks.next, t.status.Hook = n, true
			hook := t.beginHook()
			hook.sandbox, hook.started = found.Sandbox, true
			return true
		}
	}
	return false
}

// awaitHook waits for the running hook, if any. The hook is killed if the replica is stopped. It
// keeps running if the agent exits, so that a migration is not left half done.
func (t *task) awaitHook(ctx context.Context) (err error) {
	if t.hooks.running == nil {
		return nil
	}
	t.status.Hook = true
	t.report(holdfast.Preparing, "running pre_start hook "+t.hookName())
	select {
	case found := <-t.hooks.running.exited:
		if found.ExitCode != 0 {
			err = errors.New(exitReason(found))
		}
	case <-ctx.Done():
		if err = context.Cause(ctx); !closed(t.stop) {
			return err
		}
	}
	t.status.Hook, t.status.Since = false, t.agent.now()
	t.report(holdfast.Preparing, "")
	return t.endHook(err)
}

// endHook removes the hook's container and returns err prefixed with the hook's name.
func (t *task) endHook(err error) error {
	t.hooks.running.cleanup()
	t.agent.forget(t.hooks.running.replica.ID)
	if err != nil {
		err = fmt.Errorf("%s: %w", t.hookName(), err)
	}
	t.hooks = preStart{next: t.hooks.next + 1}
	return err
}

func (t *task) hookName() string {
	return fmt.Sprintf("%d (%s)", t.hooks.next+1, t.spec.Hooks.PreStart[t.hooks.next].Command[0])
}

func hookSpec(spec holdfast.Spec, hook holdfast.Hook) holdfast.Spec {
	spec.Image = cmp.Or(hook.Image, spec.Image)
	spec.Process.Entrypoint, spec.Process.Command = []string{}, hook.Command
	spec.Process.Env = container.MergeEnv(spec.Process.Env, hook.Env)
	spec.Process.User = cmp.Or(hook.User, spec.Process.User)
	spec.Process.WorkingDir = cmp.Or(hook.WorkingDir, spec.Process.WorkingDir)
	spec.Security.Privileged = spec.Security.Privileged || hook.Privileged
	spec.Hooks, spec.Database = holdfast.Hooks{}, nil
	spec.Process.Stdin, spec.Process.TTY = false, false
	return spec
}

// runPostStart runs the post_start hooks in the started container. A failed hook fails the replica.
func (t *task) runPostStart(ctx context.Context) error {
	for i, hook := range t.spec.Hooks.PostStart {
		if err := t.runHook(ctx, hook); err != nil {
			return fmt.Errorf("%d (%s): %w", i+1, hook.Command[0], err)
		}
	}
	return nil
}

// runPreStop runs the pre_stop hooks within the stop grace period. The container is stopped even if
// they fail.
func (t *task) runPreStop(ctx context.Context) {
	if len(t.spec.Hooks.PreStop) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, t.stopGrace())
	defer cancel()
	for i, hook := range t.spec.Hooks.PreStop {
		if err := t.runHook(ctx, hook); err != nil {
			t.log.Warn("run pre_stop hook", "hook", i+1, "err", err)
		}
	}
}

func (t *task) runHook(ctx context.Context, hook holdfast.Hook) error {
	code, output, err := runIn(ctx, t.agent.runtime, t.replica.ID, container.ExecSpec{
		Args: slices.Clone(hook.Command), Env: hook.Env, User: hook.User, WorkingDir: hook.WorkingDir, Privileged: hook.Privileged,
	})
	if err != nil {
		return err
	}
	if code != 0 {
		return fmt.Errorf("exited with code %d%s", code, lastLine(output))
	}
	return nil
}
