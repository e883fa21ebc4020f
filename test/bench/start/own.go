//go:build linux && amd64

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/logs"
	"github.com/holdfast/holdfast/internal/container/native"
	"github.com/holdfast/holdfast/internal/container/supervisor"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
	"github.com/holdfast/holdfast/test/bench/must"
)

// own is the native runtime under measurement.
type own struct {
	rt    container.Runtime
	image *image
	dir   string
	park  container.SandboxOptions
	cold  bool // include sandbox creation in the measurement
	next  atomic.Int64

	mu     sync.Mutex
	ended  map[string]chan container.Status
	cancel context.CancelFunc
	closer func() error
}

func linuxConfig(dir, name string) native.Config {
	return native.Config{
		Dir: filepath.Join(dir, name, "lib"), RunDir: filepath.Join(dir, name, "run"), CgroupParent: "/holdfast-bench-" + name,
		Log: slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn})),
	}
}

func newOwn(rt container.Runtime, dir string, image *image, closer func() error) *own {
	ctx, cancel := context.WithCancel(context.Background())
	o := &own{rt: rt, image: image, dir: dir, ended: map[string]chan container.Status{}, cancel: cancel, closer: closer}
	changes, err := rt.Watch(ctx)
	if err != nil {
		cancel()
		must.Do(errors.Join(err, closer()))
	}
	go func() {
		for s := range changes {
			if s.Phase == container.Exited {
				o.mu.Lock()
				ch := o.ended[s.ID]
				delete(o.ended, s.ID)
				o.mu.Unlock()
				if ch != nil {
					ch <- s
				}
			}
		}
	}()
	return o
}

func (o *own) close() error {
	o.cancel()
	return o.closer()
}

func inProcess(dir, name string, image *image) *own {
	cfg := linuxConfig(dir, name)
	rt := must.Get(native.New(cfg))
	return newOwn(rt, dir, image, func() error {
		err := rt.Close()
		removeCgroups(cfg.CgroupParent)
		return err
	})
}

// removeCgroups removes the parent of the containers' cgroups, and what is left in it, in all hierarchies. The last
// process may take a moment to leave.
func removeCgroups(parent string) {
	for range 100 {
		dirs := must.Get(filepath.Glob("/sys/fs/cgroup/*" + parent))
		busy := false
		for _, d := range append(dirs, "/sys/fs/cgroup"+parent) {
			nested := must.Get(filepath.Glob(d + "/*/"))
			for _, n := range append(nested, d) {
				err := os.Remove(n)
				busy = busy || err != nil && !errors.Is(err, os.ErrNotExist)
			}
		}
		if !busy {
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// bySocket starts a supervisor process and returns its client.
func bySocket(ctx context.Context, dir, name string, image *image) *own {
	cfg := supervisor.Config{Socket: filepath.Join(dir, name+".sock"), Runtime: linuxConfig(dir, name)}
	client := must.Get(supervisor.EnsureRunning(ctx, cfg))
	pid := must.Get(pidfd.Listener(ctx, cfg.Socket))
	return newOwn(client, dir, image, func() error {
		err := errors.Join(client.Close(), pidfd.Terminate(context.WithoutCancel(ctx), pid)) // its runtime releases the cgroups last
		removeCgroups(cfg.Runtime.CgroupParent)
		return err
	})
}

func openSupervisor(ctx context.Context, dir string, image *image) *candidate {
	o := bySocket(ctx, dir, "warm", image)
	return &candidate{start: o.start, close: o.close}
}

func openCold(ctx context.Context, dir string, image *image) *candidate {
	o := bySocket(ctx, dir, "cold", image)
	o.cold = true
	return &candidate{start: o.start, close: o.close}
}

func openInProcess(_ context.Context, dir string, image *image) *candidate {
	o := inProcess(dir, "in-process", image)
	return &candidate{start: o.start, close: o.close}
}

func openHostUserNS(_ context.Context, dir string, image *image) *candidate {
	o := inProcess(dir, "host-userns", image)
	o.park.HostUserNS = true
	return &candidate{start: o.start, close: o.close}
}

// start starts a container in a prewarmed sandbox, waits for it to exit and removes it.
func (o *own) start(ctx context.Context) time.Duration {
	id := fmt.Sprintf("bench-%d", o.next.Add(1))
	spec := container.Spec{ID: id, OCI: config(), Rootfs: o.image.rootfs, Log: container.Log{Path: filepath.Join(o.dir, id+".log")}}
	began := monotonic()
	spec.Sandbox = must.Get(o.rt.Prewarm(ctx, o.park)).ID
	ended := make(chan container.Status, 1)
	o.mu.Lock()
	o.ended[id] = ended
	o.mu.Unlock()
	if !o.cold {
		began = monotonic()
	}
	must.Get(o.rt.Start(ctx, spec))
	select {
	case s := <-ended:
		if s.ExitCode != 0 {
			must.Failf("container %s ended with %d", id, s.ExitCode)
		}
	case <-ctx.Done():
		must.Do(ctx.Err())
	}
	defer func() { must.Do(errors.Join(o.rt.Remove(ctx, id), os.Remove(spec.Log.Path))) }()
	text := ""
	for e, err := range logs.Read(ctx, spec.Log.Path, logs.Options{Tail: -1}) {
		if !errors.Is(err, io.EOF) {
			must.Do(err)
		}
		text += e.Text + "\n"
	}
	return firstInstruction(text, began)
}
