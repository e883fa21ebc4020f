// Package sim is a deterministic cluster simulation that runs the real planner.
//
// Simulated nodes run replicas, crash, report late, and renew leases by their own clocks. The
// network drops, delays, duplicates and partitions. Users deploy good and bad releases, scale,
// drain and kill. Commits fail or lose races. After every step the invariants of packages plan and
// liveness are checked.
//
// One goroutine runs everything from one seed, so a failing run can be replayed.
package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/plan/liveness"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Config of a run.
type Config struct {
	Seed  uint64
	Steps int // number of steps with faults and requests before the cluster must converge
	// Fleet adds a fleet of game servers, with a matchmaker and players.
	Fleet bool
	// Tamper, if not nil, alters the planner's input to plant a bug.
	Tamper func(*store.Snapshot) *store.Snapshot
	// Trace, if not nil, is called for every step.
	Trace func(format string, args ...any)
}

// Sim is one run.
type Sim struct {
	cfg    Config
	random *rand.Rand
	ids    *rand.PCG // generates replica IDs
	store  *store.Store
	kv     *faultyKV
	now    time.Time
	up     time.Duration // true monotonic time since the run began
	net    network
	leader plan.Planner
	next   time.Time // the planner's next deadline
	nodes  []*node
	bad    map[string]behaviour // replica behaviour, by image
}

// Run runs a simulation. An error says which invariant was violated, and when.
func Run(cfg Config) error {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	s := &Sim{
		cfg: cfg, random: rand.New(rand.NewPCG(cfg.Seed, 1)), ids: rand.NewPCG(cfg.Seed, 2),
		now: time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC), bad: make(map[string]behaviour), net: network{cut: map[link]bool{}},
	}
	s.kv = &faultyKV{KV: mem.New()}
	defer s.kv.Close()
	var err error
	if s.store, err = store.Open(ctx, s.kv, store.WithNow(func() time.Time { return s.now })); err != nil {
		return err
	}
	if err := s.run(); err != nil {
		return fmt.Errorf("seed %d, at %v: %w", cfg.Seed, s.now.Format("15:04:05.000"), err)
	}
	return nil
}

func (s *Sim) run() error {
	s.addNodes()
	s.kv.fault = s.fault
	for step := range s.cfg.Steps {
		if err := cmp.Or(s.step(), s.checkOwners()); err != nil {
			return fmt.Errorf("step %d: %w", step, err)
		}
	}
	s.kv.fault = nil
	return s.settle()
}

// step runs one step of a randomly chosen actor.
func (s *Sim) step() error {
	if s.cfg.Fleet && s.random.IntN(4) == 0 {
		s.play()
	}
	switch n := s.random.IntN(100); {
	case n < 35:
		return s.plan()
	case n < 72:
		s.node().act(s)
	case n < 77:
		s.node().injectFault(s)
	case n < 80:
		s.outage()
	case n < 90:
		return s.wait(time.Duration(s.random.ExpFloat64() * float64(2*time.Second)))
	case n < 92 && !s.next.IsZero():
		return s.wait(s.next.Sub(s.now))
	default:
		s.request()
	}
	return nil
}

// wait advances time. For up to two lease lengths it simulates heartbeats and acts immediately on
// the resulting records, because that is when two owners could overlap. The remaining time is a
// wall clock jump, which does not affect leases.
func (s *Sim) wait(d time.Duration) error {
	s.trace("wait %v", d)
	end := s.now.Add(max(d, 0))
	for range min(d, 2*liveness.DefaultLease) / tick {
		before := s.store.Snapshot().Revision
		s.tick()
		if s.store.Snapshot().Revision == before {
			continue
		}
		for range 3 { // steps from placed to started
			if err := s.round(); err != nil {
				return err
			}
		}
	}
	s.now = end
	return nil
}

// round gives the leader and each replica a turn.
func (s *Sim) round() error {
	if err := s.plan(); err != nil {
		return err
	}
	for _, n := range s.nodes {
		n.actAll(s)
	}
	return s.checkOwners()
}

// chance returns true with probability 1/n while faults are enabled, and false afterwards.
func (s *Sim) chance(n int) bool { return s.kv.fault != nil && s.random.IntN(n) == 0 }

func (s *Sim) trace(format string, args ...any) {
	if s.cfg.Trace != nil {
		s.cfg.Trace(format, args...)
	}
}

func (s *Sim) node() *node { return s.nodes[s.random.IntN(len(s.nodes))] }

