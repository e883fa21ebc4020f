package raftgroup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/wal"
)

// cluster is the groups of nodes in one process.
type cluster struct {
	mu     sync.Mutex
	groups map[uint64]*Group
	spaces map[uint64]*keyspace.Space
	dir    string
	sent   func(*raftpb.Message) // called with mu held, unless nil
}

func newCluster(t *testing.T, dir string, ids ...uint64) *cluster {
	t.Helper()
	c := &cluster{groups: map[uint64]*Group{}, spaces: map[uint64]*keyspace.Space{}, dir: dir}
	for _, id := range ids {
		c.start(t, id, ids)
	}
	return c
}

func (c *cluster) start(t *testing.T, id uint64, voters []uint64) *Group {
	t.Helper()
	space := keyspace.New(1, keyspace.Limits{}, keyspace.Hooks{})
	dir := ""
	if c.dir != "" {
		dir = filepath.Join(c.dir, fmt.Sprint(id))
	}
	g, err := Start(Config{ID: id, Voters: voters, Dir: dir, Space: space, Transport: c, Tick: 20 * time.Millisecond, CompactBytes: 64 << 10})
	if err != nil {
		t.Fatal(err)
	}
	c.mu.Lock()
	c.groups[id], c.spaces[id] = g, space
	c.mu.Unlock()
	t.Cleanup(func() { _ = g.Close() })
	return g
}

// SendSnapshot implements Transport.
func (c *cluster) SendSnapshot(_ context.Context, node uint64, m *raftpb.Message, save func(io.Writer) error) error {
	var data bytes.Buffer
	if err := save(&data); err != nil {
		return err
	}
	m.Snapshot.Data = data.Bytes()
	c.Send(node, []*raftpb.Message{m})
	return nil
}

// Send implements Transport.
func (c *cluster) Send(node uint64, messages []*raftpb.Message) {
	c.mu.Lock()
	g := c.groups[node]
	for _, m := range messages {
		if c.sent != nil {
			c.sent(m)
		}
	}
	c.mu.Unlock()
	if g == nil {
		return
	}
	var all []*raftpb.Message
	for _, m := range messages {
		all = append(all, clone(m))
	}
	g.Step(all)
}

func (c *cluster) stop(t *testing.T, id uint64) {
	t.Helper()
	c.mu.Lock()
	g := c.groups[id]
	delete(c.groups, id)
	c.mu.Unlock()
	if err := g.Close(); err != nil {
		t.Error(err)
	}
}

// do executes a command and returns its reply.
func do(g *Group, line ...string) (string, error) {
	reply := make(chan string, 1)
	failed := make(chan error, 1)
	batch := keyspace.AppendCommand(keyspace.AppendBatch(nil, 0, 0), 0, 2, args(line...))
	g.Submit(batch, func(replies [][]byte, err error) {
		if err != nil {
			failed <- err
			return
		}
		reply <- string(replies[0])
	})
	select {
	case r := <-reply:
		return r, nil
	case err := <-failed:
		return "", err
	case <-time.After(time.Minute):
		return "", errors.New("no answer")
	}
}

// must is like do, but retries while there is no leader.
func must(t *testing.T, g *Group, line ...string) string {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); ; {
		reply, err := do(g, line...)
		if err == nil {
			return reply
		}
		if time.Now().After(deadline) {
			t.Fatalf("%q: %v", line, err)
		}
	}
}

func get(t *testing.T, g *Group, space *keyspace.Space, key string) string {
	t.Helper()
	fresh := make(chan error, 1)
	g.Read(func(err error) { fresh <- err })
	select {
	case err := <-fresh:
		if err != nil {
			t.Fatalf("read: %v", err)
		}
	case <-time.After(time.Minute):
		t.Fatal("read: no answer")
	}
	space.Lock()
	defer space.Unlock()
	c := &keyspace.Call{Args: args("GET", key), Proto: 2}
	space.Execute(keyspace.Lookup([]byte("GET")), c)
	return string(c.Out)
}

