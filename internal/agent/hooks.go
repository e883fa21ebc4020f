package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/container"
)

// hookMark separates a replica's ID from the number of its pre-start hook; it is in no replica's ID.
const hookMark = ".pre"

func hookID(replica string, n int) string { return replica + hookMark + strconv.Itoa(n) }

// owner is the replica that a task works for: itself, or for a pre-start hook the one that it prepares.
func (t *task) owner() string { return ownerOf(t.replica.ID) }

func ownerOf(id string) string {
	replica, _, _ := strings.Cut(id, hookMark)
	return replica
}

// preStart is how far a replica's pre_start hooks are.
type preStart struct {
	next    int   // those before it are done
	running *task // of hook next, while its container exists
}

// runPreStart runs the pre_start hooks as containers of their own, one after the other, with the service's volumes.
// A hook that is not per replica runs before the first replica of a release only.
func (t *task) runPreStart(ctx context.Context) error {
	for hooks := t.spec.Hooks.PreStart; t.hooks.next < len(hooks); {
		if !hooks[t.hooks.next].PerReplica && !t.agent.firstOfRelease(t.replica) {
			t.hooks.next++
			continue
		}
		if err := t.beginHook().persist(ctx, allSteps, allSteps, func(why string) {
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

// beginHook makes the task of the next hook, whose sandbox shares nothing with the replica's but volumes and network table.
func (t *task) beginHook() *task {
	replica := t.replica
	replica.ID = hookID(replica.ID, t.hooks.next)
	t.hooks.running = newTask(t.agent, replica, t.app, hookSpec(t.spec, t.spec.Hooks.PreStart[t.hooks.next]))
	t.agent.register(t.hooks.running)
	return t.hooks.running
}

// adoptHook takes over a hook that an earlier agent started for the replica, and reports whether there is one.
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

// awaitHook waits for the end of the hook that runs, if one does. It is killed when the replica is to stop, and goes on when the agent
// ends: a migration is not to be left half done for that.
func (t *task) awaitHook(ctx context.Context) (err error) {
	if t.hooks.running == nil {
		return nil
	}
	t.status.Hook = true
	t.report(holdfast.Preparing, "runs its pre_start hook "+t.hookName())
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

// endHook removes the hook's container, and returns err with the hook's name.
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
	if hook.Image != "" {
		spec.Image = hook.Image
	}
	spec.Process.Entrypoint, spec.Process.Command = []string{}, hook.Command
	spec.Process.Env = environment(spec.Process.Env, hook.Env)
	if hook.User != "" {
		spec.Process.User = hook.User
	}
	if hook.WorkingDir != "" {
		spec.Process.WorkingDir = hook.WorkingDir
	}
	spec.Security.Privileged = spec.Security.Privileged || hook.Privileged
	spec.Hooks = holdfast.Hooks{}
	spec.Process.Stdin, spec.Process.TTY = false, false
	return spec
}

// runPostStart runs the post_start hooks inside the started container; one that fails fails the replica.
func (t *task) runPostStart(ctx context.Context) error {
	for i, hook := range t.spec.Hooks.PostStart {
		if err := t.runHook(ctx, hook); err != nil {
			return fmt.Errorf("%d (%s): %w", i+1, hook.Command[0], err)
		}
	}
	return nil
}

// runPreStop runs the pre_stop hooks within the stop grace; the container is stopped whatever they say.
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