// plan plans and applies once, as the leader does, and checks the result.
func (s *Sim) plan() error {
	if !slices.ContainsFunc(s.nodes, s.hasStore) {
		return nil
	}
	if s.chance(50) {
		s.leader = plan.Planner{} // leader change
	}
	var before *store.Snapshot
	var actions []plan.Action
	var different error
	err := s.store.Update(context.Background(), func(snap *store.Snapshot, tx *store.Tx) error {
		before = snap
		if s.cfg.Tamper != nil {
			snap = s.cfg.Tamper(snap)
		}
		ids := *s.ids
		actions, s.next = s.leader.Plan(snap, s.now, rand.New(s.ids))
		whole, next := plan.Plan(snap, s.now, rand.New(&ids))
		different = compare(actions, whole, s.next, next)
		plan.Apply(tx, actions)
		return nil
	})
	if different != nil {
		return different
	}
	if err != nil {
		s.trace("plan: %v", err)
		s.catchUp()
		if !errors.Is(err, holdfast.ErrUnavailable) {
			return err
		}
		return nil
	}
	for _, a := range actions {
		s.trace("plan: %v", a)
	}
	return check(before, s.store.Snapshot())
}

// compare returns an error if the incremental plan differs from the full plan.
func compare(got, want []plan.Action, next, wantNext time.Time) error {
	for i := range max(len(got), len(want)) {
		switch {
		case i < len(want) && (want[i].Reason == plan.Rebalance || want[i].Reason == plan.Consolidate): // a rebalance may wait for the next full plan, and later actions depend on it
			return nil
		case i >= len(got):
			return fmt.Errorf("the incremental plan misses %v", want[i])
		case i >= len(want) || got[i].String() != want[i].String():
			return fmt.Errorf("the incremental plan has the extra action %v", got[i])
		}
	}
	if !next.Equal(wantNext) {
		return fmt.Errorf("the incremental plan's next deadline is %v, not %v", next, wantNext)
	}
	return nil
}

// update commits a change by a node or a user. If the commit fails, the actor retries on its next
// turn.
func (s *Sim) update(change func(*store.Snapshot, *store.Tx) error) (written bool) {
	err := s.store.Update(context.Background(), change)
	if err != nil {
		s.trace("update: %v", err)
		s.catchUp()
	}
	return err == nil
}

// catchUp waits for the snapshot that includes a commit whose response was lost. Without it, runs
// would not be reproducible.
func (s *Sim) catchUp() {
	_, _ = s.store.Wait(context.Background(), s.kv.last-1) // the store lives as long as the run
}

// settle stops all faults, makes the repairs that need a user, and expects the cluster to converge.
func (s *Sim) settle() error {
	s.trace("settle")
	s.heal()
	if err := s.wait(2 * liveness.DefaultLease); err != nil {
		return err
	}
	s.repair()
	const patience = 2000
	for range patience {
		before := s.store.Snapshot().Revision
		s.tick()
		if err := s.round(); err != nil {
			return err
		}
		if s.store.Snapshot().Revision != before {
			continue
		}
		if s.next.IsZero() {
			return s.atRest()
		}
		s.now = s.next
	}
	return fmt.Errorf("still busy after %d rounds", patience)
}

// faultyKV injects a concurrent action or a failure before a commit.
type faultyKV struct {
	store.KV
	fault func() error
	busy  bool
	last  int64 // revision of the newest commit
}

var errLostAnswer = errors.New("the response was lost")

func (kv *faultyKV) Commit(ctx context.Context, conditions []store.Condition, ops []store.Op) (int64, error) {
	var err error
	if kv.fault != nil && !kv.busy {
		kv.busy = true
		err = kv.fault()
		kv.busy = false
	}
	if err != nil && !errors.Is(err, errLostAnswer) {
		return 0, err
	}
	revision, failed := kv.KV.Commit(ctx, conditions, ops)
	if failed == nil {
		kv.last = revision
	}
	if failed == nil && err != nil {
		return 0, holdfast.Errorf(holdfast.ErrUnavailable, "commit: %w", err)
	}
	return revision, failed
}

// fault injects a random fault into a commit.
func (s *Sim) fault() error {
	switch n := s.random.IntN(100); {
	case n < 3:
		return holdfast.Errorf(holdfast.ErrUnavailable, "the store is unavailable")
	case n < 6:
		return errLostAnswer
	case n < 16: // a concurrent write wins
		s.node().act(s)
	}
	return nil
}
