package raftgroup

import (
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"testing"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/test/history"
)

// simulation runs the cores of three nodes in one goroutine. Messages are lost, duplicated and
// reordered, disks are slow, nodes crash and restart from disk, and clocks differ. It is
// deterministic for a seed.
type simulation struct {
	t       *testing.T
	random  *rand.Rand
	nodes   []*simNode
	wire    []*raftpb.Message
	step    int64
	history history.History
	clients []simClient
	cut     map[[2]int]bool // from node to node
	calm    bool
	forgets bool // nodes have no disks, and restart as a new incarnation
}

type simNode struct {
	id    uint64 // 1 to 3, plus ten for each new incarnation
	core  *core
	space *keyspace.Space
	skew  int64
	down  int // steps until it comes back
	// The contents of its disk.
	meta *raftpb.SnapshotMetadata
	data []byte
	log  []simRecord
	kept persistedState
	safe int // the prefix of log that survives a crash
}

type simRecord struct {
	mark uint64
	data []byte
}

// simClient runs one operation at a time.
type simClient struct {
	busy bool
	node int
	op   int // number in the history
}

func newSimulation(t *testing.T, seed uint64, nodes, clients int) *simulation {
	s := &simulation{t: t, random: rand.New(rand.NewPCG(seed, 7)), clients: make([]simClient, clients), cut: map[[2]int]bool{}}
	voters := []uint64{1, 2, 3}[:nodes]
	for _, id := range voters {
		n := &simNode{id: id, skew: s.random.Int64N(2000) - 1000, meta: initialSnapshot(voters)}
		n.data = nothing(t)
		s.nodes = append(s.nodes, n)
		s.start(n)
	}
	return s
}

// place is the index of a replica's node.
func place(id uint64) int { return int(id%10) - 1 }

// nothing is an empty keyspace.
func nothing(t *testing.T) []byte {
	return saved(t, keyspace.New(9, keyspace.Limits{}, keyspace.Hooks{}))
}

func saved(t *testing.T, space *keyspace.Space) []byte {
	t.Helper()
	snap, err := space.Begin()
	if err != nil {
		t.Fatal(err)
	}
	var b strings.Builder
	if err := snap.Save(&b); err != nil {
		t.Fatal(err)
	}
	return []byte(b.String())
}

func (s *simulation) start(n *simNode) {
	mem := raft.NewMemoryStorage()
	n.space = keyspace.New(0, keyspace.Limits{}, keyspace.Hooks{})
	err := n.space.Load(newReader(n.data))
	r := newReplay(n.space, n.meta, 0)
	for i := 0; i < len(n.log) && err == nil; i++ {
		_, err = r.take(n.log[i].data)
	}
	if err == nil {
		err = r.fill(mem)
	}
	if err == nil {
		now := &clock{wall: func() int64 { return 1_000_000 + s.step + n.skew }, monotonic: func() int64 { return s.step }}
		now.fixedSkew = func() bool { return false }
		n.core, err = newCore(n.id, s.random.Uint64(), n.space, mem, now, raftLog{slog.New(slog.DiscardHandler)})
	}
	if err != nil {
		s.t.Fatalf("start node %d: %v", n.id, err)
	}
}

// keep writes a message, or a prefix of it, to the simulated disk.
func (n *simNode) keep(m *raftpb.Message, parts int) {
	due := n.kept.needsSync(m)
	if snap := m.GetSnapshot(); !raft.IsEmptySnap(snap) && parts > 0 {
		n.meta, n.data = snap.GetMetadata(), snap.GetData()
		parts--
	}
	records(m, func(kind byte, mark, a, b, c uint64, data []byte) {
		if parts--; parts >= 0 {
			n.record(kind, mark, a, b, c, data)
		}
	})
	if due {
		n.safe = len(n.log)
	}
}

func (n *simNode) record(kind byte, mark, a, b, c uint64, data []byte) {
	n.log = append(n.log, simRecord{mark, append(appendRecord(nil, kind, a, b, c), data...)})
}

