//go:build linux

package native

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/containertest"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

func startOne(t *testing.T, r *Runtime, id string, args ...string) container.Status {
	t.Helper()
	return startOf(t, r, containertest.NewImage(t), id, args...)
}

func startOf(t *testing.T, r *Runtime, image containertest.Image, id string, args ...string) container.Status {
	t.Helper()
	sandbox, err := r.Prewarm(t.Context(), container.SandboxOptions{})
	if err != nil {
		t.Fatal(err)
	}
	status, err := r.Start(t.Context(), container.Spec{
		ID: id, Sandbox: sandbox.ID, OCI: image.Config(t, args...), Rootfs: container.Rootfs{Dirs: []string{image.Dir}},
	})
	if err != nil {
		t.Fatal(err)
	}
	return status
}

// fdStoreOf waits for the fd store, which is filled asynchronously after Start returns.
func fdStoreOf(t *testing.T, r *Runtime) int {
	t.Helper()
	for !r.fdStore.open() {
		runtime.Gosched()
	}
	r.fdStore.mu.Lock()
	defer r.fdStore.mu.Unlock()
	return r.fdStore.child.pid
}

// TestTornState checks that a runtime opens over state files damaged by a crash. It keeps intact
// containers and removes the rest, including their processes.
func TestTornState(t *testing.T) {
	dir := t.TempDir()
	r := open(t, dir)
	whole := startOne(t, r, "whole", "sleep")
	torn := startOne(t, r, "torn", "sleep")
	lost := startOne(t, r, "lost", "sleep")
	parked, err := r.Prewarm(t.Context(), container.SandboxOptions{})
	if err != nil {
		t.Fatal(err)
	}
	tornBox, err := r.Prewarm(t.Context(), container.SandboxOptions{})
	if err != nil {
		t.Fatal(err)
	}
	processes := map[string]int{}
	for id, pid := range map[string]int{"torn": torn.PID, "lost": lost.PID, "the fd store": fdStoreOf(t, r)} {
		fd, err := unix.PidfdOpen(pid, 0)
		if err != nil {
			t.Fatal(err)
		}
		defer unix.Close(fd)
		processes[id] = fd
	}
	cfg := r.cfg
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	record := filepath.Join(cfg.Dir, torn.Sandbox.ID, recordFile)
	half := func(path string) {
		info, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.Truncate(path, info.Size()/2); err != nil {
			t.Fatal(err)
		}
	}
	half(record)
	half(filepath.Join(cfg.RunDir, boxesDir, tornBox.ID+".json"))
	if err := os.Remove(filepath.Join(cfg.Dir, lost.Sandbox.ID, recordFile)); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(cfg.Dir, whole.Sandbox.ID, recordFile+".new"), []byte("{half"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(cfg.RunDir, "fdstore.json"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if r, err = New(cfg); err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	list, err := r.List(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	phases := map[string]container.Phase{}
	for _, s := range list {
		phases[s.ID] = s.Phase
	}
	if len(phases) != 2 || phases["whole"] != container.Running || phases[parked.ID] != container.Prewarmed {
		t.Errorf("listed %v", phases)
	}
	for id, fd := range processes {
		if !pidfd.Exited(fd) {
			t.Errorf("the process of %s, which nobody knows any more, goes on", id)
		}
	}
	for _, id := range []string{"whole", parked.ID} {
		if err := r.Remove(t.Context(), id); err != nil {
			t.Error(err)
		}
	}
	for _, pattern := range []string{filepath.Join(cfg.Dir, "sb-*"), filepath.Join(cfg.RunDir, pipesDir, "*"), filepath.Join(cfg.RunDir, boxesDir, "*")} {
		if left, err := filepath.Glob(pattern); err != nil || len(left) > 0 {
			t.Errorf("left: %v, %v", left, err)
		}
	}
}

// TestFullDiskStart checks that a container whose record cannot be written does not start and
// leaves nothing behind.
func TestFullDiskStart(t *testing.T) {
	testenv.Root(t)
	dir := t.TempDir()
	if err := unix.Mount("small", dir, "tmpfs", 0, "size=1m"); err != nil {
		t.Fatal(err)
	}
	defer unix.Unmount(dir, unix.MNT_DETACH)
	r := open(t, dir)
	defer r.Close()
	sandbox, err := r.Prewarm(t.Context(), container.SandboxOptions{})
	if err != nil {
		t.Fatal(err)
	}
	fill, err := os.Create(filepath.Join(dir, "fill"))
	if err != nil {
		t.Fatal(err)
	}
	defer fill.Close()
	for block := make([]byte, 4096); err == nil; {
		_, err = fill.Write(block)
	}
	image := containertest.NewImage(t)
	spec := container.Spec{ID: "x", Sandbox: sandbox.ID, OCI: image.Config(t, "sleep"), Rootfs: container.Rootfs{Dirs: []string{image.Dir}}}
	if _, err := r.Start(t.Context(), spec); !errors.Is(err, unix.ENOSPC) {
		t.Errorf("start on a full disk: %v", err)
	}
	if list, err := r.List(t.Context()); err != nil || len(list) != 0 {
		t.Errorf("left: %v, %v", list, err)
	}
	if err := fill.Truncate(0); err != nil {
		t.Fatal(err)
	}
	startOne(t, r, "x", "exit", "0")
	c, err := r.find("x")
	if err != nil {
		t.Fatal(err)
	}
	<-c.done
	if err := r.Remove(t.Context(), "x"); err != nil {
		t.Error(err)
	}
}

// TestOneRuntime: two runtimes do not share a directory.
func TestOneRuntime(t *testing.T) {
	dir := t.TempDir()
	r := open(t, dir)
	if second, err := New(config(t, dir)); !errors.Is(err, holdfast.ErrConflict) {
		t.Errorf("a second runtime: %v", err)
		if second != nil {
			second.Close()
		}
	}
	startOne(t, r, "after", "exit", "3") // the first one is unharmed
	c, err := r.find("after")
	if err != nil {
		t.Fatal(err)
	}
	if <-c.done; c.status().ExitCode != 3 {
		t.Errorf("%+v", c.status())
	}
	if err := r.Remove(t.Context(), "after"); err != nil {
		t.Error(err)
	}
	if err := r.Close(); err != nil {
		t.Error(err)
	}
}

// TestCloseAtStart checks that a container can be adopted if its runtime closes right after Start.
func TestCloseAtStart(t *testing.T) {
	testenv.Root(t)
	image := containertest.NewImage(t)
	for range 20 {
		dir := t.TempDir() // its fd store has not started yet
		r := open(t, dir)
		status := startOf(t, r, image, "x", "sleep")
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
		if err := unix.Kill(status.PID, unix.SIGKILL); err != nil {
			t.Fatal(err)
		}
		r = open(t, dir)
		c, err := r.find("x")
		if err != nil {
			t.Fatal(err)
		}
		select {
		case <-c.done:
		case <-time.After(10 * time.Second):
			t.Fatal("the container's end is not seen")
		}
		if code := c.status().ExitCode; code != 128+int(unix.SIGKILL) {
			t.Errorf("exit code %d", code)
		}
		if err := errors.Join(r.Remove(t.Context(), "x"), r.Close()); err != nil {
			t.Error(err)
		}
	}
}

// Before Linux 6.15, image layers are attached while a container starts. If the runtime is killed
// then, they stay attached. The next runtime must not delete the image's files.
func TestKilledWhileLayersAreAttached(t *testing.T) {
	was := kernelVersion
	kernelVersion = func() int { return 6001 }
	defer func() { kernelVersion = was }()
	dir, image := t.TempDir(), t.TempDir()
	file := filepath.Join(image, "libc.so")
	if err := os.WriteFile(file, []byte("x"), 0o644); err != nil {
		t.Fatal(err)
	}
	r := open(t, dir)
	c, err := r.zygote.spawn(unix.CLONE_NEWUSER, "")
	if err != nil {
		t.Fatal(err)
	}
	defer c.reap()
	if err := r.ids.mapIDs(c.pid, r.ids.base); err != nil {
		t.Fatal(err)
	}
	userNS, err := unix.Open(fmt.Sprintf("/proc/%d/ns/user", c.pid), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(userNS)
	source, err := unix.Open(image, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(source)
	layer, err := (&rootfs{dir: r.images.dir}).mapLayer(source, userNS)
	if err != nil {
		t.Fatal(err)
	}
	unix.Close(layer)
	unix.Close(r.lockFD) // simulate SIGKILL, which runs no other cleanup
	r.lockFD = -1
	next := open(t, dir)
	if _, err := os.Stat(file); err != nil {
		t.Errorf("the image has lost a file: %v", err)
	}
	for _, r := range []*Runtime{next, r} {
		if err := r.Close(); err != nil {
			t.Error(err)
		}
	}
}
