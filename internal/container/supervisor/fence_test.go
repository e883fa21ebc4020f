//go:build linux

package supervisor

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"testing"
	"time"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/fake"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// fenced runs one fenced and one unfenced container under a fence whose file is at path.
func fenced(t *testing.T, path string) (*fence, container.Runtime) {
	t.Helper()
	rt := fake.New(fake.Config{})
	f := openTestFence(t, path, rt)
	for id, labels := range map[string]map[string]string{"db": {container.FencedLabel: "yes"}, "web": nil} {
		if _, err := f.start(t.Context(), parkedSpec(t, rt, id, labels)); err != nil {
			t.Fatal(err)
		}
	}
	return f, rt
}

// hungDisk blocks writes until it is closed. The fence must work without its log.
type hungDisk <-chan struct{}

func (d hungDisk) Write(p []byte) (int, error) {
	<-d
	return len(p), nil
}

func openTestFence(t *testing.T, path string, rt container.Runtime) *fence {
	t.Helper()
	f, err := openFence(path, rt, slog.New(slog.NewTextHandler(hungDisk(t.Context().Done()), nil)))
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		f.run(context.Background())
	}()
	t.Cleanup(func() {
		f.timer.Close()
		<-done
		if err := f.close(); err != nil {
			t.Error(err)
		}
	})
	return f
}

func parkedSpec(t *testing.T, rt container.Runtime, id string, labels map[string]string) container.Spec {
	t.Helper()
	sandbox, err := rt.Prewarm(t.Context(), container.SandboxOptions{})
	if err != nil {
		t.Fatal(err)
	}
	return container.Spec{
		ID: id, Sandbox: sandbox.ID, Labels: labels, OCI: &specs.Spec{Process: &specs.Process{Args: []string{"server"}}},
	}
}

// phases waits until the containers are in the given phases.
func phases(t *testing.T, rt container.Runtime, want map[string]container.Phase) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	changes, err := rt.Watch(ctx)
	if err != nil {
		t.Fatal(err)
	}
	left := map[string]container.Phase{}
	for id, phase := range want {
		left[id] = phase
	}
	for s := range changes {
		if left[s.ID] == s.Phase {
			delete(left, s.ID)
		}
		if len(left) == 0 {
			return
		}
	}
	t.Fatalf("never came to be: %v", left)
}

func TestFenceKillsFencedContainers(t *testing.T) {
	f, rt := fenced(t, filepath.Join(t.TempDir(), "fence"))
	if err := f.set(Fence{Until: Boottime() + 50*time.Millisecond}); err != nil {
		t.Fatal(err)
	}
	phases(t, rt, map[string]container.Phase{"db": container.Exited, "web": container.Running})
	if !f.mark(container.Status{ID: "db"}).Fenced || f.mark(container.Status{ID: "web"}).Fenced {
		t.Error("the status does not tell who was fenced")
	}
}

func TestExpiredFenceRefusesStart(t *testing.T) {
	f, rt := fenced(t, filepath.Join(t.TempDir(), "fence"))
	if err := f.set(Fence{Until: 1}); err != nil {
		t.Fatal(err)
	}
	phases(t, rt, map[string]container.Phase{"db": container.Exited})
	if _, err := f.start(t.Context(), parkedSpec(t, rt, "db2", map[string]string{container.FencedLabel: "yes"})); !errors.Is(err, holdfast.ErrUnavailable) {
		t.Errorf("a fenced container starts without a lease: %v", err)
	}
	if _, err := f.start(t.Context(), parkedSpec(t, rt, "web2", nil)); err != nil {
		t.Errorf("a free one does not: %v", err)
	}
	if err := f.set(Fence{Until: Boottime() + time.Hour}); err != nil {
		t.Fatal(err)
	}
	if _, err := f.start(t.Context(), parkedSpec(t, rt, "db3", map[string]string{container.FencedLabel: "yes"})); err != nil {
		t.Errorf("with a new lease: %v", err)
	}
}

func TestExtendedFenceKillsNothing(t *testing.T) {
	f, rt := fenced(t, filepath.Join(t.TempDir(), "fence"))
	for _, until := range []time.Duration{Boottime() + time.Hour, 0} {
		if err := f.set(Fence{Until: until}); err != nil {
			t.Fatal(err)
		}
		if f.passed() {
			t.Errorf("a fence at %v is passed", until)
		}
	}
	phases(t, rt, map[string]container.Phase{"db": container.Running, "web": container.Running})
}

func TestFenceOverTheSocket(t *testing.T) {
	cfg := config(t, t.TempDir())
	ctx, cancel := context.WithCancel(t.Context())
	served := make(chan error, 1)
	go func() { served <- serveHere(ctx, cfg) }()
	t.Cleanup(func() {
		cancel()
		if err := <-served; err != nil {
			t.Error(err)
		}
	})
	c := &Client{socket: cfg.Socket}
	defer c.Close()
	if f, err := c.Fence(ctx); err != nil || f.Until != 0 {
		t.Fatalf("a new supervisor's fence is %v, %v", f, err)
	}
	want := Fence{Until: Boottime() + time.Hour}
	if err := c.MoveFence(ctx, want); err != nil {
		t.Fatal(err)
	}
	if f, err := c.Fence(ctx); err != nil || f != want {
		t.Errorf("the fence is %v, %v, want %v", f, err, want)
	}
	if err := c.MoveFence(ctx, Fence{Until: -1}); !errors.Is(err, holdfast.ErrInvalid) {
		t.Errorf("a fence before the boot: %v", err)
	}
}

func TestFenceOutlivesTheSupervisor(t *testing.T) {
	path := filepath.Join(t.TempDir(), "fence")
	f, rt := fenced(t, path)
	if err := f.set(Fence{Until: Boottime() + time.Hour}); err != nil {
		t.Fatal(err)
	}
	next := openTestFence(t, path, rt)
	if next.until() != f.until() || next.until() == 0 {
		t.Errorf("the next supervisor knows of %v, not %v", next.until(), f.until())
	}
}