// drop forgets the log before the snapshot, as Group does.
func (n *simNode) drop() {
	hs, _, _ := n.core.mem.InitialState()
	n.record(stateRecord, 0, hs.GetTerm(), hs.GetVote(), hs.GetCommit(), nil)
	for len(n.log) > 1 && n.log[0].mark <= n.meta.GetIndex() {
		n.log = n.log[1:]
	}
	n.safe = len(n.log)
}

func clone[M proto.Message](m M) M { return proto.Clone(m).(M) }

func (s *simulation) chance(percent int) bool { return !s.calm && s.random.IntN(100) < percent }

func (s *simulation) run(steps int) {
	for range steps {
		s.step++
		for _, n := range s.nodes {
			if n.core == nil {
				if n.down--; n.down <= 0 || s.calm {
					s.start(n)
				}
				continue
			}
			if s.step%10 == 0 {
				n.core.tick()
			}
			if s.forgets && s.step%20 == 0 && n.core.leads() {
				s.reconfigure(n)
			}
			s.work(n)
		}
		s.deliver()
		s.disturb()
		s.operate()
	}
}

func (s *simulation) work(n *simNode) {
	if err := n.core.work(); err != nil {
		s.t.Fatal(err)
	}
	for _, m := range n.core.send {
		s.post(n, m)
	}
	n.core.send = nil
	for len(n.core.write) > 0 && !s.chance(30) { // else the disk is slow
		m := n.core.write[0]
		n.core.write = n.core.write[1:]
		n.keep(m, 1<<30)
		if err := n.core.stored(m); err != nil {
			s.t.Fatal(err)
		}
	}
	if n.core.logged > 4000 {
		n.core.logged = 0
		n.meta = &raftpb.SnapshotMetadata{Index: new(n.core.applied), Term: new(n.core.appliedTerm), ConfState: n.core.conf}
		n.data = saved(s.t, n.space)
		n.drop()
	}
}

// post puts a message on the wire, or not.
func (s *simulation) post(n *simNode, m *raftpb.Message) {
	if m.GetType() == raftpb.MsgSnap {
		m.Snapshot = &raftpb.Snapshot{
			Data:     saved(s.t, n.space),
			Metadata: &raftpb.SnapshotMetadata{Index: new(n.core.applied), Term: new(n.core.appliedTerm), ConfState: n.core.conf},
		}
		n.core.rn.ReportSnapshot(m.GetTo(), raft.SnapshotFinish)
	}
	if s.cut[[2]int{place(n.id), place(m.GetTo())}] || s.chance(3) {
		return
	}
	s.wire = append(s.wire, clone(m))
	if s.chance(3) {
		s.wire = append(s.wire, clone(m))
	}
}

func (s *simulation) deliver() {
	for n := len(s.wire)/2 + 1; n > 0 && len(s.wire) > 0; n-- {
		i := 0
		if s.chance(20) {
			i = s.random.IntN(len(s.wire))
		}
		m := s.wire[i]
		s.wire = append(s.wire[:i], s.wire[i+1:]...)
		if to := s.nodes[place(m.GetTo())]; to.core != nil && to.id == m.GetTo() {
			_ = to.core.step(m)
		}
	}
}

// disturb crashes nodes, breaks and heals links, and transfers leadership.
func (s *simulation) disturb() {
	if s.calm {
		clear(s.cut)
		return
	}
	n := s.nodes[s.random.IntN(len(s.nodes))]
	switch s.random.IntN(600) {
	case 0:
		if n.core != nil && (!s.forgets || s.whole()) {
			s.crash(n)
		}
	case 1, 2:
		for other := range s.nodes {
			s.cut[[2]int{place(n.id), other}], s.cut[[2]int{other, place(n.id)}] = true, s.random.IntN(2) == 0
		}
	case 3, 4, 5:
		clear(s.cut)
	case 6:
		if n.core != nil {
			n.core.rn.TransferLeader(s.nodes[s.random.IntN(len(s.nodes))].id)
		}
	}
}

