//go:build linux

package oci

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/cgroup"
	"github.com/holdfast/holdfast/internal/container/stdio"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Start implements container.Runtime. It returns when the OCI runtime reports the process as
// started, which is just before execve. Start checks the executable's format itself; other execve
// failures are not detected in time.
func (r *Runtime) Start(ctx context.Context, spec container.Spec) (container.Status, error) {
	b, err := r.reserve(ctx, spec)
	if err != nil {
		return container.Status{}, err
	}
	if err := r.start(ctx, b); err != nil {
		err = fmt.Errorf("start %s in container %s: %w", spec.OCI.Process.Args[0], spec.ID, err)
		r.mu.Lock()
		delete(r.boxes, spec.ID)
		r.mu.Unlock()
		return container.Status{}, errors.Join(err, r.reapFailed(b), r.discard(context.WithoutCancel(ctx), b))
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return b.Status, nil
}

// reapFailed kills and reaps the process of a container that was created but not started.
func (r *Runtime) reapFailed(b *box) error {
	if b.pidfd == nil {
		return nil
	}
	if err := b.cgroup.KillAll(); err != nil {
		return err
	}
	_, err := r.cfg.Children.Wait(b.pidfd, b.createdPID, 0)
	return err
}

// reserve consumes the sandbox and reserves the container ID, in memory and on disk.
func (r *Runtime) reserve(ctx context.Context, spec container.Spec) (*box, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	r.mu.Lock()
	sandbox := r.boxes[spec.Sandbox]
	if r.closed || sandbox == nil || sandbox.Status.Phase != container.Prewarmed {
		r.mu.Unlock()
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "sandbox %q is not parked", spec.Sandbox)
	}
	delete(r.boxes, spec.Sandbox)
	b := &box{ended: make(chan struct{}), starting: true}
	b.Spec = spec
	b.Status = container.Status{ID: spec.ID, Phase: container.Running, Sandbox: sandbox.Status.Sandbox, Labels: spec.Labels}
	err := check(spec)
	if err == nil && r.boxes[spec.ID] != nil {
		err = holdfast.Errorf(holdfast.ErrConflict, "container %s already exists", spec.ID)
	}
	if err == nil {
		b.cgroup, err = cgroup.New(r.cfg.CgroupParent, spec.ID)
	}
	if err == nil {
		r.boxes[spec.ID] = b
	}
	r.mu.Unlock()
	if err != nil {
		return nil, errors.Join(err, r.discard(ctx, sandbox))
	}
	err = os.Mkdir(b.path(r), 0o700)
	if err == nil {
		err = r.change(b, func(*container.Status) {})
	}
	// The container's record now owns the network namespace, so sweepNets keeps it after a crash.
	if err == nil {
		err = os.RemoveAll(sandbox.path(r))
	}
	if err != nil {
		r.mu.Lock()
		delete(r.boxes, spec.ID)
		r.mu.Unlock()
		return nil, errors.Join(fmt.Errorf("start container %s: %w", spec.ID, err), r.discard(ctx, b), r.discard(ctx, sandbox))
	}
	return b, nil
}

func (r *Runtime) start(ctx context.Context, b *box) error {
	if err := r.mountRootfs(b); err != nil {
		return err
	}
	if err := r.writeBundle(b); err != nil {
		return err
	}
	pid, startTime, err := r.make(ctx, b)
	if err != nil {
		return err
	}
	if err := r.call(ctx, stdio.Files{}, "start", b.Status.ID); err != nil {
		return err
	}
	b.StartTime = startTime
	b.starting = false
	if err := r.change(b, func(s *container.Status) { s.PID, s.Started = pid, r.cfg.Now() }); err != nil {
		b.starting = true
		return err
	}
	r.work.Go(func() { r.follow(b) })
	return nil
}

// make creates the container and opens its process.
func (r *Runtime) make(ctx context.Context, b *box) (pid int, startTime uint64, err error) {
	defer r.cfg.Children.BeginFork()()
	if err := r.create(ctx, b); err != nil {
		return 0, 0, err
	}
	if b.pidfd, pid, startTime, err = openPIDFile(b.path(r, "pid")); err != nil {
		return 0, 0, err
	}
	b.createdPID = pid
	r.cfg.Children.Add(pid)
	return pid, startTime, nil
}

// create runs the OCI runtime's create command. The container's process then waits for start.
func (r *Runtime) create(ctx context.Context, b *box) error {
	args := []string{"create", "--bundle", b.path(r), "--pid-file", b.path(r, "pid")}
	log := stdio.NewLog(b.Spec.Log, r.cfg.Now)
	if b.Spec.OCI.Process.Terminal {
		master, err := r.callWithTerminal(ctx, args, b.Status.ID)
		if err != nil {
			return err
		}
		b.io, err = stdio.OpenTerminal(master, log)
		b.io.Start(nil, nil)
		return err
	}
	if err := stdio.MakeFIFOs(b.path(r)); err != nil {
		return err
	}
	ours, theirs, err := stdio.OpenFIFOs(b.path(r), b.Spec.Stdin, log)
	defer theirs.Close()
	if b.io = ours; err != nil {
		return err
	}
	b.io.Start(nil, nil)
	return r.call(ctx, theirs, append(args, b.Status.ID)...)
}

// openPIDFile opens the process whose ID the OCI runtime wrote to file.
func openPIDFile(file string) (_ *pidfd.Process, pid int, startTime uint64, _ error) {
	text, err := os.ReadFile(file)
	if err == nil {
		pid, err = strconv.Atoi(strings.TrimSpace(string(text)))
	}
	if err != nil {
		return nil, 0, 0, fmt.Errorf("read process id: %w", err)
	}
	stat, err := pidfd.ReadStat(pid)
	if err != nil {
		return nil, 0, 0, fmt.Errorf("inspect process %d: %w", pid, err)
	}
	proc, err := openPID(pid, stat.StartTime)
	if proc == nil && err == nil {
		err = holdfast.Errorf(holdfast.ErrUnavailable, "process %d is gone", pid)
	}
	return proc, pid, stat.StartTime, err
}

// discard removes all resources of a container or sandbox except its log.
func (r *Runtime) discard(ctx context.Context, b *box) error {
	id := b.Status.ID
	b.detach()
	if b.Status.Phase != container.Prewarmed {
		if err := b.cgroup.KillAll(); err != nil {
			return err
		}
		if _, err := os.Stat(r.path("run", id)); err == nil {
			if err := r.call(ctx, stdio.Files{}, "delete", "--force", id); err != nil {
				return err
			}
		}
		if err := b.cgroup.Remove(); err != nil {
			return fmt.Errorf("remove cgroup of %s: %w", id, err)
		}
	}
	if err := r.unmountRootfs(b); err != nil {
		return err
	}
	if b.Status.Sandbox.ID != "" {
		if err := r.dropNet(b.Status.Sandbox.ID); err != nil {
			return err
		}
	}
	if err := ignore(os.RemoveAll(b.path(r)), fs.ErrNotExist); err != nil {
		return fmt.Errorf("remove state of %s: %w", id, err)
	}
	return nil
}

// openPID opens the process pid if it started at startTime; 0 matches any time. It returns nil if
// that process is gone.
func openPID(pid int, startTime uint64) (*pidfd.Process, error) {
	p, err := pidfd.Open(pid)
	if errors.Is(err, os.ErrProcessDone) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if s, err := pidfd.ReadStat(pid); err != nil || startTime != 0 && s.StartTime != startTime {
		p.Close()
		return nil, nil
	}
	return p, nil
}
