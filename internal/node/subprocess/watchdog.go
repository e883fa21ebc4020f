package subprocess

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"time"

	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
)

// Watchdog calls ensure again and again, and as soon as the process died, so that it is soon there again.
type Watchdog struct {
	name   string
	ensure func(context.Context) (pid int, err error) // 0: none is to run
	every  time.Duration
	tried  chan struct{} // closed after the first time, whatever came of it
	log    *slog.Logger
	// Review is told what came of each try, instead of the log; may be nil.
	Review func(context.Context, error)
}

func NewWatchdog(what string, ensure func(context.Context) (pid int, err error), log *slog.Logger) *Watchdog {
	return &Watchdog{name: what, ensure: ensure, every: checkEvery, tried: make(chan struct{}), log: log}
}

// Run returns ctx's cause when ctx has ended.
func (k *Watchdog) Run(ctx context.Context) error {
	ticker := time.NewTicker(k.every)
	defer ticker.Stop()
	var kept exitWatch
	failing := false
	for first := true; ; first = false {
		pid, err := k.ensure(ctx)
		switch {
		case ctx.Err() != nil:
		case k.Review != nil:
			k.Review(ctx, err)
		case err != nil && !failing:
			k.log.Error("keep process running", "process", k.name, "err", err)
		}
		failing = err != nil
		if first {
			close(k.tried)
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-kept.exited(ctx, pid):
			pause.For(ctx, startEvery-time.Since(kept.since)) //nolint:errcheck // the loop asks ctx
		case <-ticker.C:
		}
	}
}

// exitWatch is the process that a keeper keeps.
type exitWatch struct {
	pid    int
	since  time.Time
	ended  chan struct{}
	cancel context.CancelFunc // ends the watch; nil when there is none
}

// exited returns a channel that is closed when the process has ended. It is nil when that is not seen.
func (w *exitWatch) exited(ctx context.Context, pid int) <-chan struct{} {
	if pid == w.pid {
		return w.ended
	}
	if w.cancel != nil {
		w.cancel()
	}
	*w = exitWatch{pid: pid, since: time.Now()}
	if pid == 0 {
		return nil
	}
	ended := make(chan struct{})
	p, err := pidfd.Open(pid)
	if errors.Is(err, os.ErrProcessDone) { // since it answered
		close(ended)
		return ended
	}
	if err != nil {
		return nil // the next look finds it gone
	}
	ctx, w.cancel = context.WithCancel(ctx)
	w.ended = ended
	go func() {
		defer p.Close()
		if p.Wait(ctx) == nil {
			close(ended)
		}
	}()
	return ended
}

// Tried returns a channel that is closed after the first attempt to start the process, whether or not it succeeded.
func (k *Watchdog) Tried() <-chan struct{} { return k.tried }