// crash stops a node. A prefix of its pending writes may reach the disk.
func (s *simulation) crash(n *simNode) {
	if s.forgets {
		n.id, n.meta, n.data, n.log = n.id+10, nil, nothing(s.t), nil
	} else {
		if len(n.core.write) > 0 {
			n.keep(n.core.write[0], s.random.IntN(4))
		}
		n.log, n.kept = n.log[:n.safe+s.random.IntN(len(n.log)-n.safe+1)], persistedState{}
	}
	n.core, n.down = nil, s.random.IntN(400)
	for i := range s.clients {
		if c := &s.clients[i]; c.busy && c.node == place(n.id) {
			c.busy = false // the outcome stays unknown
		}
	}
}

// whole reports whether the leader sees all nodes as voters, so that any one may be lost.
func (s *simulation) whole() bool {
	for _, n := range s.nodes {
		if n.core == nil || !n.core.leads() {
			continue
		}
		current := 0
		for _, id := range n.core.conf.GetVoters() {
			if at := s.nodes[place(id)]; at.id == id && at.core != nil {
				current++
			}
		}
		return current == len(s.nodes) && len(n.core.conf.GetVoters()) == current
	}
	return false
}

// reconfigure makes the leader remove old incarnations and add new ones.
func (s *simulation) reconfigure(n *simNode) {
	change := func(kind raftpb.ConfChangeType, id uint64) {
		_ = n.core.rn.ProposeConfChange(&raftpb.ConfChangeV2{Changes: []*raftpb.ConfChangeSingle{{Type: kind.Enum(), NodeId: new(id)}}})
	}
	there := map[uint64]bool{}
	for _, m := range n.core.members() {
		there[m.ID] = true
		switch {
		case s.nodes[place(m.ID)].id != m.ID:
			change(raftpb.ConfChangeRemoveNode, m.ID)
			return
		case m.Learner && m.Behind < 20:
			change(raftpb.ConfChangeAddNode, m.ID)
			return
		}
	}
	for _, other := range s.nodes {
		if !there[other.id] && other.core != nil {
			change(raftpb.ConfChangeAddLearnerNode, other.id)
		}
	}
}

// operate starts client operations.
func (s *simulation) operate() {
	for i := range s.clients {
		c := &s.clients[i]
		if c.busy || s.random.IntN(10) > 0 || s.calm && s.random.IntN(3) > 0 {
			continue
		}
		c.node = s.random.IntN(len(s.nodes))
		n := s.nodes[c.node]
		if n.core == nil {
			continue
		}
		o := history.Op{Key: fmt.Sprint("k", s.random.IntN(4)), Value: fmt.Sprint(s.random.IntN(5)), Want: fmt.Sprint(s.random.IntN(5))}
		o.Kind = []history.Kind{history.Get, history.Set, history.Incr, history.Swap}[s.random.IntN(4)]
		c.busy, c.op = true, s.history.Begin(i, o, s.step)
		s.begin(n, i, c.op, o)
	}
}

func (s *simulation) begin(n *simNode, client, number int, o history.Op) {
	end := func(reply string, err error) {
		c := &s.clients[client]
		if c.op == number && c.busy {
			c.busy = false
		}
		if err == nil {
			s.history.End(number, content(reply), s.step)
		} else if !errors.Is(err, ErrUnknown) {
			s.history.Undone(number)
		}
	}
	command := args(o.Command()...)
	if o.Kind == history.Get {
		n.core.read(func(err error) {
			c := &keyspace.Call{Args: command, Now: n.space.Clock(), Proto: 2}
			n.space.Execute(keyspace.Lookup([]byte("GET")), c)
			end(string(c.Out), err)
		})
		return
	}
	batch := keyspace.AppendCommand(keyspace.AppendBatch(nil, 0, 0), 0, 2, command)
	n.core.submit(batch, func(replies [][]byte, err error) {
		if err != nil {
			end("", err)
			return
		}
		end(string(replies[0]), nil)
	})
}

