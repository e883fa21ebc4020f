package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/plan/liveness"
	"github.com/holdfast/holdfast/internal/store"
)

// fate is what becomes of the replicas of an image.
type fate int

const (
	good fate = iota
	exitsAtOnce
	neverReady
	exitsSoon // after it was ready
	slow
)

// node is a simulated node with its agent.
type node struct {
	id     string
	member bool
	booted time.Duration // what its clock showed when the run began
	rate   float64       // of its clock
	fence  time.Duration // by its clock: from then on the supervisor lets no stateful replica run
	tasks  []*task

	down    bool            // its agent does nothing
	seen    *store.Snapshot // what it has read last, and acts on
	lease   *liveness.Lease
	witness *liveness.Witness
	opened  bool // the witness has written its record in this life
}

// task is what really becomes of a replica on its node, whatever the store has heard of it.
type task struct {
	*holdfast.Replica
	stateful bool
	fenced   bool
	fate     fate
	status   holdfast.Status
	news     bool // the status is still to be reported
}

func (t *task) runs() bool { return !t.status.Started.IsZero() && !t.status.State.Ended() }

func (s *Sim) addNodes() {
	size := 1 + s.random.IntN(5)
	for i := range size {
		n := &node{
			id: string(rune('a' + i)), member: i == 0 || i < 3 && size >= 3,
			booted: time.Duration(s.random.Int64N(int64(time.Hour))), rate: 1 + (2*s.random.Float64()-1)*liveness.Drift,
		}
		s.nodes = append(s.nodes, n)
		s.update(func(_ *store.Snapshot, tx *store.Tx) error {
			tx.Put(&holdfast.Node{ID: n.id, Name: n.id, CPUs: 8, MemBytes: 16 << 30})
			if n.member {
				tx.Put(&holdfast.Standing{Node: n.id, Role: holdfast.RoleMember})
			}
			return nil
		})
		n.seen = s.store.Snapshot()
		n.startAgent(s)
	}
}

// read takes over what the store wants of the node, if that gets there now.
func (n *node) read(s *Sim) {
	snap := s.store.Snapshot()
	if snap == n.seen || !s.hasStore(n) || s.chance(8) {
		return
	}
	var tasks []*task
	for id, r := range snap.Replicas.All("") {
		if r.Node != n.id {
			continue
		}
		t := &task{status: holdfast.Status{ID: id, Node: n.id}}
		if i := slices.IndexFunc(n.tasks, func(t *task) bool { return t.ID == id }); i >= 0 {
			t = n.tasks[i]
		} else if rel, ok := snap.ReleaseOfReplica(r); ok {
			t.stateful, t.fenced, t.fate = rel.Spec.Kind == holdfast.Stateful, r.Fenced(&rel.Spec), s.bad[rel.Spec.Image]
		}
		t.Replica, tasks = r, append(tasks, t)
	}
	n.seen, n.tasks = snap, tasks
}

// busy returns the tasks that the agent has something to do for.
func (n *node) busy(s *Sim) []*task {
	n.read(s)
	return slices.DeleteFunc(slices.Clone(n.tasks), func(t *task) bool { return n.down || t.status.State.Ended() && !t.news })
}

// act moves one of the node's replicas on.
func (n *node) act(s *Sim) {
	if all := n.busy(s); len(all) > 0 {
		n.move(s, all[s.random.IntN(len(all))])
	}
}

// actAll moves all of the node's replicas on.
func (n *node) actAll(s *Sim) {
	for _, t := range n.busy(s) {
		n.move(s, t)
	}
}

// misfortune kills a replica or the node's agent, or starts the next agent.
func (n *node) misfortune(s *Sim) {
	running := slices.DeleteFunc(slices.Clone(n.tasks), func(t *task) bool { return !t.runs() })
	switch k := s.random.IntN(10); {
	case k < 1 || n.down:
		s.trace("node %s: another agent", n.id)
		n.startAgent(s)
	case k < 2:
		s.trace("node %s: agent down", n.id)
		n.down = true
	case len(running) > 0:
		t := running[s.random.IntN(len(running))]
		if st := &t.status; k < 4 { // a liveness probe failed: the node ends it by itself
			st.State, st.Ready, st.Reason = holdfast.Stopping, false, "unhealthy"
		} else {
			n.end(s, st, []int{0, 1, 137}[s.random.IntN(3)], "")
		}
		n.entered(s, t)
		n.report(s, t)
	}
}

