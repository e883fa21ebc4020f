// Package control runs the leader's reconcile loop: it watches the state, plans, and applies the
// actions. All of its state is in the store, so it may crash at any point and the next leader
// continues from there. It may import package holdfast, internal/store, internal/plan with its
// subpackages, and the helpers in internal/sys.
package control

import (
	"cmp"
	"context"
	cryptorand "crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// electionKey names the leader election.
const electionKey = "control"

// chunk is the approximate number of keys per transaction. It lets nodes start the first of many
// replicas while the rest are still being written.
const chunk = 256

// Config configures Run.
type Config struct {
	Store *store.Store
	// Holder is this process's display name in the election.
	Holder string
	// Loads supplies the metrics for autoscaling. If it is nil, autoscaling is off.
	Loads Loads
	// Reasons, if not nil, receives the autoscaler's current reason for each service.
	Reasons *Reasons
	// WhileLeading, if not nil, runs during each term, and must return when its context is done.
	WhileLeading func(context.Context, *store.Leadership)
	// Leads reports whether this process should lead now, and returns a channel that is closed when
	// that may have changed. By default, the first process to win the election leads until its
	// lease expires.
	Leads func() (leads bool, changed <-chan struct{})
	// Log receives each action and error. Default: none.
	Log *slog.Logger
	// Now is the clock for decisions. Default: time.Now.
	Now func() time.Time
	// Seed makes replica IDs reproducible. Zero means random.
	Seed uint64
	// TTL is how long after this process dies another may lead. Default: 5 s.
	TTL time.Duration
	// Resync is the longest time between plans when nothing changes. Default: 1 min.
	Resync time.Duration
}

// Run waits to become the leader and then reconciles the cluster until ctx is done. It then resigns
// and returns nil. It returns an error only if cfg is invalid.
func Run(ctx context.Context, cfg Config) error {
	if cfg.Store == nil {
		return errors.New("control: no store")
	}
	c := &controller{Config: cfg}
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
	c.TTL, c.Resync = cmp.Or(c.TTL, 5*time.Second), cmp.Or(c.Resync, time.Minute)
	if c.Now == nil {
		c.Now = time.Now
	}
	var seed [32]byte // database passwords come from this generator
	cryptorand.Read(seed[:])
	if c.random = rand.New(rand.NewChaCha8(seed)); cfg.Seed != 0 {
		c.random = rand.New(rand.NewPCG(cfg.Seed, 0))
	}
	for ctx.Err() == nil {
		if err := c.term(ctx); err != nil && ctx.Err() == nil {
			c.Log.Warn("lead the cluster", slog.Any("err", err))
			c.backoff(ctx)
		}
	}
	return nil
}

type controller struct {
	Config
	random  *rand.Rand
	planner plan.Planner
	delay   time.Duration // current backoff after errors
}

// term waits to become the leader, and leads until leadership is lost.
func (c *controller) term(ctx context.Context) error {
	l, changed, err := c.campaign(ctx)
	if err != nil {
		return err
	}
	c.Log.Info("became the leader")
	defer c.resign(ctx, l)
	defer func() { c.planner = plan.Planner{} }() // an idle Planner retains all later changes
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go c.follow(ctx, changed, cancel)
	go func() {
		select {
		case <-l.Lost():
			cancel(errLost)
		case <-ctx.Done():
		}
	}()
	var helpers sync.WaitGroup
	defer helpers.Wait()
	defer cancel(nil)
	if c.Loads != nil {
		s := &scaler{
			store: c.Store, loads: c.Loads, reasons: cmp.Or(c.Reasons, &Reasons{}), log: c.Log, now: c.Now, services: map[string]*scaled{},
		}
		helpers.Go(func() { s.run(ctx, l) })
	}
	if c.WhileLeading != nil {
		helpers.Go(func() { c.WhileLeading(ctx, l) })
	}
	return c.lead(ctx, l)
}

// campaign blocks until this process is the leader.
func (c *controller) campaign(ctx context.Context) (*store.Leadership, <-chan struct{}, error) {
	if c.Leads == nil {
		l, err := c.Store.Campaign(ctx, electionKey, c.Holder, c.TTL)
		return l, nil, err
	}
	for {
		leads, changed := c.Leads()
		if leads {
			l, err := c.Store.Claim(ctx, electionKey, c.Holder)
			return l, changed, err
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, nil, context.Cause(ctx)
		}
	}
}

// follow ends the term when Leads reports that another process should lead. Another process's claim
// also ends it.
func (c *controller) follow(ctx context.Context, changed <-chan struct{}, end context.CancelCauseFunc) {
	for changed != nil {
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
		var leads bool
		if leads, changed = c.Leads(); !leads {
			end(errLost)
			return
		}
	}
}

var errLost = errors.New("lost leadership")

func (c *controller) resign(ctx context.Context, l *store.Leadership) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	if err := l.Resign(ctx); err != nil {
		c.Log.Warn("resign", slog.Any("err", err)) // the leadership expires anyway
	}
}

// lead plans and applies until leadership is lost or ctx is done.
func (c *controller) lead(ctx context.Context, l *store.Leadership) error {
	for {
		seen, next, err := c.step(ctx, l)
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case errors.Is(err, holdfast.ErrConflict):
			return err
		case err != nil:
			c.Log.Warn("apply the plan", slog.Any("err", err))
			c.backoff(ctx)
			continue
		}
		c.delay = 0
		if err := c.wait(ctx, seen, next); err != nil {
			return err
		}
	}
}

// step plans on the latest state and applies as many actions as fit in one transaction. It returns
// the revision that it planned on and the deadline for the next plan.
func (c *controller) step(ctx context.Context, l *store.Leadership) (seen int64, next time.Time, err error) {
	var applied []plan.Action
	err = c.Store.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		var actions []plan.Action
		now := c.Now()
		actions, next = c.planner.Plan(snap, now, c.random)
		seen, applied = snap.Revision, first(actions)
		if len(applied) < len(actions) {
			next = now
		}
		l.Fence(tx)
		plan.Apply(tx, applied)
		return nil
	})
	if err != nil {
		return seen, next, fmt.Errorf("apply plan: %w", err)
	}
	for _, a := range applied {
		c.log(a)
	}
	return seen, next, nil
}

// first returns as many actions as fit in one transaction, and at least one.
func first(actions []plan.Action) []plan.Action {
	size := 0
	for i, a := range actions {
		if size += a.Size(); size > chunk && i > 0 {
			return actions[:i]
		}
	}
	return actions
}

func (c *controller) log(a plan.Action) {
	level := slog.LevelInfo
	if a.Quiet {
		level = slog.LevelDebug
	}
	c.Log.Log(context.Background(), level, a.Text, slog.String("why", a.Reason))
}

// wait blocks until the state changes after revision seen, next arrives, or Resync elapses.
func (c *controller) wait(ctx context.Context, seen int64, next time.Time) error {
	d := c.Resync
	if !next.IsZero() {
		d = min(d, next.Sub(c.Now()))
	}
	if d <= 0 {
		return nil
	}
	waiting, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	if _, err := c.Store.Wait(waiting, seen); err != nil && waiting.Err() == nil {
		return err
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return nil
}

// backoff sleeps, longer after each consecutive error.
func (c *controller) backoff(ctx context.Context) {
	const shortest, longest = 100 * time.Millisecond, 5 * time.Second
	c.delay = min(max(2*c.delay, shortest), longest)
	t := time.NewTimer(c.delay)
	defer t.Stop()
	select {
	case <-t.C:
	case <-ctx.Done():
	}
}
