package plan_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// crowd is a store with several apps that compete for a few nodes.
type crowd struct {
	t       *testing.T
	random  *rand.Rand
	store   *store.Store
	now     time.Time
	planner plan.Planner
}

// A Planner must match a full Plan while apps come and go, replicas start and fail, nodes fill up,
// die and return, and plans are only partly applied. Rebalancing moves may come up to a minute
// later.
func TestAPlannerComesToWhatPlanDoes(t *testing.T) {
	compared := 0
	for seed := range uint64(25) {
		kv := mem.New()
		c := &crowd{t: t, random: rand.New(rand.NewPCG(seed, 0)), now: start}
		var err error
		if c.store, err = store.Open(t.Context(), kv); err != nil {
			t.Fatal(err)
		}
		for i := range 4 {
			c.put(&holdfast.Node{ID: nodeName(i), Name: nodeName(i), CPUs: 4, MemBytes: 8 << 30, Labels: map[string]string{"zone": fmt.Sprint(i % 2)}})
		}
		for step := range 150 {
			for range c.random.IntN(4) {
				c.change()
			}
			if c.plan(seed, step) {
				compared++
			}
		}
		kv.Close()
	}
	if compared < 2500 {
		t.Errorf("%d plans were compared", compared)
	}
}

func nodeName(i int) string { return fmt.Sprint("n", i) }

func (c *crowd) put(nouns ...any) {
	c.update(func(_ *store.Snapshot, tx *store.Tx) error {
		for _, noun := range nouns {
			tx.Put(noun)
		}
		return nil
	})
}

func (c *crowd) update(change func(*store.Snapshot, *store.Tx) error) {
	c.t.Helper()
	if err := c.store.Update(c.t.Context(), change); err != nil {
		c.t.Fatal(err)
	}
}

// plan compares the two plans, applies some of the actions, and reports whether they were
// comparable.
func (c *crowd) plan(seed uint64, step int) bool {
	snap := c.store.Snapshot()
	ids := func() *rand.Rand { return rand.New(rand.NewPCG(seed, uint64(step))) }
	got, next := c.planner.Plan(snap, c.now, ids())
	want, wantNext := plan.Plan(snap, c.now, ids())
	moves := func(a plan.Action) bool {
		return a.Reason == "spreads the service over nodes" || a.Reason == plan.Rebalance || a.Reason == plan.Consolidate
	}
	same := slices.ContainsFunc(want, moves)
	if !same && (fmt.Sprint(got) != fmt.Sprint(want) || !next.Equal(wantNext)) {
		c.t.Fatalf("seed %d, step %d: got %v, next %v;\nwant %v, next %v", seed, step, got, next, want, wantNext)
	}
	if len(got) > 0 && c.random.IntN(5) > 0 {
		c.update(func(_ *store.Snapshot, tx *store.Tx) error {
			plan.Apply(tx, got[:1+c.random.IntN(len(got))])
			return nil
		})
	}
	return !same
}

// change makes a random change.
func (c *crowd) change() {
	app := fmt.Sprint("app", c.random.IntN(5))
	switch n := c.random.IntN(40); {
	case n < 4:
		c.decide(func(snap *store.Snapshot) ([]plan.Action, error) { return plan.Deploy(snap, c.deployment(app), c.now) })
	case n < 6:
		to := map[string]int{"web": c.random.IntN(5)}
		c.decide(func(snap *store.Snapshot) ([]plan.Action, error) { return plan.Scale(snap, app, to) })
	case n == 6:
		c.decide(func(snap *store.Snapshot) ([]plan.Action, error) { return plan.Down(snap, app) })
	case n == 7:
		c.node()
	case n < 12:
		c.now = c.now.Add(time.Duration(c.random.ExpFloat64() * float64(3*time.Second)))
	default:
		c.report()
	}
}

func (c *crowd) decide(decide func(*store.Snapshot) ([]plan.Action, error)) {
	c.update(func(snap *store.Snapshot, tx *store.Tx) error {
		if actions, err := decide(snap); err == nil { // otherwise there is no such app
			plan.Apply(tx, actions)
		}
		return nil
	})
}

func (c *crowd) deployment(app string) holdfast.Deployment {
	d := holdfast.Deployment{Name: app, Networks: map[string]holdfast.Network{"default": {Name: app + "_default"}}}
	for _, name := range []string{"db", "web"} {
		s := spec(name, func(s *holdfast.Spec) {
			s.Image = fmt.Sprint("image:", c.random.IntN(3))
			s.Replicas = c.random.IntN(4)
			s.Resources.ReservedCPUs = []float64{0, 0.3, 1.1}[c.random.IntN(3)]
			if c.random.IntN(4) == 0 {
				s.Ports = []holdfast.Port{{Target: 80, Published: 8080, Protocol: "tcp", Mode: "host"}}
			}
			if c.random.IntN(6) == 0 {
				s.Isolation = holdfast.IsolationVM
			}
			s.Placement.Binpack = c.random.IntN(3) == 0
			if name == "web" {
				s.DependsOn = []holdfast.Dependency{{Service: "db", Condition: "healthy"}}
			}
		})
		d.Services = append(d.Services, s)
	}
	return d
}

// node drains, kills or revives a node, or changes its VM support.
func (c *crowd) node() {
	st := holdfast.NodeStatus{Node: nodeName(c.random.IntN(4))}
	switch c.random.IntN(6) {
	case 0:
		st.Drained = true
	case 1:
		st.Liveness = holdfast.Dead
	case 2:
		st.CooldownUntil = c.now.Add(10 * time.Second)
	case 3, 4:
		n, _ := c.store.Snapshot().Nodes.Get(st.Node)
		n = new(*n)
		n.VM = []holdfast.Accelerator{"", holdfast.KVM, holdfast.Emulation}[c.random.IntN(3)]
		c.put(n)
		return
	}
	c.put(&st)
}

// report advances, fails or ends a replica.
func (c *crowd) report() {
	var all []*holdfast.Replica
	for _, r := range c.store.Snapshot().Replicas.All("") {
		all = append(all, r)
	}
	if len(all) == 0 {
		return
	}
	r := all[c.random.IntN(len(all))]
	st := holdfast.Status{ID: r.ID, Node: r.Node, State: holdfast.Running, Ready: true, Since: c.now, Started: c.now, ReadyAt: c.now}
	switch n := c.random.IntN(6); {
	case r.Desired == holdfast.Stop && n < 4:
		st = holdfast.Status{ID: r.ID, Node: r.Node, State: holdfast.Stopped, Since: c.now, Finished: c.now}
	case n == 0:
		st = holdfast.Status{ID: r.ID, Node: r.Node, State: holdfast.Failed, ExitCode: 1, Since: c.now, Started: c.now, Finished: c.now}
	case n == 1:
		c.put(&holdfast.Drain{Replica: r.ID, Node: r.Node})
		return
	}
	if was, ok := c.store.Snapshot().Statuses.Get(r.ID); ok && was.State.Ended() {
		return // states only move forward
	}
	c.put(&st)
}
