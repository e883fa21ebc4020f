//go:build linux

package supervisor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"sync"
	"syscall"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/oci"
	"github.com/holdfast/holdfast/internal/container/vm"
	"github.com/holdfast/holdfast/internal/container/watch"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// router dispatches calls to the native runtime, or to runc or crun as selected by
// SandboxOptions.Runtime.
type router struct {
	cfg    Config
	native *vm.Runtime // the native runtime, with virtual machines
	hub    watch.Hub   // status changes from the OCI runtimes

	ctx    context.Context // canceled by Close
	cancel context.CancelFunc

	mu          sync.Mutex
	ociRuntimes map[string]*oci.Runtime
}

var _ container.Runtime = (*router)(nil)

// programs are the OCI runtimes that SandboxOptions.Runtime may name.
var programs = []string{"runc", "crun"}

// openRuntime opens the native runtime and any OCI runtime that has been used before.
func openRuntime(cfg Config) (*router, error) {
	own, err := vm.New(cfg.Runtime, vm.DirIn(filepath.Dir(cfg.Runtime.Dir)))
	if err != nil {
		return nil, err
	}
	r := &router{cfg: cfg, native: own, ociRuntimes: map[string]*oci.Runtime{}}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	for _, name := range programs {
		if _, err := os.Stat(r.dirOf(name)); err != nil {
			continue
		}
		if _, err := r.ociRuntime(name); err != nil {
			cfg.Runtime.Log.Error("cannot open OCI runtime: its containers are not tracked", "runtime", name, "err", err)
		}
	}
	return r, nil
}

func (r *router) dirOf(name string) string { return filepath.Join(r.cfg.OCIDir, name) }

// ociRuntime returns the runc or crun runtime, opening it on first use.
func (r *router) ociRuntime(name string) (*oci.Runtime, error) {
	if !slices.Contains(programs, name) {
		return nil, holdfast.Errorf(holdfast.ErrUnsupported, "runtime %q: want runc, crun or none", name)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if rt := r.ociRuntimes[name]; rt != nil {
		return rt, nil
	}
	own := r.cfg.Runtime
	rt, err := oci.New(oci.Config{
		Program: name, Dir: r.dirOf(name), CgroupParent: path.Join(own.CgroupParent, name), BootID: own.BootID,
		Children: own.Children, Log: own.Log, Now: own.Now,
	})
	if err != nil {
		return nil, err
	}
	changes, err := rt.Watch(r.ctx)
	if err != nil {
		return nil, errors.Join(err, rt.Close())
	}
	go func() {
		for s := range changes {
			r.hub.Publish(s)
		}
	}()
	r.ociRuntimes[name] = rt
	return rt, nil
}

// opened returns the OCI runtimes that are open.
func (r *router) opened() []*oci.Runtime {
	r.mu.Lock()
	defer r.mu.Unlock()
	var list []*oci.Runtime
	for _, name := range programs {
		if rt := r.ociRuntimes[name]; rt != nil {
			list = append(list, rt)
		}
	}
	return list
}

// runtimeFor returns the runtime that has the sandbox or container. It defaults to the native one.
func (r *router) runtimeFor(ctx context.Context, id string) container.Runtime {
	for _, rt := range r.opened() {
		list, err := rt.List(ctx)
		if err == nil && slices.ContainsFunc(list, func(s container.Status) bool { return s.ID == id }) {
			return rt
		}
	}
	return r.native
}

// Close closes all runtimes. Containers keep running.
func (r *router) Close() error {
	r.cancel()
	errs := []error{r.native.Close()}
	for _, rt := range r.opened() {
		errs = append(errs, rt.Close())
	}
	return errors.Join(errs...)
}

// Prewarm and the following methods implement container.Runtime.
func (r *router) Prewarm(ctx context.Context, opt container.SandboxOptions) (container.Sandbox, error) {
	if opt.Runtime == "" || opt.Runtime == container.VM {
		return r.native.Prewarm(ctx, opt)
	}
	rt, err := r.ociRuntime(opt.Runtime)
	if err != nil {
		return container.Sandbox{}, fmt.Errorf("park sandbox: %w", err)
	}
	return rt.Prewarm(ctx, opt)
}

func (r *router) Start(ctx context.Context, spec container.Spec) (container.Status, error) {
	return r.runtimeFor(ctx, spec.Sandbox).Start(ctx, spec)
}

func (r *router) Signal(ctx context.Context, id string, sig syscall.Signal) error {
	return r.runtimeFor(ctx, id).Signal(ctx, id, sig)
}

func (r *router) Kill(ctx context.Context, id string) error {
	return r.runtimeFor(ctx, id).Kill(ctx, id)
}

func (r *router) Remove(ctx context.Context, id string) error {
	return r.runtimeFor(ctx, id).Remove(ctx, id)
}

func (r *router) List(ctx context.Context) ([]container.Status, error) {
	all, err := r.native.List(ctx)
	if err != nil {
		return nil, err
	}
	others, err := r.listOCI(ctx)
	return append(all, others...), err
}

func (r *router) listOCI(ctx context.Context) (all []container.Status, err error) {
	for _, rt := range r.opened() {
		list, err := rt.List(ctx)
		if err != nil {
			return nil, err
		}
		all = append(all, list...)
	}
	return all, nil
}

// Watch merges the changes of all runtimes. An OCI runtime's change that races with the call may be
// delivered twice.
func (r *router) Watch(ctx context.Context) (<-chan container.Status, error) {
	own, err := r.native.Watch(ctx)
	if err != nil {
		return nil, err
	}
	subscribed := r.hub.Subscribe(ctx, nil)
	first, err := r.listOCI(ctx)
	if err != nil {
		return nil, err
	}
	out := make(chan container.Status)
	var sources sync.WaitGroup
	forward := func(in <-chan container.Status, first []container.Status) {
		for _, s := range first {
			select {
			case out <- s:
			case <-ctx.Done():
			}
		}
		for s := range in {
			select {
			case out <- s:
			case <-ctx.Done():
			}
		}
	}
	sources.Go(func() { forward(own, nil) })
	sources.Go(func() { forward(subscribed, first) })
	go func() {
		sources.Wait()
		close(out)
	}()
	return out, nil
}

func (r *router) Exec(ctx context.Context, id string, spec container.ExecSpec) (container.Exec, error) {
	return r.runtimeFor(ctx, id).Exec(ctx, id, spec)
}

func (r *router) Attach(ctx context.Context, id string) (container.Exec, error) {
	return r.runtimeFor(ctx, id).Attach(ctx, id)
}

func (r *router) Stats(ctx context.Context, id string) (container.Stats, error) {
	return r.runtimeFor(ctx, id).Stats(ctx, id)
}

func (r *router) Pause(ctx context.Context, id string) error {
	return r.runtimeFor(ctx, id).Pause(ctx, id)
}

func (r *router) Resume(ctx context.Context, id string) error {
	return r.runtimeFor(ctx, id).Resume(ctx, id)
}
