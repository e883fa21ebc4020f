package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/plan/liveness"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// behaviour determines how the replicas of an image behave.
type behaviour int

const (
	good behaviour = iota
	exitsAtOnce
	neverReady
	exitsSoon // after it was ready
	slow
)

// node is a simulated node with its agent.
type node struct {
	id     string
	member bool
	booted time.Duration // its clock reading when the run began
	rate   float64       // its clock rate
	fence  time.Duration // deadline, on its clock, after which the supervisor lets no stateful replica run
	tasks  []*task

	down    bool            // its agent is not running
	seen    *store.Snapshot // the last snapshot it read, which it acts on
	lease   *liveness.Lease
	witness *liveness.Witness
	opened  bool // this agent has written its first liveness report
}

// task is a replica's actual state on its node, which the store may not know yet.
type task struct {
	*holdfast.Replica
	stateful   bool
	fenced     bool
	fate       behaviour
	status     holdfast.Status
	unreported bool // the status has not been reported yet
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
				tx.Put(&holdfast.NodeStatus{Node: n.id, Role: holdfast.RoleMember})
			}
			return nil
		})
		n.seen = s.store.Snapshot()
		n.startAgent(s)
	}
}

// read updates the node's desired state from the store, if the update gets through.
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

// busy returns the tasks that have work pending.
func (n *node) busy(s *Sim) []*task {
	n.read(s)
	return slices.DeleteFunc(slices.Clone(n.tasks), func(t *task) bool { return n.down || t.status.State.Ended() && !t.unreported })
}

// act advances one of the node's replicas.
func (n *node) act(s *Sim) {
	if all := n.busy(s); len(all) > 0 {
		n.move(s, all[s.random.IntN(len(all))])
	}
}

// actAll advances all of the node's replicas.
func (n *node) actAll(s *Sim) {
	for _, t := range n.busy(s) {
		n.move(s, t)
	}
}

// injectFault kills a replica or the node's agent, or restarts the agent.
func (n *node) injectFault(s *Sim) {
	running := slices.DeleteFunc(slices.Clone(n.tasks), func(t *task) bool { return !t.runs() })
	switch k := s.random.IntN(10); {
	case k < 1 || n.down:
		s.trace("node %s: agent restarted", n.id)
		n.startAgent(s)
	case k < 2:
		s.trace("node %s: agent down", n.id)
		n.down = true
	case len(running) > 0:
		t := running[s.random.IntN(len(running))]
		if st := &t.status; k < 4 { // a liveness probe failed, so the node stops the replica
			st.State, st.Ready, st.Reason = holdfast.Stopping, false, "unhealthy"
		} else {
			n.end(s, st, []int{0, 1, 137}[s.random.IntN(3)], "")
		}
		n.entered(s, t)
		n.report(s, t)
	}
}

// kill kills the selected running replicas, whether or not the agent is running.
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

// entered records a replica's state change.
func (n *node) entered(s *Sim, t *task) {
	t.status.Since, t.unreported = s.now, true
	s.trace("node %s: replica %s is %s %s", n.id, t.ID, t.status.State, t.status.Reason)
}

// report writes a changed status, if the node can.
func (n *node) report(s *Sim, t *task) {
	if !t.unreported || !s.hasStore(n) {
		return
	}
	t.unreported = false
	written := s.update(func(snap *store.Snapshot, tx *store.Tx) error {
		if _, ok := snap.Replicas.Get(t.ID); ok {
			tx.Put(new(t.status))
		}
		return nil
	})
	t.unreported = t.unreported || !written
}

// move advances a replica by one step.
func (n *node) move(s *Sim, t *task) {
	was := t.status
	switch {
	case was.State.Ended():
	case t.Desired == holdfast.Stop:
		n.advanceStop(s, &t.status, t.Replica)
	case was.State != holdfast.Preparing || !t.fenced || !n.fenced(s): // else it waits for the lease
		n.advanceStart(s, &t.status, t.fate)
	}
	if t.status.State != was.State {
		n.entered(s, t)
	}
	t.unreported = t.unreported || t.status.Ready != was.Ready
	n.report(s, t)
}

// advanceStart moves a replica towards running.
func (n *node) advanceStart(s *Sim, st *holdfast.Status, f behaviour) {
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

// advanceStop moves a replica towards stopped.
func (n *node) advanceStop(s *Sim, st *holdfast.Status, r *holdfast.Replica) {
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

// drained returns the names of the drained nodes.
func drained(snap *store.Snapshot) []string {
	var out []string
	for id, n := range snap.NodeStatuses.All("") {
		if n.Drained {
			out = append(out, id)
		}
	}
	return out
}

// drain drains or undrains a node. It never drains all nodes.
func (s *Sim) drain() {
	n := s.node()
	s.update(func(snap *store.Snapshot, tx *store.Tx) error {
		was := snap.NodeStatus(n.id)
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

func (s *Sim) image(name string, f behaviour) string {
	image := fmt.Sprintf("%s:%d", name, len(s.bad))
	s.bad[image] = f
	return image
}

func (s *Sim) anyFate() behaviour {
	fates := []behaviour{good, good, good, slow, exitsAtOnce, neverReady, exitsSoon}
	return fates[s.random.IntN(len(fates))]
}