func TestRestartKeepsAcknowledgedWrites(t *testing.T) {
	c := newCluster(t, t.TempDir(), 1)
	n := 0
	for round := range 3 {
		g := c.groups[1]
		for range 400 { // enough to trigger compaction
			n++
			if got := must(t, g, "INCR", "n"); got != fmt.Sprintf(":%d\r\n", n) {
				t.Fatalf("round %d: %q, want %d", round, got, n)
			}
			must(t, g, "SET", fmt.Sprint("k", n), "some value that is long enough to fill the log soon, some value that is long enough")
		}
		c.stop(t, 1)
		g = c.start(t, 1, []uint64{1})
		if got, want := get(t, g, c.spaces[1], "n"), fmt.Sprintf("$%d\r\n%d\r\n", len(fmt.Sprint(n)), n); got != want {
			t.Fatalf("round %d: %q, want %q", round, got, want)
		}
	}
	if segments, _ := filepath.Glob(filepath.Join(c.dir, "1", "log", "*.wal")); len(segments) > 2 {
		t.Errorf("%d segments are left", len(segments))
	}
}

func TestADamagedSnapshotIsRefused(t *testing.T) {
	c := newCluster(t, t.TempDir(), 1)
	must(t, c.groups[1], "SET", "a", "b")
	c.stop(t, 1)
	path := filepath.Join(c.dir, "1", snapshotName)
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	data[len(data)-5] ^= 1
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
	cfg := Config{ID: 1, Voters: []uint64{1}, Dir: filepath.Join(c.dir, "1"), Space: keyspace.New(1, keyspace.Limits{}, keyspace.Hooks{})}
	if g, err := Start(cfg); err == nil {
		g.Close()
		t.Fatal("it started")
	}
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if _, err := Start(cfg); !errors.Is(err, wal.ErrCorrupt) {
		t.Errorf("without its snapshot: %v", err)
	}
}

func waitFor(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !ok(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("%s: not within a minute", what)
		}
	}
}

func (c *cluster) leader(t *testing.T) uint64 {
	t.Helper()
	var at uint64
	waitFor(t, "a leader", func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		for id, g := range c.groups {
			if g.Leads() {
				at = id
			}
		}
		return at != 0
	})
	return at
}

// With three nodes, any can serve, one may die, and one that was down long enough gets a snapshot.
func TestThreeNodes(t *testing.T) {
	for _, durable := range []bool{true, false} {
		t.Run(fmt.Sprint("durable=", durable), func(t *testing.T) {
			dir := ""
			if durable {
				dir = t.TempDir()
			}
			c := newCluster(t, dir, 1, 2, 3)
			old := c.leader(t)
			for id, g := range c.groups {
				must(t, g, "SET", "a", fmt.Sprint(id))
				for other, h := range c.groups {
					if got := get(t, h, c.spaces[other], "a"); got != fmt.Sprintf("$1\r\n%d\r\n", id) {
						t.Errorf("written on %d, read on %d: %q", id, other, got)
					}
				}
			}
			c.stop(t, old)
			next := c.leader(t)
			if next == old {
				t.Fatal("a dead node leads")
			}
			for i := range 1500 { // until the log is compacted
				must(t, c.groups[next], "SET", fmt.Sprint("k", i), "some value that is long enough to fill the log soon")
			}
			if !durable {
				return // a node that lost its log must not return with the same ID
			}
			g := c.start(t, old, []uint64{1, 2, 3})
			if got := get(t, g, c.spaces[old], "k1499"); got[0] != '$' || got[1] == '-' {
				t.Errorf("the node that came back has %q", got)
			}
		})
	}
}

// handOff transfers leadership. It retries, because a replica that does not yet know it is a voter
// ignores the request.
func (c *cluster) handOff(t *testing.T, to uint64) {
	t.Helper()
	waitFor(t, "the hand-off", func() bool {
		if c.groups[to].Leads() {
			return true
		}
		c.groups[c.leader(t)].HandOff(to)
		return false
	})
}

