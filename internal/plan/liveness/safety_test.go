package liveness_test

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/plan/liveness"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

var (
	seeds = flag.Uint64("seeds", 110, "how many runs TestNeverTwoOwners makes")
	seed  = flag.Uint64("seed", 0, "the only run that TestNeverTwoOwners makes, when not 0")
)

const runSteps = 2000

// TestNeverTwoOwners simulates nodes with drifting clocks that lease, vote, are partitioned, crash
// and return, over a network that drops, delays and reorders. The leader reschedules one stateful
// replica whenever its node is dead. Two nodes must never run it at once, and one must run it after
// the faults end.
func TestNeverTwoOwners(t *testing.T) {
	for s := uint64(1); s <= *seeds; s++ {
		if *seed != 0 && s != *seed {
			s = *seed
		}
		if err := newCluster(s, "").run(runSteps); err != nil {
			t.Fatalf("%v\nagain: go test ./internal/plan/liveness -run TestNeverTwoOwners -seed %d", err, s)
		}
		if *seed != 0 {
			return
		}
	}
}

// TestFindsPlantedBugs shows that the runs above can fail.
func TestFindsPlantedBugs(t *testing.T) {
	for _, bug := range []string{"votes do not bind", "lease from the answer", "one witness is enough", "no margin", "node does not fence"} {
		t.Run(bug, func(t *testing.T) {
			for s := uint64(1); s <= 400; s++ {
				if err := newCluster(s, bug).run(runSteps); err != nil {
					t.Log(err)
					return
				}
			}
			t.Error("not found within 400 seeds")
		})
	}
}

// Random runs hardly ever restart a witness between a verdict and the next epoch.
func TestVotesOutliveTheirWitness(t *testing.T) {
	for _, bug := range []string{"", "votes are forgotten"} {
		c := newCluster(1, bug)
		for len(c.state.members) != 3 {
			c = newCluster(c.seed+1, bug)
		}
		a := c.machines[0]
		run := func(also func()) {
			for range 200 {
				c.now += 25 * time.Millisecond
				c.deliver()
				for _, m := range c.machines[1:] {
					c.act(m)
				}
				also()
			}
		}
		c.calm = true
		run(func() { a.seen = c.state; c.beat(a); c.lead() })
		run(c.lead) // a is silent, and is declared dead
		c.start(c.machines[1])
		run(func() { c.beat(a) }) // without having read the store
		if err := c.check(); (err == nil) != (bug == "") {
			t.Errorf("with bug %q: %v", bug, err)
		}
	}
}

// machine is a node and its agent. All members are nodes.
type machine struct {
	id    string
	rate  float64       // of its clock
	zero  time.Duration // its clock at the start
	down  bool
	lease *liveness.Lease
	ear   *liveness.Witness // of a member
	// The state of its supervisor, which outlives the agent.
	fence   time.Duration
	endless bool
	seen    *state // its latest read of the store
	opened  bool
	next    time.Duration // time of the next heartbeat
}

// state is the store. It is copied before each change.
type state struct {
	revision  int
	nodes     map[string]*holdfast.Node
	standings map[string]*holdfast.NodeStatus
	witnesses map[string]*holdfast.LivenessReport
	members   []string
	owner     string
}

type message struct {
	at time.Duration
	do func()
}

type cluster struct {
	random   *rand.Rand
	bug      string
	now      time.Duration // real
	machines []*machine
	state    *state
	mail     []message
	cut      map[[2]string]bool
	calm     bool
	seed     uint64
}

func newCluster(seed uint64, bug string) *cluster {
	c := &cluster{random: rand.New(rand.NewPCG(seed, 7)), bug: bug, cut: make(map[[2]string]bool), seed: seed}
	c.state = &state{nodes: map[string]*holdfast.Node{}, standings: map[string]*holdfast.NodeStatus{}, witnesses: map[string]*holdfast.LivenessReport{}}
	members := []int{1, 2, 3, 3, 3, 4, 5}[c.random.IntN(7)]
	for i := range members + c.random.IntN(3) {
		m := &machine{
			id: string(rune('a' + i)), rate: 1 + (2*c.random.Float64()-1)*liveness.Drift*0.99,
			zero: time.Duration(c.random.Int64N(int64(time.Hour))), endless: true,
		}
		c.machines = append(c.machines, m)
		c.state.nodes[m.id] = &holdfast.Node{ID: m.id}
		c.state.standings[m.id] = &holdfast.NodeStatus{Node: m.id}
		if i < members {
			c.state.members = append(c.state.members, m.id)
		}
	}
	c.state.owner = "a"
	for _, m := range c.machines {
		m.seen = c.state
		c.start(m)
	}
	return c
}

func (c *cluster) clock(m *machine) time.Duration {
	return m.zero + time.Duration(float64(c.now)*m.rate)
}

