// Package fake is an in-memory container.Runtime for tests. It follows a script, works under
// testing/synctest, and produces the same IDs on every run.
//
// May import only package holdfast, container, container/{stdio,watch} and libraries.
package fake

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/watch"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Config of a fake runtime. The zero value runs containers that run until they are stopped.
type Config struct {
	// Script returns the behaviour of the nth start, counted from 1 across Reopen and Reboot. If it
	// is nil, all containers get the zero Behaviour. It is called under a lock and must not call
	// the runtime.
	Script func(n int, spec container.Spec) Behaviour
}

// Behaviour scripts one container. The zero value runs until it gets a terminating signal.
type Behaviour struct {
	Err        error // Start fails with this
	Exits      bool  // it exits by itself, ExitAfter after its start
	ExitAfter  time.Duration
	ExitCode   int
	OOM        bool          // its exit is an OOM kill, with exit code 137
	IgnoreTERM bool          // only SIGKILL stops it
	TermAfter  time.Duration // delay between a terminating signal and the exit
	// Program, if not nil, runs as the container's process and overrides the exit and signal
	// settings above. It runs in a goroutine and receives all signals except SIGKILL, which stops
	// the container even if Program does not return.
	Program func(Process) (exitCode int)
	// Exec is the program that Runtime.Exec runs. If it is nil, the process exits immediately with
	// code 0.
	Exec func(container.ExecSpec, Process) (exitCode int)
}

// Process is what a program sees.
type Process struct {
	Spec    container.Spec
	Stdin   io.Reader
	Stdout  io.Writer
	Stderr  io.Writer
	Signals <-chan syscall.Signal
	Killed  <-chan struct{} // closed by SIGKILL
}

// Runtime is a fake container.Runtime. Safe for concurrent use.
type Runtime struct {
	m *machine
}

// machine is the state that outlives a Runtime.
type machine struct {
	cfg      Config
	mu       sync.Mutex
	hub      watch.Hub
	open     *Runtime // calls on any other fail
	prewarms int
	starts   int
	boxes    map[string]*box
}

// box is a sandbox or container.
type box struct {
	status    container.Status
	spec      container.Spec
	behaviour Behaviour
	stops     []func() bool
	signals   chan syscall.Signal
	killed    chan struct{}
	output    *output
	stdin     *io.PipeWriter
	stdinEnd  *io.PipeReader
	ended     chan struct{}
}

var _ container.Runtime = (*Runtime)(nil)

// New returns the runtime of an empty machine.
func New(cfg Config) *Runtime {
	m := &machine{cfg: cfg, boxes: map[string]*box{}}
	r := &Runtime{m: m}
	m.open = r
	return r
}

// Reopen returns a new runtime of the same machine, as after a crash of the process that held r. All calls of r fail
// with ErrUnavailable from now on.
func (r *Runtime) Reopen() *Runtime {
	r.m.mu.Lock()
	defer r.m.mu.Unlock()
	next := &Runtime{m: r.m}
	r.m.open = next
	return next
}

// Reboot is like Reopen but simulates a power loss: all containers and sandboxes are gone.
func (r *Runtime) Reboot() *Runtime {
	next := r.Reopen()
	r.m.mu.Lock()
	defer r.m.mu.Unlock()
	for id, b := range r.m.boxes {
		b.release()
		delete(r.m.boxes, id)
	}
	return next
}

// Starts returns how many times Start was called on the machine.
func (r *Runtime) Starts() int {
	r.m.mu.Lock()
	defer r.m.mu.Unlock()
	return r.m.starts
}

// lock takes the machine's lock. It fails if ctx is done or r has been replaced.
func (r *Runtime) lock(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	r.m.mu.Lock()
	if r.m.open != r {
		r.m.mu.Unlock()
		return holdfast.Errorf(holdfast.ErrUnavailable, "this runtime was closed")
	}
	return nil
}

// Prewarm implements container.Runtime.
func (r *Runtime) Prewarm(ctx context.Context, opt container.SandboxOptions) (container.Sandbox, error) {
	if err := r.lock(ctx); err != nil {
		return container.Sandbox{}, err
	}
	defer r.m.mu.Unlock()
	r.m.prewarms++
	id := fmt.Sprintf("sandbox-%d", r.m.prewarms)
	box := &box{status: container.Status{
		ID: id, Phase: container.Prewarmed, PID: 1000 + r.m.prewarms,
		Sandbox: container.Sandbox{ID: id, NetNS: "/fake/" + id, Opt: opt},
	}}
	if opt.NetOf != "" {
		other, err := r.m.running(opt.NetOf)
		if err != nil {
			return container.Sandbox{}, err
		}
		box.status.Sandbox.NetNS = other.status.Sandbox.NetNS
	}
	r.m.boxes[id] = box
	r.m.hub.Publish(box.status)
	return box.status.Sandbox, nil
}

// List implements container.Runtime.
func (r *Runtime) List(ctx context.Context) ([]container.Status, error) {
	if err := r.lock(ctx); err != nil {
		return nil, err
	}
	defer r.m.mu.Unlock()
	return r.m.listLocked(), nil
}

// Watch implements container.Runtime.
func (r *Runtime) Watch(ctx context.Context) (<-chan container.Status, error) {
	if err := r.lock(ctx); err != nil {
		return nil, err
	}
	defer r.m.mu.Unlock()
	return r.m.hub.Subscribe(ctx, r.m.listLocked()), nil
}

func (m *machine) listLocked() []container.Status {
	list := make([]container.Status, 0, len(m.boxes))
	for _, b := range m.boxes {
		list = append(list, b.status)
	}
	slices.SortFunc(list, func(a, b container.Status) int { return cmp.Compare(a.ID, b.ID) })
	return list
}

// running returns the container if it is running or paused.
func (m *machine) running(id string) (*box, error) {
	b := m.boxes[id]
	if b == nil || (b.status.Phase != container.Running && b.status.Phase != container.Paused) {
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "container %s is not running", id)
	}
	return b, nil
}
