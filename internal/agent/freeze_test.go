package agent

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// pauses has the running containers, and whether each is paused.
type pauses map[string]bool

func (p pauses) Pause(_ context.Context, id string) error  { return p.set(id, true) }
func (p pauses) Resume(_ context.Context, id string) error { return p.set(id, false) }

func (p pauses) set(id string, paused bool) error {
	if _, runs := p[id]; !runs {
		return holdfast.ErrNotFound
	}
	p[id] = paused
	return nil
}

func TestOverlappingFreezes(t *testing.T) {
	var f Freezer
	ctx, runtime := t.Context(), pauses{"db": false}
	first, err := f.Freeze(ctx, runtime, []string{"db", "ended"})
	second, other := f.Freeze(ctx, runtime, []string{"db", "late"})
	if err != nil || other != nil {
		t.Fatal(err, other)
	}
	if err := first(ctx); err != nil || !runtime["db"] {
		t.Errorf("after the first of two: %v, paused: %v", err, runtime)
	}
	runtime["late"] = false
	if err := second(ctx); !errors.Is(err, holdfast.ErrUnavailable) || runtime["db"] || runtime["late"] {
		t.Errorf("a replica started meanwhile: %v, paused: %v", err, runtime)
	}
}

func TestProbesOfAFrozenReplicaDoNotCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLab(t, nil)
		second := holdfast.Duration(time.Second)
		l.spec.Health.Liveness = &holdfast.Probe{Exec: []string{"true"}, Interval: second, Timeout: second, Retries: 1}
		a := l.newAgent()
		a.freezer = new(Freezer)
		l.run(a)
		l.deploy("web-1")
		time.Sleep(5 * time.Second)
		l.wantStatus("web-1", holdfast.Running, true, "")
		resume, err := a.freezer.Freeze(t.Context(), l.runtime, []string{"web-1"})
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(9500 * time.Millisecond)
		if err := resume(t.Context()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		l.wantStatus("web-1", holdfast.Running, true, "")
		if a.freezer.excuses("web-1", time.Now().Add(-time.Second)) {
			t.Error("a later probe is excused")
		}
		l.stop()
	})
}
