package subprocess

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
)

// Watchdog keeps a process running. It calls ensure periodically, and as soon as the process exits.
type Watchdog struct {
	name   string
	ensure func(context.Context) (pid int, err error) // returns 0 if no process should run
	every  time.Duration
	tried  chan struct{} // closed after the first call of ensure
	log    *slog.Logger
	down   atomic.Int64 // nanoseconds since ensure last succeeded
	// Review, if set, receives the result of each call of ensure, which is then not logged.
	Review func(context.Context, error)
}

// NewWatchdog returns a Watchdog for the process that ensure starts. what names it in the log.
func NewWatchdog(what string, ensure func(context.Context) (pid int, err error), log *slog.Logger) *Watchdog {
	return &Watchdog{name: what, ensure: ensure, every: checkEvery, tried: make(chan struct{}), log: log}
}

// Run watches the process until ctx is done, and returns ctx's cause.
func (k *Watchdog) Run(ctx context.Context) error {
	go func() { // time is counted in steps, so that a pause of the agent does not count against the process
		for pause.For(ctx, pause.Aligned(checkEvery)) == nil {
			k.down.Add(int64(checkEvery))
		}
	}()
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
		if failing = err != nil; !failing {
			k.down.Store(0)
		}
		if first {
			close(k.tried)
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-kept.exited(ctx, pid):
			pause.For(ctx, startEvery-time.Since(kept.since)) //nolint:errcheck // the loop checks ctx
		case <-time.After(pause.Aligned(k.every)):
		}
	}
}

// reportAfter is how long a process may hang, start or fail to start before that is a problem.
const reportAfter = 10 * time.Second

// Problem says that the process has not worked for 10 s, or returns "". It does not block.
func (k *Watchdog) Problem() string {
	if time.Duration(k.down.Load()) < reportAfter {
		return ""
	}
	return "its " + k.name + " does not respond"
}

// exitWatch waits for one process to exit.
type exitWatch struct {
	pid    int
	since  time.Time
	ended  chan struct{}
	cancel context.CancelFunc // stops the watch; nil if there is none
}

// exited returns a channel that is closed when the process exits, or nil if it cannot be watched.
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
	if errors.Is(err, os.ErrProcessDone) { // it exited after it responded
		close(ended)
		return ended
	}
	if err != nil {
		return nil // the next periodic check notices an exit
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

// Tried returns a channel that is closed after the first attempt to start the process, whether or
// not it succeeded.
func (k *Watchdog) Tried() <-chan struct{} { return k.tried }