// Leadership is transferred while a client writes. -v shows the resulting delay.
func TestHandOff(t *testing.T) {
	c := newCluster(t, "", 1, 2, 3)
	must(t, c.groups[1], "SET", "n", "0") // wait out the initial election
	var gap, longest atomic.Int64
	writes, end := 0, make(chan struct{})
	written := make(chan struct{})
	go func() {
		defer close(written)
		for begin := time.Now(); ; {
			select {
			case <-end:
				return
			default:
			}
			if _, err := do(c.groups[uint64(writes%3+1)], "SET", "n", fmt.Sprint(writes+1)); err == nil {
				writes++
				gap.Store(max(gap.Load(), int64(time.Since(begin))))
				begin = time.Now()
			}
		}
	}()
	for range 5 {
		old := c.leader(t)
		next := old%3 + 1
		gap.Store(0)
		c.handOff(t, next)
		waitFor(t, "a write", func() bool { return gap.Load() > 0 })
		longest.Store(max(longest.Load(), gap.Load()))
	}
	close(end)
	<-written
	if want := fmt.Sprintf("$%d\r\n%d\r\n", len(fmt.Sprint(writes)), writes); get(t, c.groups[1], c.spaces[1], "n") != want {
		t.Errorf("after %d writes it is not %q", writes, want)
	}
	t.Logf("%d writes; the longest took %s", writes, time.Duration(longest.Load()).Round(10*time.Microsecond))
}

// A node joins as a learner, becomes a voter, and another leaves.
func TestMembersChange(t *testing.T) {
	c := newCluster(t, t.TempDir(), 1)
	must(t, c.groups[1], "SET", "a", "b")
	members := func(want string) func() bool {
		return func() bool {
			got := make(chan string, 1)
			c.groups[1].Members(func(all []Member) {
				var voters, learners []uint64
				for _, m := range all {
					if m.Learner {
						learners = append(learners, m.ID)
					} else {
						voters = append(voters, m.ID)
					}
				}
				got <- fmt.Sprint(voters, learners)
			})
			return <-got == want
		}
	}
	c.start(t, 2, nil)
	c.groups[1].Change(raftpb.ConfChangeAddLearnerNode, 2)
	waitFor(t, "a learner", members("[1] [2]"))
	if got := get(t, c.groups[2], c.spaces[2], "a"); got != "$1\r\nb\r\n" {
		t.Errorf("the learner has %q", got)
	}
	c.groups[1].Change(raftpb.ConfChangeAddNode, 2)
	waitFor(t, "a voter", members("[1 2] []"))
	c.handOff(t, 2)
	c.groups[2].Change(raftpb.ConfChangeRemoveNode, 1)
	waitFor(t, "one voter", func() bool { return c.groups[2].Fresh() })
	must(t, c.groups[2], "SET", "a", "c")
}

// Messages for a node's previous incarnation must not reach its successor.
func TestMessagesForOldIncarnationAreIgnored(t *testing.T) {
	c := newCluster(t, "", 1)
	fresh := c.start(t, 2, nil)
	fresh.Step([]*raftpb.Message{{
		Type: raftpb.MsgHeartbeat.Enum(), To: new(uint64(3)), From: new(uint64(1)), Term: new(uint64(2)), Commit: new(uint64(26)),
	}})
	members := make(chan []Member, 1)
	fresh.Members(func(all []Member) { members <- all })
	if <-members; fresh.Leader() != 0 {
		t.Error("it follows who leads another")
	}
}

