package agent

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Pauser freezes and resumes containers. container.Runtime implements it.
type Pauser interface {
	Pause(ctx context.Context, id string) error
	Resume(ctx context.Context, id string) error
}

// Freezer freezes replicas for volume snapshots, and lets their probes know. The zero value is
// ready to use, and it is safe for concurrent use.
type Freezer struct {
	changing sync.Mutex // serializes calls to the runtime

	mu     sync.Mutex
	frozen map[string]*freeze // by replica
}

// freeze describes a replica's current or latest freeze.
type freeze struct {
	holders      int
	begun, ended time.Time
}

// Freeze pauses those of replicas that are running. A replica frozen by several callers continues
// once all have called resume. resume returns ErrUnavailable if one of the other replicas started
// meanwhile, because it may have written to the volume.
func (f *Freezer) Freeze(ctx context.Context, runtime Pauser, replicas []string) (resume func(context.Context) error, err error) {
	var held, idle []string
	release := func(ctx context.Context) (err error) {
		for _, id := range held {
			err = errors.Join(err, f.release(ctx, runtime, id))
		}
		return err
	}
	for _, id := range replicas {
		held = append(held, id) // even after an error, which may leave it paused
		if err := f.hold(ctx, runtime, id); notRunning(err) {
			idle = append(idle, id)
		} else if err != nil {
			return nil, errors.Join(fmt.Errorf("pause replica %s: %w", id, err), release(context.WithoutCancel(ctx)))
		}
	}
	return func(ctx context.Context) (err error) {
		for _, id := range idle {
			if !notRunning(runtime.Pause(ctx, id)) {
				err = holdfast.Errorf(holdfast.ErrUnavailable, "replica %s started during the snapshot: try again", id)
			}
		}
		return errors.Join(err, release(ctx))
	}, nil
}

func notRunning(err error) bool {
	return errors.Is(err, holdfast.ErrNotFound) || errors.Is(err, holdfast.ErrConflict)
}

func (f *Freezer) hold(ctx context.Context, runtime Pauser, id string) error {
	f.changing.Lock()
	defer f.changing.Unlock()
	f.mu.Lock()
	if f.frozen == nil {
		f.frozen = map[string]*freeze{}
	}
	if z := f.frozen[id]; z == nil || z.holders == 0 {
		f.frozen[id] = &freeze{begun: time.Now()}
	}
	f.frozen[id].holders++
	f.mu.Unlock()
	return runtime.Pause(ctx, id)
}

func (f *Freezer) release(ctx context.Context, runtime Pauser, id string) (err error) {
	f.changing.Lock()
	defer f.changing.Unlock()
	z := f.frozen[id] // writers hold both locks
	if z.holders == 1 {
		err = runtime.Resume(ctx, id)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	z.holders, z.ended = z.holders-1, time.Now()
	for other, old := range f.frozen {
		if old.holders == 0 && time.Since(old.ended) > time.Hour { // no probe is that slow
			delete(f.frozen, other)
		}
	}
	if err != nil && !notRunning(err) {
		return fmt.Errorf("resume replica %s: %w", id, err)
	}
	return nil
}

// excuses reports whether a freeze explains the failure of a probe that started at asked: the
// replica is frozen, or was for more than a quarter of the time since. Shorter freezes do not
// count, or frequent snapshots would hide a hung server.
func (f *Freezer) excuses(id string, asked time.Time) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	z := f.frozen[id]
	return z != nil && (z.holders > 0 || min(z.ended.Sub(z.begun), z.ended.Sub(asked)) > time.Since(asked)/4)
}