// content returns a reply's value, or "" for null.
func content(reply string) string {
	head, rest, _ := strings.Cut(reply, "\r\n")
	if value, bulk := strings.CutSuffix(rest, "\r\n"); bulk {
		return value
	}
	return strings.TrimPrefix(strings.TrimLeft(head, "+:"), "$-1")
}

func args(all ...string) [][]byte {
	out := make([][]byte, len(all))
	for i, a := range all {
		out[i] = []byte(a)
	}
	return out
}

// Client histories under faults are linearizable: no acknowledged write is lost or applied twice,
// and all replicas converge.
func TestHistoriesAreLinearizable(t *testing.T) { simulate(t, 3, false) }

// In a single-replica group, the first read after a crash sees all acknowledged writes.
func TestHistoriesOfOneAreLinearizable(t *testing.T) { simulate(t, 1, false) }

// An in-memory node that crashes forgets its votes and acknowledgements. It returns as a new
// incarnation, which cannot vote until it has caught up. No write may be lost.
func TestHistoriesInMemoryAreLinearizable(t *testing.T) { simulate(t, 3, true) }

// A client whose command times out may retry only if no leader had the command, which is then never
// executed. Otherwise the outcome is unknown.
func TestTimeoutErrorShowsWhetherRetryIsSafe(t *testing.T) {
	s := newSimulation(t, 1, 3, 0)
	s.calm = true
	set := func(n *simNode, key string) (answer error) {
		batch := keyspace.AppendCommand(keyspace.AppendBatch(nil, 0, 0), 0, 2, args("SET", key, "1"))
		n.core.submit(batch, func(_ [][]byte, err error) { answer = err })
		for range timeoutTicks + 1 { // no messages are delivered
			n.core.tick()
			s.work(n)
			s.wire = nil
		}
		return answer
	}
	if err := set(s.nodes[0], "early"); !errors.Is(err, ErrNoLeader) {
		t.Errorf("before there is a leader: %v", err)
	}
	s.run(1000)
	leader := s.nodes[place(s.nodes[0].core.leader)]
	if err := set(leader, "late"); !errors.Is(err, ErrUnknown) {
		t.Errorf("at a leader that has lost the others: %v", err)
	}
	s.run(1000)
	for _, n := range s.nodes {
		if early, late := n.space.Version(0, []byte("early"), 0), n.space.Version(0, []byte("late"), 0); early != 0 || late == 0 {
			t.Errorf("node %d has versions %d and %d", n.id, early, late)
		}
	}
}

func simulate(t *testing.T, nodes int, forgets bool) {
	seeds := []uint64{1, 2, 3, 4, 5, 6}
	if s, err := strconv.ParseUint(os.Getenv("SEED"), 10, 64); err == nil {
		seeds = []uint64{s}
	}
	for _, seed := range seeds {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			s := newSimulation(t, seed, nodes, 6)
			s.forgets = forgets
			s.run(6000)
			s.calm = true
			s.run(3000)
			s.check()
			if t.Failed() {
				t.Logf("replay with SEED=%d go test ./session/group -run '^%s$'", seed, strings.Split(t.Name(), "/")[0])
			}
		})
	}
}

func (s *simulation) check() {
	all, known := s.history.Counts()
	if known < all/3 || known < 200 {
		s.t.Errorf("only %d of %d operations were answered", known, all)
	}
	if err := s.history.Check(); err != nil {
		s.t.Error(err)
	}
	if !s.whole() {
		s.t.Error("a node is no voter")
	}
	leader := s.nodes[0].core.leader
	first := saved(s.t, s.nodes[0].space)
	for _, n := range s.nodes {
		if n.core.leader == raft.None || n.core.leader != leader {
			s.t.Errorf("node %d follows %d, node 1 follows %d", n.id, n.core.leader, leader)
		}
		if n.core.applied == s.nodes[0].core.applied && string(saved(s.t, n.space)) != string(first) {
			s.t.Errorf("node %d differs from node 1 at entry %d", n.id, n.core.applied)
		}
	}
	s.t.Logf("%d operations, %d answered, %d entries", all, known, s.nodes[0].core.applied)
}
