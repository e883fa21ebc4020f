package netlab

import (
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// Fault breaks something of a segment's nodes, and mends it. Mended, all that runs on nodes runs again, or is about to be
// started by its agent, and everything passes.
type Fault struct {
	Text string // what is done to whom
	// Node is the one that is broken, or cut off; clients had better ask another meanwhile.
	Node *Node
	// Hold is for how long it stays broken.
	Hold        time.Duration
	Break, Mend func()
}

// Kind draws a fault of its kind. Whoever needs another kind writes one.
type Kind func(s *Segment, r *rand.Rand) Fault

// Faults draws faults of kinds from seed, without end: equal arguments give equal faults. A kind given twice comes twice
// as often. The faults are for one after the other, each as long as its Do lasts: what heals the network heals all of it.
func (s *Segment) Faults(seed uint64, kinds ...Kind) iter.Seq2[int, Fault] {
	return func(yield func(int, Fault) bool) {
		r := rand.New(rand.NewPCG(seed, 0))
		for i := 1; ; i++ {
			f := kinds[r.IntN(len(kinds))](s, r)
			f.Hold = 200*time.Millisecond + time.Duration(r.Int64N(int64(5*time.Second)))
			if !yield(i, f) {
				return
			}
		}
	}
}

// Do breaks, holds and mends. It returns when that was.
func (f Fault) Do() time.Time {
	f.Node.T.Helper()
	f.Node.T.Logf("%s for %s", f.Text, f.Hold.Round(time.Millisecond))
	f.Break()
	time.Sleep(f.Hold)
	f.Mend()
	return time.Now()
}

// one draws a node, two draws two different ones.
func (s *Segment) one(r *rand.Rand) *Node { return s.Nodes[r.IntN(len(s.Nodes))] }

func (s *Segment) two(r *rand.Rand) (a, b *Node) {
	order := r.Perm(len(s.Nodes))
	return s.Nodes[order[0]], s.Nodes[order[1]]
}

// CutPower kills all that runs on a node.
func CutPower(s *Segment, r *rand.Rand) Fault {
	n := s.one(r)
	return Fault{Text: "the power of " + n.Name + " is cut", Node: n, Break: n.PowerOff, Mend: func() { n.Boot(); n.StartAgain() }}
}

// AgentDies is kill -9 of a node's agent.
func AgentDies(s *Segment, r *rand.Rand) Fault {
	n := s.one(r)
	return Fault{Text: "the agent of " + n.Name + " is killed", Node: n, Break: n.KillAgent, Mend: n.StartAgain}
}

// AgentHangs stops a node's agent by SIGSTOP, and lets it go on.
func AgentHangs(s *Segment, r *rand.Rand) Fault {
	n := s.one(r)
	return hang(n, "agent", func() []int { return []int{n.agent.Process.Pid, n.AgentPID()} }) // with nsenter, which would stop itself
}

// ProcessHangs does the same to a node's process `holdfast <command>`.
func ProcessHangs(command string) Kind {
	return func(s *Segment, r *rand.Rand) Fault {
		n := s.one(r)
		return hang(n, command, func() []int { return []int{n.Process(command)} })
	}
}

func hang(n *Node, what string, find func() []int) Fault {
	var pids []int
	return Fault{
		Text: "the " + what + " of " + n.Name + " hangs", Node: n,
		Break: func() {
			pids = find()
			for _, pid := range pids {
				if pid == 0 || unix.Kill(pid, unix.SIGSTOP) != nil {
					n.T.Fatalf("stop the %s of %s: none runs", what, n.Name)
				}
			}
		},
		Mend: func() {
			for _, pid := range slices.Backward(pids) {
				unix.Kill(pid, unix.SIGCONT) //nolint:errcheck // it may have been ended meanwhile
			}
		},
	}
}

// ProcessDies is kill -9 of a node's process `holdfast <command>`, which its agent starts again.
func ProcessDies(command string) Kind {
	return strike(command, "is killed", unix.SIGKILL)
}

// ProcessEnds asks one to end, as an upgrade does.
func ProcessEnds(command string) Kind {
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

// DiskFull leaves no space on a node's disk, which is a BoundDisk.
func DiskFull(s *Segment, r *rand.Rand) Fault {
	n := s.one(r)
	return Fault{Text: "the disk of " + n.Name + " is full", Node: n, Break: n.FillDisk, Mend: n.FreeDisk}
}

// ContainerDies is kill -9 of the first process of a container of a node, if there is one.
func ContainerDies(s *Segment, r *rand.Rand) Fault {
	n, which := s.one(r), r.Int()
	return Fault{Text: "a container of " + n.Name + " is killed", Node: n, Mend: func() {}, Break: func() {
		if pids := n.containers(); len(pids) > 0 {
			unix.Kill(pids[which%len(pids)], unix.SIGKILL) //nolint:errcheck // it may have ended by itself
		}
	}}
}

// CutOff lets nothing pass to or from a node.
func CutOff(s *Segment, r *rand.Rand) Fault {
	n := s.one(r)
	return Fault{Text: n.Name + " is cut off", Node: n, Break: func() { s.Isolate(n) }, Mend: s.heal}
}

// CutLink lets nothing pass between two nodes.
func CutLink(s *Segment, r *rand.Rand) Fault {
	a, b := s.two(r)
	return Fault{Text: fmt.Sprintf("%s and %s are cut apart", a.Name, b.Name), Node: a, Break: func() { s.Cut(a, b); s.Cut(b, a) }, Mend: s.heal}
}

// CutOneWay drops what one node sends to another.
func CutOneWay(s *Segment, r *rand.Rand) Fault {
	a, b := s.two(r)
	return Fault{Text: fmt.Sprintf("what %s sends to %s is dropped", a.Name, b.Name), Node: a, Break: func() { s.Cut(a, b) }, Mend: s.heal}
}

// LosePackets drops some of what a node sends and gets.
func LosePackets(s *Segment, r *rand.Rand) Fault {
	n, percent := s.one(r), 10+r.IntN(60)
	return Fault{Text: fmt.Sprintf("%s loses %d%% of its packets", n.Name, percent), Node: n, Break: func() { s.Lose(percent, n) }, Mend: s.heal}
}

func (s *Segment) heal() { s.Heal() }
