package fake

import (
	"context"
	"io"
	"syscall"
	"time"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Start implements container.Runtime.
func (r *Runtime) Start(ctx context.Context, spec container.Spec) (container.Status, error) {
	if err := r.lock(ctx); err != nil {
		return container.Status{}, err
	}
	defer r.m.mu.Unlock()
	r.m.starts++
	sandbox, err := r.m.takeLocked(spec)
	if err != nil {
		return container.Status{}, err
	}
	var behave Behaviour
	if r.m.cfg.Script != nil {
		behave = r.m.cfg.Script(r.m.starts, spec)
	}
	if behave.Err != nil {
		return container.Status{}, behave.Err
	}
	return r.m.runLocked(sandbox, spec, behave), nil
}

// takeLocked consumes the spec's sandbox and validates the spec.
func (m *machine) takeLocked(spec container.Spec) (container.Sandbox, error) {
	b := m.boxes[spec.Sandbox]
	if b == nil || b.status.Phase != container.Prewarmed {
		return container.Sandbox{}, holdfast.Errorf(holdfast.ErrNotFound, "sandbox %q is not parked", spec.Sandbox)
	}
	delete(m.boxes, spec.Sandbox)
	switch {
	case spec.ID == "":
		return container.Sandbox{}, holdfast.Errorf(holdfast.ErrInvalid, "container has no ID")
	case m.boxes[spec.ID] != nil:
		return container.Sandbox{}, holdfast.Errorf(holdfast.ErrConflict, "container %s already exists", spec.ID)
	case spec.OCI == nil || spec.OCI.Process == nil || len(spec.OCI.Process.Args) == 0:
		return container.Sandbox{}, holdfast.Errorf(holdfast.ErrInvalid, "container %s has no command", spec.ID)
	}
	return b.status.Sandbox, nil
}

func (m *machine) runLocked(sandbox container.Sandbox, spec container.Spec, behave Behaviour) container.Status {
	b := &box{
		spec: spec, behaviour: behave, output: newOutput(spec.Log),
		signals: make(chan syscall.Signal, 64), killed: make(chan struct{}), ended: make(chan struct{}),
		status: container.Status{
			ID: spec.ID, Phase: container.Running, PID: 100000 + m.starts, Started: time.Now(), Sandbox: sandbox, Labels: spec.Labels,
		},
	}
	b.stdinEnd, b.stdin = io.Pipe()
	if !spec.Stdin {
		b.stdin.Close()
	}
	m.boxes[spec.ID] = b
	m.hub.Publish(b.status)
	switch {
	case behave.Program != nil:
		go m.program(b)
	case behave.Exits && behave.OOM:
		m.exitAfterLocked(b, behave.ExitAfter, 128+int(syscall.SIGKILL), true)
	case behave.Exits:
		m.exitAfterLocked(b, behave.ExitAfter, behave.ExitCode, false)
	}
	return b.status
}

// program runs the box's Go function as its process.
func (m *machine) program(b *box) {
	code := b.behaviour.Program(Process{
		Spec: b.spec, Stdin: b.stdinEnd, Stdout: stream{b.output, b.output.stdout}, Stderr: stream{b.output, b.output.stderr},
		Signals: b.signals, Killed: b.killed,
	})
	m.mu.Lock()
	defer m.mu.Unlock()
	m.exitLocked(b, code, false)
}

// exitAfterLocked makes b exit after d, or immediately if d is 0.
func (m *machine) exitAfterLocked(b *box, d time.Duration, code int, oom bool) {
	if d <= 0 {
		m.exitLocked(b, code, oom)
		return
	}
	b.stops = append(b.stops, time.AfterFunc(d, func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.exitLocked(b, code, oom)
	}).Stop)
}

func (m *machine) exitLocked(b *box, code int, oom bool) {
	if b.status.Phase == container.Exited || m.boxes[b.status.ID] != b {
		return
	}
	b.status.Phase, b.status.ExitCode, b.status.OOM, b.status.Finished = container.Exited, code, oom, time.Now()
	b.release()
	m.hub.Publish(b.status)
}

// release stops b's timers and closes its streams.
func (b *box) release() {
	for _, stop := range b.stops {
		stop()
	}
	b.stops = nil
	if b.ended == nil {
		return // a sandbox
	}
	select {
	case <-b.ended:
		return
	default:
	}
	close(b.ended)
	b.stdinEnd.Close()
	b.output.close()
}

// Signal implements container.Runtime.
func (r *Runtime) Signal(ctx context.Context, id string, sig syscall.Signal) error {
	if err := r.lock(ctx); err != nil {
		return err
	}
	defer r.m.mu.Unlock()
	b, err := r.m.running(id)
	if err != nil {
		return err
	}
	r.m.signalLocked(b, sig)
	return nil
}

func (m *machine) signalLocked(b *box, sig syscall.Signal) {
	switch {
	case sig == syscall.SIGKILL:
		close(b.killed)
		m.exitLocked(b, 128+int(sig), false)
	case b.behaviour.Program != nil:
		select {
		case b.signals <- sig:
		default: // drop it, as the kernel coalesces pending signals
		}
	case b.behaviour.IgnoreTERM || harmless(sig):
	default:
		m.exitAfterLocked(b, b.behaviour.TermAfter, 128+int(sig), false)
	}
}

// harmless reports whether a process without handlers survives sig.
func harmless(sig syscall.Signal) bool {
	switch sig {
	case 0, syscall.SIGCHLD, syscall.SIGCONT, syscall.SIGURG, syscall.SIGWINCH:
		return true
	}
	return false
}

// Kill implements container.Runtime.
func (r *Runtime) Kill(ctx context.Context, id string) error {
	if err := r.lock(ctx); err != nil {
		return err
	}
	defer r.m.mu.Unlock()
	b := r.m.boxes[id]
	if b == nil || b.status.Phase == container.Prewarmed {
		return holdfast.Errorf(holdfast.ErrNotFound, "container %s does not exist", id)
	}
	if b.status.Phase != container.Exited {
		r.m.signalLocked(b, syscall.SIGKILL)
	}
	return nil
}

// Remove implements container.Runtime.
func (r *Runtime) Remove(ctx context.Context, id string) error {
	if err := r.lock(ctx); err != nil {
		return err
	}
	defer r.m.mu.Unlock()
	b := r.m.boxes[id]
	if b == nil {
		return nil
	}
	if b.status.Phase == container.Running || b.status.Phase == container.Paused {
		r.m.signalLocked(b, syscall.SIGKILL)
	}
	delete(r.m.boxes, id)
	return nil
}

// Stats implements container.Runtime.
func (r *Runtime) Stats(ctx context.Context, id string) (container.Stats, error) {
	if err := r.lock(ctx); err != nil {
		return container.Stats{}, err
	}
	defer r.m.mu.Unlock()
	_, err := r.m.running(id)
	return container.Stats{Time: time.Now()}, err
}

// Pause implements container.Runtime.
func (r *Runtime) Pause(ctx context.Context, id string) error {
	return r.phase(ctx, id, container.Paused)
}

// Resume implements container.Runtime.
func (r *Runtime) Resume(ctx context.Context, id string) error {
	return r.phase(ctx, id, container.Running)
}

func (r *Runtime) phase(ctx context.Context, id string, phase container.Phase) error {
	if err := r.lock(ctx); err != nil {
		return err
	}
	defer r.m.mu.Unlock()
	b, err := r.m.running(id)
	if err != nil {
		return err
	}
	if b.status.Phase != phase {
		b.status.Phase = phase
		r.m.hub.Publish(b.status)
	}
	return nil
}