// start starts a new agent on the machine.
func (c *cluster) start(m *machine) {
	m.lease, m.ear, m.opened = liveness.NewLease(m.id, liveness.DefaultLease), liveness.NewWitness(m.id, c.clock(m)), false
}

// change commits a change of the store.
func (c *cluster) change(do func(*state)) {
	next := *c.state
	next.revision++
	next.nodes, next.standings, next.witnesses = maps.Clone(next.nodes), maps.Clone(next.standings), maps.Clone(next.witnesses)
	do(&next)
	c.state = &next
}

func (c *cluster) reaches(from, to string) bool { return !c.cut[[2]string{from, to}] }

// hasStore reports whether the machine reaches, both ways, a majority of the members that are up.
func (c *cluster) hasStore(m *machine) bool {
	n := 0
	for _, other := range c.machines {
		if c.isMember(other.id) && !other.down && c.reaches(m.id, other.id) && c.reaches(other.id, m.id) {
			n++
		}
	}
	return n > len(c.state.members)/2
}

func (c *cluster) isMember(id string) bool {
	for _, m := range c.state.members {
		if m == id {
			return true
		}
	}
	return false
}

// send delivers do to another machine, possibly late or never.
func (c *cluster) send(from, to string, do func()) {
	if !c.calm && c.random.IntN(10) == 0 || !c.reaches(from, to) {
		return
	}
	delay := time.Duration(c.random.ExpFloat64() * float64(5*time.Millisecond))
	if !c.calm && c.random.IntN(10) == 0 {
		delay = time.Duration(c.random.ExpFloat64() * float64(time.Second))
	}
	c.mail = append(c.mail, message{c.now + delay, do})
}

// deliver does what has arrived by now, in any order.
func (c *cluster) deliver() {
	var later, due []message
	for _, m := range c.mail {
		if m.at > c.now {
			later = append(later, m)
		} else {
			due = append(due, m)
		}
	}
	c.mail = later
	for _, i := range c.random.Perm(len(due)) {
		due[i].do()
	}
}

// runs reports whether the replica runs on m: it was placed there and has not been fenced.
func (c *cluster) runs(m *machine) bool {
	if m.seen.owner != m.id {
		return false
	}
	return m.endless || c.clock(m) < m.fence || c.bug == "node does not fence"
}

func (c *cluster) run(steps int) error {
	for step := range steps {
		c.calm = step > steps*3/4
		if c.calm {
			clear(c.cut)
			for _, m := range c.machines {
				c.restart(m)
			}
		} else {
			c.misfortune()
		}
		c.now += time.Duration(c.random.Int64N(int64(50 * time.Millisecond)))
		c.deliver()
		for _, m := range c.machines {
			c.act(m)
		}
		c.lead()
		if err := c.check(); err != nil {
			return fmt.Errorf("seed %d, step %d, at %v: %w", c.seed, step, c.now, err)
		}
	}
	for _, m := range c.machines {
		if c.runs(m) {
			return nil
		}
	}
	return fmt.Errorf("seed %d: when the faults are over, nobody runs it: its owner is %s, %+v", c.seed, c.state.owner, c.state.standings[c.state.owner])
}

func (c *cluster) check() error {
	owner := ""
	for _, m := range c.machines {
		switch {
		case !c.runs(m):
		case owner != "":
			return fmt.Errorf("%s and %s both run it; the store says %s", owner, m.id, c.state.owner)
		default:
			owner = m.id
		}
	}
	return nil
}

func (c *cluster) misfortune() {
	if c.random.IntN(25) != 0 {
		return
	}
	m := c.machines[c.random.IntN(len(c.machines))]
	other := c.machines[c.random.IntN(len(c.machines))]
	switch c.random.IntN(9) {
	case 0:
		m.down = true
	case 1, 2:
		c.restart(m)
	case 3: // only the agent
		if !m.down {
			c.start(m)
		}
	case 4, 5:
		c.cut[[2]string{m.id, other.id}] = true
	case 6:
		for _, o := range c.machines {
			c.cut[[2]string{m.id, o.id}], c.cut[[2]string{o.id, m.id}] = o != m, o != m
		}
	case 7:
		clear(c.cut)
	case 8:
		c.appoint(m)
	}
}

// appoint toggles whether m is a member.
func (c *cluster) appoint(m *machine) {
	var members []string
	for _, id := range c.state.members {
		if id != m.id {
			members = append(members, id)
		}
	}
	if len(members) == len(c.state.members) {
		members = append(members, m.id)
	}
	if len(members) == 0 || len(members) > 5 || m.down {
		return
	}
	c.change(func(s *state) { s.members = members })
	m.ear, m.opened = liveness.NewWitness(m.id, c.clock(m)), false
}