// kill ends some of the replicas that run, with or without an agent.
func (n *node) kill(s *Sim, why string, which func(*task) bool) {
	for _, t := range n.tasks {
		if t.runs() && which(t) {
			n.end(s, &t.status, 137, why)
			n.entered(s, t)
		}
	}
}

func (n *node) end(s *Sim, st *holdfast.Status, code int, reason string) {
	st.State, st.Ready, st.Finished, st.ExitCode, st.Reason = holdfast.Failed, false, s.now, code, reason
	if code == 0 {
		st.State = holdfast.Stopped
	}
}

// entered notes that a replica is in another state.
func (n *node) entered(s *Sim, t *task) {
	t.status.Since, t.news = s.now, true
	s.trace("node %s: replica %s is %s %s", n.id, t.ID, t.status.State, t.status.Reason)
}

// report writes a status that is news, if the node can.
func (n *node) report(s *Sim, t *task) {
	if !t.news || !s.hasStore(n) {
		return
	}
	t.news = false
	written := s.update(func(snap *store.Snapshot, tx *store.Tx) error {
		if _, ok := snap.Replicas.Get(t.ID); ok {
			tx.Put(new(t.status))
		}
		return nil
	})
	t.news = t.news || !written
}

// move takes one step of a replica's life.
func (n *node) move(s *Sim, t *task) {
	was := t.status
	switch {
	case was.State.Ended():
	case t.Desired == holdfast.Stop:
		n.wind(s, &t.status, t.Replica)
	case was.State != holdfast.Preparing || !t.fenced || !n.fenced(s): // else it waits for the lease
		n.live(s, &t.status, t.fate)
	}
	if t.status.State != was.State {
		n.entered(s, t)
	}
	t.news = t.news || t.status.Ready != was.Ready
	n.report(s, t)
}

// live goes on towards a running replica.
func (n *node) live(s *Sim, st *holdfast.Status, f fate) {
	switch st.State {
	case "":
		st.State = holdfast.Assigned
	case holdfast.Assigned:
		st.State = holdfast.Preparing
	case holdfast.Preparing:
		st.State, st.Started = holdfast.Starting, s.now
	case holdfast.Starting:
		switch {
		case f == exitsAtOnce:
			n.end(s, st, 1, "bad release")
		case f == neverReady, f == slow && s.now.Sub(st.Started) < 3*time.Second:
		default:
			st.State, st.Ready, st.ReadyAt = holdfast.Running, true, s.now
		}
	case holdfast.Stopping:
		n.end(s, st, 143, "unhealthy")
	case holdfast.Running:
		switch {
		case f == exitsSoon && s.now.Sub(st.ReadyAt) > time.Second:
			n.end(s, st, 2, "bad release")
		case s.chance(20):
			st.Ready = !st.Ready // its probe flaps
		default:
			st.Ready = true
		}
	}
}

// wind goes on towards a stopped replica.
func (n *node) wind(s *Sim, st *holdfast.Status, r *holdfast.Replica) {
	st.Ready = false
	switch {
	case st.Started.IsZero(), r.Kill, st.State == holdfast.Stopping:
		n.end(s, st, 0, "stopped as asked")
	case st.State == holdfast.Draining:
		st.State = holdfast.Stopping
	default:
		st.State = holdfast.Draining
	}
}

// drained returns the names of the nodes that get no replicas.
func drained(snap *store.Snapshot) []string {
	var out []string
	for id, n := range snap.Standings.All("") {
		if n.Drained {
			out = append(out, id)
		}
	}
	return out
}

// drain drains a node or opens it again; never all of them.
func (s *Sim) drain() {
	n := s.node()
	s.update(func(snap *store.Snapshot, tx *store.Tx) error {
		was := snap.Standing(n.id)
		others := drained(snap)
		if !was.Drained && len(others) >= len(s.nodes)-1 {
			return nil
		}
		next := *was
		next.Drained = !was.Drained
		s.trace("user: node %s drained %v", n.id, next.Drained)
		tx.Put(&next)
		return nil
	})
}

func (s *Sim) image(name string, f fate) string {
	image := fmt.Sprintf("%s:%d", name, len(s.bad))
	s.bad[image] = f
	return image
}

func (s *Sim) anyFate() fate {
	fates := []fate{good, good, good, slow, exitsAtOnce, neverReady, exitsSoon}
	return fates[s.random.IntN(len(fates))]
}