func TestSealedReplicaAppliesUncommittedEntries(t *testing.T) {
	c := newCluster(t, "", 1)
	space := keyspace.New(1, keyspace.Limits{}, keyspace.Hooks{})
	g, err := Start(Config{ID: 2, Voters: []uint64{2, 3}, Space: space, Transport: c, Tick: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close()
	appendEntry := func(index uint64) {
		set := keyspace.AppendCommand(keyspace.AppendBatch(nil, 7, index-1), 0, 2, args("SET", fmt.Sprint(index), "v"))
		g.Step([]*raftpb.Message{{
			Type: raftpb.MsgApp.Enum(), From: new(uint64(3)), To: new(uint64(2)), Term: new(uint64(2)),
			LogTerm: new(index - 1), Index: new(index - 1), Commit: new(uint64(1)),
			Entries: []*raftpb.Entry{{Term: new(uint64(2)), Index: new(index), Data: set}},
		}})
	}
	appendEntry(2)
	for deadline := time.Now().Add(time.Minute); g.Leader() == 0 && time.Now().Before(deadline); {
		time.Sleep(time.Millisecond) // polling
	}
	for range 2 {
		if term, index, err := g.Seal(); term != 2 || index != 2 || err != nil {
			t.Fatalf("the log ends at term %d, index %d: %v", term, index, err)
		}
		if err := g.ApplyLog(); err != nil || space.Usage().Keys != 1 {
			t.Fatalf("%d keys, %v", space.Usage().Keys, err)
		}
		appendEntry(3)
	}
}

func logBytes(t *testing.T, mem *raft.MemoryStorage) (n int64) {
	t.Helper()
	first, _ := mem.FirstIndex()
	last, _ := mem.LastIndex()
	entries, err := mem.Entries(first, last+1, math.MaxUint64)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		n += sizeOf(e)
	}
	return n
}

func TestTheLogIsBoundedInBytes(t *testing.T) {
	const size = 256 << 10
	dir := t.TempDir()
	g, err := Start(Config{ID: 1, Voters: []uint64{1}, Dir: dir, Space: keyspace.New(1, keyspace.Limits{}, keyspace.Hooks{}), CompactBytes: 4 * size, segment: 2 * size})
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close()
	for range 40 {
		must(t, g, "SET", "a", strings.Repeat("x", size))
		for cutting := make(chan bool, 1); g.post(func() { cutting <- g.compacting }) && <-cutting; {
			time.Sleep(time.Millisecond) // polling
		}
	}
	if err := g.Close(); err != nil {
		t.Fatal(err)
	}
	var onDisk int64
	files, _ := filepath.Glob(filepath.Join(dir, logName, "*"))
	for _, path := range files {
		if info, err := os.Stat(path); err == nil {
			onDisk += info.Size()
		}
	}
	if inMemory := logBytes(t, g.core.mem); inMemory > 3*size || onDisk == 0 || onDisk > 16*size {
		t.Errorf("after 40 writes of %d bytes the log has %d in memory and %d on disk", size, inMemory, onDisk)
	}
}

// The follower answers heartbeats and stores nothing, so the leader proposes the same batch again and again.
func TestTheUncommittedLogIsBoundedInBytes(t *testing.T) {
	mem := raft.NewMemoryStorage()
	if err := mem.ApplySnapshot(&raftpb.Snapshot{Metadata: initialSnapshot([]uint64{1, 2})}); err != nil {
		t.Fatal(err)
	}
	c, err := newCore(1, 1, keyspace.New(1, keyspace.Limits{}, keyspace.Hooks{}), mem, &clock{wall: func() int64 { return 1 }, monotonic: func() int64 { return 1 }}, raftLog{slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	c.clock.known = true // as after an earlier leader; otherwise it would propose nothing before its first commit
	answers := map[raftpb.MessageType]raftpb.MessageType{
		raftpb.MsgPreVote: raftpb.MsgPreVoteResp, raftpb.MsgVote: raftpb.MsgVoteResp, raftpb.MsgHeartbeat: raftpb.MsgHeartbeatResp,
	}
	run := func(ticks int) {
		for range ticks {
			c.tick()
			err := c.work()
			for _, m := range c.write {
				err = errors.Join(err, c.stored(m))
			}
			if err != nil {
				t.Fatal(err)
			}
			for _, m := range c.send {
				if answer, ok := answers[m.GetType()]; ok {
					_ = c.step(&raftpb.Message{Type: answer.Enum(), From: m.To, To: m.From, Term: m.Term})
				}
			}
			c.send, c.write = nil, nil
		}
	}
	run(4 * electionTicks)
	const size = maxUncommitted / 8
	c.submit(keyspace.AppendCommand(keyspace.AppendBatch(nil, 0, 0), 0, 2, args("SET", "a", strings.Repeat("x", size))), func([][]byte, error) {})
	run(8 * timeoutTicks)
	if got := logBytes(t, mem); !c.leads() || got < size || got > maxUncommitted {
		t.Errorf("the log has %d MiB; leads: %v", got>>20, c.leads())
	}
}
