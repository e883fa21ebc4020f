//go:build linux

// Package vm runs containers in QEMU virtual machines. It uses the native runtime twice: on the node to confine QEMU, and in the guest to
// run the image.
//
//	supervisor ─▶ outer container: shim, QEMU, virtiofsd ─ serial port ─▶ guest: init ─▶ the service's container
//
// The shim has the service's streams, signals and exit code. Logs, Attach, Kill, Pause, fencing and adoption are therefore those of the
// outer container, and none depends on the guest. See docs/design/decisions/vm-runtime.md.
//
// Package shim runs in the outer container, package guest in the VM, and package protocol connects them. Package setup prepares a node.
//
// May import only package holdfast, sys, container and its sub-packages, and libraries.
package vm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/native"
	"github.com/holdfast/holdfast/internal/container/vm/guest"
	"github.com/holdfast/holdfast/internal/container/vm/protocol"
	"github.com/holdfast/holdfast/internal/container/vm/shim"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/internal/sys/selfcopy"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// init runs the shim, a relay or the guest's init process and exits, if os.Args names one of them. As in package initproc, this skips the
// initialization of most of the binary, which would cost every VM memory and an emulated one seconds.
func init() {
	var code int
	var err error
	switch args := os.Args[1:]; {
	case len(args) == 1 && args[0] == guest.Command:
		err = guest.Run()
	case len(args) == 2 && args[0] == shim.Command:
		code, err = shim.Run(args[1])
	case len(args) == 2 && args[0] == shim.RelayCommand:
		code, err = shim.Relay(args[1])
	default:
		return
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "holdfast:", err)
		code = 255
	}
	os.Exit(code)
}

// Runtime extends the native runtime with the sandboxes whose SandboxOptions.Runtime is container.VM.
type Runtime struct {
	*native.Runtime
	dir     Dir
	runDir  string // has a directory for each VM's sandbox
	program selfcopy.File
	usage   sync.Map // *usage by container ID
}

var _ container.Runtime = (*Runtime)(nil)

// Entries of a VM's directory.
const (
	startedFile = "started" // created when the service's program has started
	oomFile     = "oom"     // mounted at shim.OOMPath
)

// New opens the native runtime, and adopts its containers and VMs. dir need not be set up until a VM starts.
func New(cfg native.Config, dir Dir) (*Runtime, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	outer, err := native.New(cfg)
	if err != nil {
		return nil, err
	}
	return &Runtime{Runtime: outer, dir: dir, runDir: filepath.Join(cfg.RunDir, "vms"), program: selfcopy.File{Path: dir.program()}}, nil
}

func (r *Runtime) path(s container.Sandbox, entry string) string {
	return filepath.Join(r.runDir, s.ID, entry)
}

// find returns the status of a sandbox or container, and whether it is a VM.
func (r *Runtime) find(id string) (_ container.Status, isVM bool) {
	s := r.Status(id)
	return s, s.Sandbox.IsVM()
}

// Prewarm implements container.Runtime. The guest boots only in Start, which knows its size and image.
func (r *Runtime) Prewarm(ctx context.Context, opt container.SandboxOptions) (container.Sandbox, error) {
	if opt.Runtime == container.VM && opt != (container.SandboxOptions{Runtime: container.VM, HostUserNS: opt.HostUserNS}) {
		return container.Sandbox{}, holdfast.Errorf(holdfast.ErrUnsupported, "a virtual machine cannot share namespaces with the node or another container")
	}
	if _, isVM := r.find(opt.NetOf); isVM {
		return container.Sandbox{}, holdfast.Errorf(holdfast.ErrUnsupported, "%s is a virtual machine, whose network cannot be shared", opt.NetOf)
	}
	return r.Runtime.Prewarm(ctx, opt)
}

// Start implements container.Runtime. A VM is listed as running while it boots, so that it can be killed and fenced.
func (r *Runtime) Start(ctx context.Context, spec container.Spec) (container.Status, error) {
	box, isVM := r.find(spec.Sandbox)
	if !isVM || box.Phase != container.Prewarmed {
		return r.Runtime.Start(ctx, spec)
	}
	undo := func(id string, err error) (container.Status, error) {
		return container.Status{}, errors.Join(fmt.Errorf("start container %s: %w", spec.ID, err), r.Remove(context.WithoutCancel(ctx), id))
	}
	outer, request, err := r.prepare(spec, box.Sandbox)
	if err != nil {
		return undo(spec.Sandbox, err)
	}
	status, err := r.Runtime.Start(ctx, outer)
	if err != nil {
		return status, errors.Join(err, os.RemoveAll(r.path(box.Sandbox, "")))
	}
	if err := r.startGuest(ctx, status, request); err != nil {
		return undo(spec.ID, err)
	}
	return r.complete(status), nil
}