// restart restarts an agent that was down. Its supervisor and replicas kept running.
func (c *cluster) restart(m *machine) {
	if m.down {
		m.down = false
		c.start(m)
	}
}

// act is one turn of a machine's loops.
func (c *cluster) act(m *machine) {
	if m.down || c.random.IntN(3) == 0 {
		return
	}
	if c.hasStore(m) && (c.calm || c.random.IntN(4) > 0) {
		m.seen = c.state
	}
	if c.isMember(m.id) {
		c.witness(m)
	}
	c.beat(m)
}

func (c *cluster) witness(m *machine) {
	var nodes []*holdfast.Node
	for _, n := range m.seen.nodes {
		nodes = append(nodes, n)
	}
	m.ear.Nodes(c.clock(m), nodes, func(id string) *holdfast.NodeStatus { return m.seen.standings[id] })
	if !m.opened {
		if m.seen != c.state || !c.hasStore(m) {
			return // it reads the newest first, and rewrites its record
		}
		if record := m.seen.witnesses[m.id]; record != nil && c.bug != "votes are forgotten" {
			m.ear.Restore(record)
		}
		m.opened = true
	}
	record := m.ear.Report(c.clock(m))
	if c.hasStore(m) && m.seen == c.state {
		c.change(func(s *state) { s.witnesses[m.id] = record })
	}
}

func (c *cluster) beat(m *machine) {
	st := m.seen.standings[m.id]
	witnesses, former := st.Witnesses, liveness.FormerWitnesses(m.seen.nodes[m.id], st)
	if c.bug == "one witness is enough" && len(witnesses) > 2 {
		witnesses, former = witnesses[:1], nil
	}
	m.lease.Follow(st.Epoch, witnesses, former)
	defer c.fenceOff(m)
	if c.clock(m) < m.next {
		return
	}
	m.next = c.clock(m) + liveness.HeartbeatInterval(liveness.DefaultLease)
	lease, b := m.lease, m.lease.NextHeartbeat(c.clock(m)) // acknowledgements return on this agent's connection
	for _, other := range c.machines {
		if !c.isMember(other.id) || other == m {
			continue
		}
		c.send(m.id, other.id, func() {
			heard := b
			if c.bug == "votes do not bind" {
				heard.Epoch = 1 << 40
			}
			if other.down || !other.opened || !other.ear.Receive(c.clock(other), heard) {
				return
			}
			c.send(other.id, m.id, func() {
				if m.lease != lease { // it was restarted
					return
				}
				if c.bug == "lease from the answer" {
					b = m.lease.NextHeartbeat(c.clock(m))
				}
				lease.Acked(other.id, b.Seq)
			})
		})
	}
}

// fenceOff moves the supervisor's fence to the end of the lease, and then shows the epoch in the node's record.
func (c *cluster) fenceOff(m *machine) {
	settled := m.lease.Settle(c.clock(m))
	until, endless := m.lease.Until()
	switch {
	case endless, until > 0:
		m.fence, m.endless = until, endless
	case m.endless: // the previous agent's fence stays
		m.fence, m.endless = 1, false
	}
	if c.bug == "no margin" && until > 0 {
		m.fence += liveness.DefaultLease
	}
	if settled && c.hasStore(m) && m.seen == c.state && c.state.nodes[m.id].Epoch != m.lease.Epoch() {
		c.change(func(s *state) { s.nodes[m.id] = &holdfast.Node{ID: m.id, Epoch: m.lease.Epoch()} })
		m.seen = c.state // it reads its own writes, and so does the next agent
	}
}

// lead runs the leader's turn: it judges the nodes, and reschedules the replica if its node is
// dead.
func (c *cluster) lead() {
	up := 0
	for _, m := range c.machines {
		if c.isMember(m.id) && !m.down {
			up++
		}
	}
	if up <= len(c.state.members)/2 || c.random.IntN(3) == 0 {
		return
	}
	at := now.Add(c.now)
	for _, m := range c.machines {
		next, changed := liveness.Judge(liveness.Case{
			Node: c.state.nodes[m.id], Status: c.state.standings[m.id], Members: c.state.members,
			Report: func(member string) *holdfast.LivenessReport {
				if c.state.standings[member].Dead() {
					return nil
				}
				if w := c.state.witnesses[member]; w != nil {
					return w
				}
				return &holdfast.LivenessReport{Node: member}
			},
		}, at)
		if changed {
			c.change(func(s *state) { s.standings[m.id] = &next })
		}
	}
	if !c.state.standings[c.state.owner].Dead() {
		return
	}
	for _, i := range c.random.Perm(len(c.machines)) {
		id := c.machines[i].id
		if l := c.state.standings[id].Liveness; l == "" || l == holdfast.Alive {
			c.change(func(s *state) { s.owner = id })
			return
		}
	}
}
