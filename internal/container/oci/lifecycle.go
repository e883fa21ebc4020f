//go:build linux

package oci

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"

	"github.com/opencontainers/cgroups"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/children"
	"github.com/holdfast/holdfast/internal/container/stdio"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// follow waits for the container to exit and records that.
func (r *Runtime) follow(b *box) {
	code := pidfd.UnknownExit
	if b.pidfd != nil {
		c, err := r.cfg.Children.Wait(b.pidfd, b.Status.PID, b.StartTime)
		if err != nil {
			return // the runtime is closing; the next one will see the exit
		}
		code = c
	}
	oom := b.cgroup.OOMKills() > 0
	b.io.Finish()
	err := r.change(b, func(s *container.Status) {
		s.Phase, s.ExitCode, s.OOM, s.Finished = container.Exited, code, oom, r.cfg.Now()
	})
	if err != nil && !errors.Is(err, holdfast.ErrUnavailable) {
		// Publish the exit even if it cannot be saved, as on a full disk.
		r.cfg.Log.Error("record container exit", "container", b.Status.ID, "code", code, "err", err)
		r.mu.Lock()
		b.Status.Phase, b.Status.ExitCode, b.Status.OOM, b.Status.Finished = container.Exited, code, oom, r.cfg.Now()
		r.hub.Publish(b.Status)
		r.mu.Unlock()
	}
	close(b.ended)
}

// Signal implements container.Runtime.
func (r *Runtime) Signal(_ context.Context, id string, sig syscall.Signal) error {
	b, err := r.running(id)
	if err != nil {
		return err
	}
	if b.pidfd == nil {
		return holdfast.Errorf(holdfast.ErrNotFound, "container %s has exited", id)
	}
	if err := children.Signal(b.pidfd, sig); err != nil {
		return fmt.Errorf("signal container %s: %w", id, err)
	}
	return nil
}

// Attach implements container.Runtime. The Exec it returns is a *stdio.Exec.
func (r *Runtime) Attach(_ context.Context, id string) (container.Exec, error) {
	b, err := r.running(id)
	if err != nil {
		return nil, err
	}
	return b.io.Attach(stdio.MainProcess{
		Signal: func(sig syscall.Signal) error { return r.Signal(context.Background(), id, sig) },
		Wait: func() int {
			<-b.ended
			r.mu.Lock()
			defer r.mu.Unlock()
			return b.Status.ExitCode
		},
	})
}

// Kill implements container.Runtime.
func (r *Runtime) Kill(_ context.Context, id string) error {
	b, err := r.get(id)
	if err != nil {
		return err
	}
	return b.cgroup.KillAll()
}

// Remove implements container.Runtime.
func (r *Runtime) Remove(ctx context.Context, id string) error {
	r.mu.Lock()
	b := r.boxes[id]
	if b == nil || b.starting {
		r.mu.Unlock()
		return nil
	}
	if b.Status.Phase == container.Prewarmed {
		delete(r.boxes, id) // prevent a Start in this sandbox
		r.mu.Unlock()
		return r.discard(ctx, b)
	}
	r.mu.Unlock()
	b.removing.Lock()
	defer b.removing.Unlock()
	r.mu.Lock()
	gone := r.boxes[id] != b
	r.mu.Unlock()
	if gone {
		return nil
	}
	if err := r.Kill(ctx, id); err != nil {
		return fmt.Errorf("remove container %s: %w", id, err)
	}
	select {
	case <-b.ended:
	case <-ctx.Done():
		return ctx.Err()
	}
	if err := r.discard(ctx, b); err != nil {
		return fmt.Errorf("remove container %s: %w", id, err)
	}
	r.mu.Lock()
	delete(r.boxes, id)
	r.mu.Unlock()
	return nil
}

// Stats implements container.Runtime.
func (r *Runtime) Stats(_ context.Context, id string) (container.Stats, error) {
	b, err := r.running(id)
	if err != nil {
		return container.Stats{}, err
	}
	stats, err := b.cgroup.Stats(r.cfg.Now())
	if errors.Is(err, os.ErrNotExist) {
		return container.Stats{}, holdfast.Errorf(holdfast.ErrNotFound, "container %s has exited: %w", id, err)
	}
	return stats, err
}

// Pause implements container.Runtime.
func (r *Runtime) Pause(_ context.Context, id string) error {
	return r.setPhase(id, container.Paused, cgroups.Frozen)
}

// Resume implements container.Runtime.
func (r *Runtime) Resume(_ context.Context, id string) error {
	return r.setPhase(id, container.Running, cgroups.Thawed)
}

func (r *Runtime) setPhase(id string, phase container.Phase, state cgroups.FreezerState) error {
	b, err := r.running(id)
	if err != nil {
		return err
	}
	if err := b.cgroup.Freeze(state); err != nil {
		return fmt.Errorf("container %s: %w", id, err)
	}
	r.mu.Lock()
	same := b.Status.Phase == phase
	r.mu.Unlock()
	if same {
		return nil
	}
	return r.change(b, func(s *container.Status) {
		if s.Phase != container.Exited {
			s.Phase = phase
		}
	})
}