// startGuest waits for the shim and the boot, and starts the service's container.
func (r *Runtime) startGuest(ctx context.Context, outer container.Status, request protocol.Request) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute) // the shim gives up sooner, unless the guest hangs after its boot
	defer cancel()
	resp, err := GuestOf(outer.Sandbox).call(ctx, request, protocol.Streams{})
	for errors.Is(err, syscall.ECONNREFUSED) && r.Status(outer.ID).Phase != container.Exited && pause.For(ctx, 5*time.Millisecond) == nil {
		resp, err = GuestOf(outer.Sandbox).call(ctx, request, protocol.Streams{})
	}
	switch {
	case resp.Err != nil && !errors.Is(err, holdfast.ErrUnsupported): // the guest must not be able to cause a retry
		return holdfast.Errorf(holdfast.ErrInvalid, "%v", err)
	case err != nil:
		return err
	}
	if err := os.WriteFile(r.path(outer.Sandbox, startedFile), nil, 0o600); err != nil {
		return holdfast.Errorf(holdfast.ErrUnavailable, "%w", err)
	}
	return nil
}

// complete adds to a VM's status what the outer container does not show.
func (r *Runtime) complete(s container.Status) container.Status {
	if !s.Sandbox.IsVM() {
		return s
	}
	if f, err := os.Stat(r.path(s.Sandbox, startedFile)); err != nil {
		s.Booting = s.Phase == container.Running || s.Phase == container.Paused
	} else if s.Finished.IsZero() || f.ModTime().Before(s.Finished) {
		s.Started = f.ModTime()
	}
	if f, err := os.Stat(r.path(s.Sandbox, oomFile)); err == nil && f.Size() > 0 {
		s.OOM = true
	}
	return s
}

// List implements container.Runtime.
func (r *Runtime) List(ctx context.Context) ([]container.Status, error) {
	all, err := r.Runtime.List(ctx)
	for i, s := range all {
		all[i] = r.complete(s)
	}
	return all, err
}

// Watch implements container.Runtime.
func (r *Runtime) Watch(ctx context.Context) (<-chan container.Status, error) {
	in, err := r.Runtime.Watch(ctx)
	if err != nil {
		return nil, err
	}
	out := make(chan container.Status)
	go func() {
		defer close(out)
		for s := range in {
			select {
			case out <- r.complete(s):
			case <-ctx.Done():
			}
		}
	}()
	return out, nil
}

// Remove implements container.Runtime.
func (r *Runtime) Remove(ctx context.Context, id string) error {
	s, isVM := r.find(id)
	if err := r.Runtime.Remove(ctx, id); err != nil || !isVM {
		return err
	}
	r.usage.Delete(id)
	return os.RemoveAll(r.path(s.Sandbox, ""))
}

// Signal implements container.Runtime. SIGKILL and the usual stop signals go to the shim, so they do not wait for the guest.
func (r *Runtime) Signal(ctx context.Context, id string, sig syscall.Signal) error {
	s, isVM := r.find(id)
	if !isVM || s.Phase == container.Exited || sig == syscall.SIGKILL || shim.Forwards(sig) {
		return r.Runtime.Signal(ctx, id, sig)
	}
	if _, err := GuestOf(s.Sandbox).ask(ctx, protocol.Request{Op: protocol.Signal, Signal: sig}); err != nil {
		return holdfast.Errorf(holdfast.ErrUnavailable, "signal container %s: %v", id, err) // the guest cannot claim that it has exited
	}
	return nil
}

// Exec implements container.Runtime.
func (r *Runtime) Exec(ctx context.Context, id string, spec container.ExecSpec) (container.Exec, error) {
	s, isVM := r.find(id)
	switch {
	case !isVM && s.ID != "": // an unknown ID may be a VM that is just starting
		return r.Runtime.Exec(ctx, id, spec)
	case s.Phase == container.Paused:
		return nil, holdfast.Errorf(holdfast.ErrConflict, "container %s is paused", id)
	case s.Phase != container.Running:
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "container %s is not running", id)
	}
	starting, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	resp, err := GuestOf(s.Sandbox).call(starting, protocol.Request{Op: protocol.Exec, Exec: &spec}, protocol.Streams{})
	if err != nil {
		return nil, err
	}
	return r.Runtime.Exec(ctx, id, container.ExecSpec{
		Args: []string{shim.ProgramPath, shim.RelayCommand, strconv.Itoa(resp.Process)}, TTY: spec.TTY, Rows: spec.Rows, Cols: spec.Cols,
	})
}
