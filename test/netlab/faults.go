package netlab

import (
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// Fault is a failure that can be injected into a segment and then repaired. After the repair, the
// network works and every process is running or about to be restarted by its agent.
type Fault struct {
	Text string // describes the fault and its target
	// Node is the affected node. Clients should use another one during the fault.
	Node *Node
	// Hold is how long the fault lasts.
	Hold        time.Duration
	Break, Mend func()
}

// Kind generates a random fault of one kind. Tests may define their own kinds.
type Kind func(s *Segment, r *rand.Rand) Fault

// Faults returns an endless, deterministic sequence of faults. It goes through all kinds in a random order, and then starts over, so
// a run that is long enough misses none. Run the faults one at a time, because repairing a network fault heals the whole network.
func (s *Segment) Faults(seed uint64, kinds ...Kind) iter.Seq2[int, Fault] {
	return func(yield func(int, Fault) bool) {
		r := rand.New(rand.NewPCG(seed, 0))
		var order []int
		for i := 1; ; i++ {
			if len(order) == 0 {
				order = r.Perm(len(kinds))
			}
			f := kinds[order[0]](s, r)
			order = order[1:]
			f.Hold += 200*time.Millisecond + time.Duration(r.Int64N(int64(5*time.Second)))
			if !yield(i, f) {
				return
			}
		}
	}
}

// Lasting returns a kind like k whose faults last longer by d.
func Lasting(d time.Duration, k Kind) Kind {
	return func(s *Segment, r *rand.Rand) Fault {
		f := k(s, r)
		f.Hold += d
		return f
	}
}

// Do injects the fault, waits for Hold, and repairs it. It returns the time of the repair.
func (f Fault) Do() time.Time {
	f.Node.T.Helper()
	f.Node.T.Logf("%s for %s", f.Text, f.Hold.Round(time.Millisecond))
	f.Break()
	time.Sleep(f.Hold)
	f.Mend()
	return time.Now()
}

// one picks a random node; two picks two different ones.
func (s *Segment) one(r *rand.Rand) *Node { return s.Nodes[r.IntN(len(s.Nodes))] }

func (s *Segment) two(r *rand.Rand) (a, b *Node) {
	order := r.Perm(len(s.Nodes))
	return s.Nodes[order[0]], s.Nodes[order[1]]
}

// CutPower powers off a node.
func CutPower(s *Segment, r *rand.Rand) Fault {
	n := s.one(r)
	return Fault{Text: "the power of " + n.Name + " is cut", Node: n, Break: n.PowerOff, Mend: func() { n.Boot(); n.StartAgain() }}
}

// AgentDies sends SIGKILL to a node's agent.
func AgentDies(s *Segment, r *rand.Rand) Fault {
	n := s.one(r)
	return Fault{Text: "the agent of " + n.Name + " is killed", Node: n, Break: n.KillAgent, Mend: n.StartAgain}
}

// AgentHangs pauses a node's agent and later resumes it.
func AgentHangs(s *Segment, r *rand.Rand) Fault { return ProcessHangs("agent")(s, r) }

// ProcessHangs pauses a node's `holdfast <command>` process and later resumes it.
func ProcessHangs(command string) Kind {
	return func(s *Segment, r *rand.Rand) Fault {
		n := s.one(r)
		var resume func()
		return Fault{Text: "the " + command + " of " + n.Name + " hangs", Node: n, Break: func() { resume = n.Pause(command) }, Mend: func() { resume() }}
	}
}

// Pause sends SIGSTOP to the node's `holdfast <command>` process. resume sends SIGCONT.
func (n *Node) Pause(command string) (resume func()) {
	n.T.Helper()
	pids := []int{n.Process(command)}
	if command == "agent" && n.agent != nil {
		pids = []int{n.agent.Process.Pid, n.AgentPID()} // with nsenter, which would stop itself
	}
	for _, pid := range pids {
		if pid == 0 || unix.Kill(pid, unix.SIGSTOP) != nil {
			n.T.Fatalf("stop the %s of %s: none runs", command, n.Name)
		}
	}
	return func() {
		for _, pid := range slices.Backward(pids) {
			unix.Kill(pid, unix.SIGCONT) //nolint:errcheck // it may have been ended meanwhile
		}
	}
}

// ProcessDies sends SIGKILL to a node's `holdfast <command>` process. The agent restarts it.
func ProcessDies(command string) Kind {
	return strike(command, "is killed", unix.SIGKILL)
}

// ProcessStops stops a node's `holdfast <command>` process gracefully, as an upgrade does.
func ProcessStops(command string) Kind {
	return strike(command, "is to end", unix.SIGTERM)
}

func strike(command, text string, sig unix.Signal) Kind {
	return func(s *Segment, r *rand.Rand) Fault {
		n := s.one(r)
		return Fault{Text: "the " + command + " of " + n.Name + " " + text, Node: n, Mend: func() {}, Break: func() {
			if pid := n.Process(command); pid != 0 {
				unix.Kill(pid, sig) //nolint:errcheck // it may have ended by itself
			}
		}}
	}
}

// ContainerDies sends SIGKILL to the init process of one of a node's containers, if it has any.
func ContainerDies(s *Segment, r *rand.Rand) Fault {
	n, which := s.one(r), r.Int()
	return Fault{Text: "a container of " + n.Name + " is killed", Node: n, Mend: func() {}, Break: func() {
		if pids := n.containers(); len(pids) > 0 {
			unix.Kill(pids[which%len(pids)], unix.SIGKILL) //nolint:errcheck // it may have ended by itself
		}
	}}
}

// CutOff isolates a node.
func CutOff(s *Segment, r *rand.Rand) Fault {
	n := s.one(r)
	return Fault{Text: n.Name + " is cut off", Node: n, Break: func() { s.Isolate(n) }, Mend: s.heal}
}

// CutLink drops all packets between two nodes.
func CutLink(s *Segment, r *rand.Rand) Fault {
	a, b := s.two(r)
	return Fault{Text: fmt.Sprintf("%s and %s are cut apart", a.Name, b.Name), Node: a, Break: func() { s.Cut(a, b); s.Cut(b, a) }, Mend: s.heal}
}

// CutOneWay drops packets from one node to another.
func CutOneWay(s *Segment, r *rand.Rand) Fault {
	a, b := s.two(r)
	return Fault{Text: fmt.Sprintf("what %s sends to %s is dropped", a.Name, b.Name), Node: a, Break: func() { s.Cut(a, b) }, Mend: s.heal}
}

// LosePackets drops some packets to and from a node.
func LosePackets(s *Segment, r *rand.Rand) Fault {
	n, percent := s.one(r), 10+r.IntN(60)
	return Fault{Text: fmt.Sprintf("%s loses %d%% of its packets", n.Name, percent), Node: n, Break: func() { s.Lose(percent, n) }, Mend: s.heal}
}

func (s *Segment) heal() { s.Heal() }
