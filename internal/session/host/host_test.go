package host

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/session"
	"github.com/holdfast/holdfast/internal/session/raftgroup"
	"github.com/holdfast/holdfast/internal/session/resp"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// testCluster runs the hosts of several nodes in this process.
type testCluster struct {
	t     *testing.T
	state *store.Store
	dir   string

	mu    sync.Mutex
	hosts map[string]*Host
	addrs map[string]string
	ends  map[string]func()
	conns map[string][]net.Conn // connections to each node; closed when it stops
	apart []string              // two nodes that do not reach each other

	quorumWait map[string]time.Duration // per-node overrides
}

func newTestCluster(t *testing.T) *testCluster {
	state, err := store.Open(t.Context(), mem.New())
	if err != nil {
		t.Fatal(err)
	}
	v := &testCluster{t: t, state: state, dir: t.TempDir(), hosts: map[string]*Host{}, addrs: map[string]string{}, ends: map[string]func(){}, conns: map[string][]net.Conn{}}
	t.Cleanup(func() {
		for id := range v.ends {
			v.stop(id)
		}
	})
	return v
}

func (v *testCluster) put(nouns ...any) {
	v.t.Helper()
	err := v.state.Update(v.t.Context(), func(_ *store.Snapshot, tx *store.Tx) error {
		for _, noun := range nouns {
			tx.Put(noun)
		}
		return nil
	})
	if err != nil {
		v.t.Fatal(err)
	}
}

// dial connects to another host within the process.
func (v *testCluster) dial(from, node, stream string) (net.Conn, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	h := v.hosts[node]
	if h == nil || slices.Contains(v.apart, from) && slices.Contains(v.apart, node) {
		return nil, fmt.Errorf("node %s cannot be reached", node)
	}
	here, there := net.Pipe()
	v.conns[node] = append(v.conns[node], there)
	go func() {
		defer there.Close()
		if stream == PeerStream {
			h.ServePeer(there)
		} else {
			h.ServeClient(there)
		}
	}()
	return here, nil
}

// start starts the host of a node, which may have run before.
func (v *testCluster) start(id string) { v.inherit(id, HandoverState{}) }

// inherit is like start, with state handed over by the previous host.
func (v *testCluster) inherit(id string, estate HandoverState) {
	v.t.Helper()
	if v.addrs[id] == "" {
		v.addrs[id] = fmt.Sprint("127.0.0.1:", testenv.Port(v.t))
	}
	h, err := New(Config{
		Node: id, State: v.state, Dir: filepath.Join(v.dir, id), Listen: v.addrs[id], Inherited: estate,
		Dial: func(_ context.Context, node, stream string) (net.Conn, error) { return v.dial(id, node, stream) },
		Log:  slog.New(slog.NewTextHandler(v.t.Output(), nil)).With("on", id),
	})
	if err != nil {
		v.t.Fatal(err)
	}
	if patience, ok := v.quorumWait[id]; ok {
		h.quorumWait = patience
	}
	ctx, cancel := context.WithCancel(v.t.Context())
	done := make(chan error, 1)
	go func() { done <- h.Run(ctx) }()
	v.mu.Lock()
	v.hosts[id] = h
	v.ends[id] = func() {
		cancel()
		if err := <-done; err != nil {
			v.t.Errorf("host of %s: %v", id, err)
		}
	}
	v.mu.Unlock()
}

func (v *testCluster) stop(id string) {
	v.mu.Lock()
	end := v.ends[id]
	delete(v.hosts, id)
	delete(v.ends, id)
	conns := v.conns[id]
	delete(v.conns, id)
	v.mu.Unlock()
	if end != nil {
		end()
	}
	for _, c := range conns {
		c.Close()
	}
}

// replace replaces a node's host as an upgrade does, handing over sockets and clients.
func (v *testCluster) replace(id string) {
	v.t.Helper()
	var estate HandoverState
	var mu sync.Mutex
	var err error
	if estate.Listening, err = v.hosts[id].Listening(); err != nil {
		v.t.Fatal(err)
	}
	v.hosts[id].Handover(func(b session.ConnState) {
		mu.Lock()
		defer mu.Unlock()
		if b.FD, err = unix.FcntlInt(uintptr(b.FD), unix.F_DUPFD_CLOEXEC, 0); err != nil {
			v.t.Error(err)
		}
		estate.Clients = append(estate.Clients, b)
	})
	v.stop(id)
	v.inherit(id, estate)
}

// do sends one command to a node's host, over a connection of its own, and returns the first line of the reply.
func (v *testCluster) do(id, password string, line ...string) (string, error) {
	conn, err := net.Dial("tcp", v.addrs[id])
	if err != nil {
		return "", err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(20 * time.Second))
	out := resp.AppendArray(fmt.Appendf(nil, "AUTH %s\r\n", password), len(line))
	for _, word := range line {
		out = resp.AppendBulk(out, word)
	}
	if _, err := conn.Write(append(out, "QUIT\r\n"...)); err != nil {
		return "", err
	}
	all, err := io.ReadAll(conn)
	if err != nil {
		return "", err
	}
	if rest, ok := bytes.CutPrefix(all, []byte("+OK\r\n")); ok {
		return strings.TrimSuffix(string(rest), "+OK\r\n"), nil
	}
	return string(all), nil
}

func (v *testCluster) eventually(what string, try func() error) {
	v.t.Helper()
	var err error
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
		if err = try(); err == nil {
			return
		}
	}
	v.t.Fatalf("not within a minute: %s: %v", what, err)
}

// expect repeats a command until it gets the wanted reply. The command must be idempotent.
func (v *testCluster) expect(id string, want string, line ...string) {
	v.t.Helper()
	v.eventually(fmt.Sprint(line, " on ", id), func() error {
		got, err := v.do(id, "secret", line...)
		if err == nil && got != want {
			err = fmt.Errorf("%q, want %q", got, want)
		}
		return err
	})
}

func (v *testCluster) voters(on string, want int) {
	v.t.Helper()
	v.eventually(fmt.Sprint(want, " voters"), func() error {
		v.mu.Lock()
		h := v.hosts[on]
		v.mu.Unlock()
		all, err := h.Statuses(v.t.Context())
		if err != nil || len(all) != 1 || len(all[0].Voters) != want || all[0].Leader == "" {
			return fmt.Errorf("%+v, %v", all, err) //nolint:errorlint // the error may be nil
		}
		return nil
	})
}

var cart = &holdfast.Keyspace{App: "shop", Service: "cart", ID: "c0ffee", Password: "secret"}

func memberNode(id string) []any {
	return []any{&holdfast.Node{ID: id, Name: id, SessionLevel: holdfast.SessionLevel}, &holdfast.NodeStatus{Node: id, Role: holdfast.RoleMember}}
}

// cut partitions two nodes from each other, and heals the previous partition.
func (v *testCluster) cut(a, b string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.apart = []string{a, b}
	for _, c := range slices.Concat(v.conns[a], v.conns[b]) { // the others reconnect
		c.Close()
	}
}

// Whichever node leads, two of the three partitions separate it from a follower.
func TestPartialPartitionBlocksNoClient(t *testing.T) {
	v := newTestCluster(t)
	v.put(cart)
	all := []string{"n1", "n2", "n3"}
	for _, id := range all {
		v.put(memberNode(id)...)
		v.start(id)
	}
	v.voters("n1", 3)
	for i, a := range all {
		b := all[(i+1)%len(all)]
		v.cut(a, b)
		v.expect(a, "+OK\r\n", "SET", "from", a)
		v.expect(b, "$2\r\n"+a+"\r\n", "GET", "from")
	}
}

// A host is replaced while clients connect, disconnect and write. No client is refused or
// disconnected, and each write is applied once.
func TestHostHandover(t *testing.T) {
	v := newTestCluster(t)
	v.put(append(memberNode("n1"), cart)...)
	v.start("n1")
	v.expect("n1", ":0\r\n", "EXISTS", "a")
	for _, id := range []string{"n2", "n3"} { // in the first round at least one of three nodes leads, and at least one does not
		v.put(memberNode(id)...)
		v.start(id)
	}
	v.voters("n1", 3)
	ctx, cancel := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	var written atomic.Int64
	for _, id := range []string{"n1", "n2", "n3"} {
		clients.Go(func() {
			conn, err := net.Dial("tcp", v.addrs[id])
			if err != nil {
				t.Error(err)
				return
			}
			defer conn.Close()
			in := bufio.NewReader(conn)
			for words := "AUTH secret"; ctx.Err() == nil; words = "INCR n" {
				fmt.Fprintf(conn, "%s\r\n", words)
				if reply, err := in.ReadString('\n'); err != nil || reply[0] == '-' {
					t.Errorf("%s on %s: %q, %v", words, id, reply, err)
					return
				}
				if words == "INCR n" {
					written.Add(1)
				}
			}
		})
		clients.Go(func() {
			for ctx.Err() == nil {
				if reply, err := v.do(id, "secret", "GET", "n"); err != nil || reply[0] != '$' {
					t.Errorf("a new client on %s: %q, %v", id, reply, err)
					return
				}
			}
		})
	}
	for _, id := range []string{"n1", "n2", "n3"} {
		before := written.Load()
		v.eventually("clients write", func() error {
			if written.Load() < before+20 {
				return fmt.Errorf("%d", written.Load())
			}
			return nil
		})
		v.replace(id)
		v.voters(id, 3)
	}
	cancel()
	clients.Wait()
	n := fmt.Sprint(written.Load())
	v.expect("n2", fmt.Sprintf("$%d\r\n%s\r\n", len(n), n), "GET", "n")
}

// A full disk either fails a snapshot while the preallocated log still accepts writes, or fails the
// log and stops the replica. In both cases the replica resumes once there is space, and keeps all
// acknowledged writes after a restart.
func TestAReplicaComesBackAfterItsDiskWasFull(t *testing.T) {
	testenv.Root(t)
	// Writes are 0.5 MiB each. A segment has 32 MiB and is prepared 16 MiB ahead; a snapshot is due after 64 MiB.
	t.Run("log", func(t *testing.T) { fillDisk(t, 1, 50) })
	t.Run("snapshot", func(t *testing.T) { fillDisk(t, 127, 150) })
}

// fillDisk fills the disk after the given number of writes, and keeps writing until one fails. That
// must not happen before the given minimum.
func fillDisk(t *testing.T, after, least int) {
	v := newTestCluster(t)
	disk := filepath.Join(v.dir, "n1")
	if err := os.MkdirAll(disk, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mount("tmpfs", disk, "tmpfs", 0, "size=140m"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		v.stop("n1")
		if err := unix.Unmount(disk, 0); err != nil {
			t.Error(err)
		}
	})
	v.put(&holdfast.Node{ID: "n1", Name: "n1"}, cart)
	v.start("n1")
	v.expect("n1", "+OK\r\n", "SET", "a", "one")
	filler := filepath.Join(disk, "filler")
	large, acked := strings.Repeat("x", 1<<19), 0
	for ; acked < 300; acked++ {
		if acked == after {
			if err := os.WriteFile(filler, make([]byte, 140<<20), 0o600); !errors.Is(err, unix.ENOSPC) {
				t.Fatalf("fill the disk: %v", err)
			}
		}
		// The state stays smaller than the snapshot's write buffer.
		if reply, err := v.do("n1", "secret", "MSET", "large", large, fmt.Sprint("k", acked), "1"); err != nil || reply != "+OK\r\n" {
			break
		}
	}
	if acked < least || acked == 300 {
		t.Fatalf("%d writes were acknowledged", acked)
	}
	if err := os.Remove(filler); err != nil {
		t.Fatal(err)
	}
	v.expect("n1", "+OK\r\n", "SET", "b", "two")
	v.stop("n1")
	v.start("n1")
	v.expect("n1", ":3\r\n", "EXISTS", "a", "b", fmt.Sprint("k", acked-1))
}

// A silent connection to a peer is replaced.
func TestSilentPeerIsRedialed(t *testing.T) {
	calls := make(chan net.Conn)
	l := newLink("n1", func(context.Context, string, string) (net.Conn, error) {
		here, there := net.Pipe()
		calls <- there
		return here, nil
	}, slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	n2 := replicaOf("n2")
	p := &peer{node: "n2", wake: make(chan struct{}, 1)}
	l.peers[n2>>incarnationBits] = p
	go l.serve(ctx, p)
	silent := <-calls
	defer silent.Close()
	if _, err := silent.Write([]byte{1}); err != nil {
		t.Fatal(err)
	}
	again := <-calls
	defer again.Close()
	go sendHeartbeats(ctx, again)
	for deadline := time.Now().Add(time.Minute); !l.connected(n2); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("it is not connected")
		}
	}
	transport{l, "c0ffee"}.Send(n2, []*raftpb.Message{{To: new(n2)}})
	frame, err := readFrame(bufio.NewReader(again), nil)
	if err != nil {
		t.Fatal(err)
	}
	if id, all, err := parseFrame(frame); err != nil || id != "c0ffee" || len(all) != 1 {
		t.Errorf("%q, %v, %v", id, all, err)
	}
}

// One node stores the sessions, two more join it, and a fourth only relays. Then the first is lost.
func TestNodesJoinAndOneFails(t *testing.T) {
	v := newTestCluster(t)
	v.put(append(memberNode("n1"), cart)...)
	v.start("n1")
	v.expect("n1", "+OK\r\n", "SET", "a", "one")
	for _, id := range []string{"n2", "n3"} {
		v.put(memberNode(id)...)
		v.start(id)
	}
	v.voters("n1", 3)
	v.expect("n3", "$3\r\none\r\n", "GET", "a")
	v.put(&holdfast.Node{ID: "n4", Name: "n4"})
	v.start("n4")
	v.expect("n4", "+OK\r\n", "SET", "b", "two")
	if got, err := v.do("n4", "wrong", "GET", "a"); err != nil || !strings.HasPrefix(got, "-WRONGPASS") {
		t.Errorf("with another password: %q, %v", got, err)
	}
	v.stop("n1")
	for _, id := range []string{"n2", "n3", "n4"} {
		v.expect(id, "$3\r\none\r\n", "GET", "a")
		v.expect(id, "$3\r\ntwo\r\n", "GET", "b")
	}
	v.expect("n2", "+OK\r\n", "SET", "n", "1")
	v.start("n1")
	v.expect("n1", "$1\r\n1\r\n", "GET", "n")
}

// Three nodes store sessions in memory. One or two may restart at once. If all restart, an event
// reports the loss and the keyspace continues empty.
func TestSessionsInMemory(t *testing.T) {
	v := newTestCluster(t)
	inMemory := *cart
	inMemory.InMemory = true
	nodes := []string{"n1", "n2", "n3"}
	v.put(&inMemory)
	for _, id := range nodes {
		v.put(memberNode(id)...)
		v.start(id)
	}
	restart := func(ids ...string) {
		for _, id := range ids {
			v.stop(id)
		}
		for _, id := range ids {
			v.start(id)
		}
	}
	events := func(want int) {
		t.Helper()
		n := 0
		for _, e := range v.state.Snapshot().Events.All("") {
			if e.Type == holdfast.SessionsLost {
				t.Log(e.Message)
				n++
			}
		}
		if n != want {
			t.Errorf("%d losses were told of, want %d", n, want)
		}
	}
	v.voters("n2", 3)
	v.expect("n1", "+OK\r\n", "SET", "a", "one")
	for i, id := range nodes {
		restart(id)
		v.expect(id, "$3\r\none\r\n", "GET", "a")
		v.voters(nodes[(i+1)%3], 3)
		v.expect(id, "+OK\r\n", "SET", "last", id)
	}
	events(0)
	v.expect("n2", "$2\r\nn3\r\n", "GET", "last") // n2 now has the write
	restart("n1", "n3")
	v.expect("n3", "$2\r\nn3\r\n", "GET", "last")
	v.expect("n3", "+OK\r\n", "SET", "last", "none")
	v.voters("n1", 3)
	events(1)
	restart(nodes...)
	for _, id := range nodes {
		v.expect(id, "$-1\r\n", "GET", "a")
	}
	events(2)
	if left, _ := filepath.Glob(filepath.Join(v.dir, "*", "*")); len(left) > 0 {
		t.Errorf("on the disk there is %v", left)
	}
}

// Acknowledged writes survive a restart. Deleting the service deletes its sessions.
func TestSingleNodeRestartAndServiceRemoval(t *testing.T) {
	v := newTestCluster(t)
	v.put(&holdfast.Node{ID: "n1", Name: "n1"}, cart)
	v.start("n1")
	v.expect("n1", "+OK\r\n", "SET", "a", "one")
	v.stop("n1")
	v.start("n1")
	v.expect("n1", "$3\r\none\r\n", "GET", "a")
	err := v.state.Update(t.Context(), func(_ *store.Snapshot, tx *store.Tx) error { tx.Delete(cart); return nil })
	if err != nil {
		t.Fatal(err)
	}
	v.eventually("the password is good for nothing", func() error {
		if got, err := v.do("n1", "secret", "GET", "a"); err != nil || !strings.HasPrefix(got, "-WRONGPASS") {
			return fmt.Errorf("%q, %v", got, err) //nolint:errorlint // the error may be nil
		}
		return nil
	})
	v.eventually("its files are gone", func() error {
		if left, _ := filepath.Glob(filepath.Join(v.dir, "n1", "*")); len(left) > 0 {
			return fmt.Errorf("%v", left)
		}
		return nil
	})
	v.put(&holdfast.Keyspace{App: "shop", Service: "cart", ID: "cafe", Password: "secret"})
	v.expect("n1", "$-1\r\n", "GET", "a")
}

func TestRebalanceTarget(t *testing.T) {
	for _, tc := range []struct {
		a, b, c int
		want    string
	}{{3, 0, 1, "b"}, {2, 1, 0, "c"}, {2, 1, 1, ""}, {1, 0, 0, ""}, {0, 5, 5, ""}, {6, 9, 4, "c"}} {
		if got := rebalanceTarget("a", []string{"a", "b", "c"}, map[string]int{"a": tc.a, "b": tc.b, "c": tc.c}); got != tc.want {
			t.Errorf("%+v: %q", tc, got)
		}
	}
	if got := rebalanceTarget("a", nil, map[string]int{"a": 9}); got != "" {
		t.Errorf("alone: %q", got)
	}
	if got := rebalanceTarget("a", []string{"b", "c"}, map[string]int{"a": 1, "b": 2, "c": 1}); got != "c" {
		t.Errorf("to lead nothing: %q", got)
	}
}

// The node that bootstraps all keyspaces does not keep leading them all. A node that is drained or
// yields leads none.
func TestLeadersAreBalanced(t *testing.T) {
	v := newTestCluster(t)
	for i := range 3 {
		s := *cart
		s.Service, s.ID, s.Password = fmt.Sprint("cart", i), fmt.Sprint("c0ffee", i), fmt.Sprint("secret", i)
		v.put(&s)
	}
	for _, id := range []string{"n1", "n2", "n3"} {
		v.put(memberNode(id)...)
		v.start(id)
	}
	leads := func(want map[string]int) error {
		all, err := v.hosts["n2"].Statuses(t.Context())
		if err != nil {
			return err
		}
		got := map[string]int{}
		for _, s := range all {
			got[s.Leader]++
		}
		if !maps.Equal(got, want) {
			return fmt.Errorf("%v", got)
		}
		return nil
	}
	v.eventually("a leader on each node", func() error { return leads(map[string]int{"n1": 1, "n2": 1, "n3": 1}) })
	v.put(&holdfast.NodeStatus{Node: "n1", Role: holdfast.RoleMember, Drained: true})
	v.eventually("none on n1", func() error {
		v.hosts["n3"].Yield() // it soon regains one
		return leads(map[string]int{"n2": 3})
	})
}

func TestNextChange(t *testing.T) {
	nodes := nodes{}
	for _, id := range []string{"a", "b", "c", "d", "e"} {
		nodes[replicaOf(id)>>incarnationBits] = id
	}
	voter := func(ids ...string) (all []raftgroup.Member) {
		for _, id := range ids {
			all = append(all, raftgroup.Member{ID: replicaOf(id)})
		}
		return all
	}
	learner := func(id string, behind uint64) raftgroup.Member {
		return raftgroup.Member{ID: replicaOf(id), Learner: true, Behind: behind}
	}
	replica := func(node string) uint64 {
		if node == "e" {
			return replicaOf(node) + 1 // its previous incarnation has lost its state
		}
		return replicaOf(node)
	}
	down := func(ids ...string) func(uint64) bool {
		return func(replica uint64) bool {
			for _, id := range ids {
				if replicaOf(id) == replica {
					return false
				}
			}
			return true
		}
	}
	add, vote, remove := raftpb.ConfChangeAddLearnerNode, raftpb.ConfChangeAddNode, raftpb.ConfChangeRemoveNode
	for name, tc := range map[string]struct {
		hosts     string
		all       []raftgroup.Member
		connected func(uint64) bool
		want      string
	}{
		"as it is to be":                 {"abc", voter("a", "b", "c"), down(), ""},
		"alone":                          {"a", voter("a"), down(), ""},
		"one is to come":                 {"abc", voter("a", "b"), down(), fmt.Sprint(add, "c")},
		"one to come is away":            {"abc", voter("a", "b"), down("c"), ""},
		"one has the state":              {"abc", append(voter("a", "b"), learner("c", 5)), down(), fmt.Sprint(vote, "c")},
		"one has not":                    {"abc", append(voter("a", "b"), learner("c", 5000)), down(), ""},
		"one is to go":                   {"abc", voter("a", "b", "c", "d"), down(), fmt.Sprint(remove, "d")},
		"one is to go, after another":    {"abc", voter("a", "b", "d"), down("c"), ""},
		"one is to go, and is needed":    {"ab", voter("a", "b", "c"), down("b"), ""},
		"one has forgotten":              {"abe", voter("a", "b", "e"), down("e"), fmt.Sprint(remove, "e")},
		"one is gone from the cluster":   {"abc", append(voter("a", "b"), raftgroup.Member{ID: 5}), down("c"), fmt.Sprint(remove, "5")},
		"the leader is to go":            {"bcd", voter("a", "b", "c", "d"), down("b"), "hand off c"},
		"the leader is to go, with none": {"bcd", voter("a", "b", "c", "d"), down("b", "c", "d"), ""},
		"a voter that is away stays":     {"abc", voter("a", "b", "c"), down("b", "c"), ""},
	} {
		t.Run(name, func(t *testing.T) {
			got := ""
			if c := nextChange("a", strings.Split(tc.hosts, ""), nodes, replica, tc.all, tc.connected); c != nil {
				who, there := nodes.of(c.replica)
				if !there {
					who = fmt.Sprint(c.replica)
				}
				if got = fmt.Sprint(c.kind, who); c.handOff {
					got = "hand off " + who
				}
			}
			if got != tc.want {
				t.Errorf("%q, want %q", got, tc.want)
			}
		})
	}
}

func FuzzFrame(f *testing.F) {
	frame, err := appendFrame(nil, "c0ffee", []*raftpb.Message{{Type: raftpb.MsgHeartbeat.Enum(), To: new(uint64(2))}, {}})
	if err != nil {
		f.Fatal(err)
	}
	f.Add(frame[4:])
	f.Add([]byte{})
	f.Add([]byte{0, 0, 0, 0, 9})
	f.Fuzz(func(t *testing.T, p []byte) {
		id, messages, err := parseFrame(p)
		if err != nil {
			return
		}
		again, err := appendFrame(nil, id, messages)
		if err != nil {
			t.Fatal(err)
		}
		if same, all, err := parseFrame(again[4:]); err != nil || same != id || len(all) != len(messages) {
			t.Errorf("%q, %d messages, %v", same, len(all), err)
		}
	})
}

// A node that is down counts, and a node of level 1 keeps the commands of that level available.
func TestLacksLevel(t *testing.T) {
	v, h := newTestCluster(t), &Host{cfg: Config{Node: "n1"}}
	incarnations := &holdfast.Incarnations{ByNode: map[string]uint64{"n1": 1, "n2": 2}}
	for level, want := range map[int][2]bool{0: {true, true}, 1: {false, true}, holdfast.SessionLevel: {false, false}} {
		v.put(&holdfast.Node{ID: "n2", Name: "n2", SessionLevel: level})
		snap := v.state.Snapshot()
		if got := [2]bool{h.lacks(queueLevel, snap, incarnations), h.lacks(skewLevel, snap, incarnations)}; got != want {
			t.Errorf("level %d lacks queues and skew: %v, want %v", level, got, want)
		}
	}
}

func TestAnAppsKeyspacesShareTheDefaultLimit(t *testing.T) {
	records := []any{&holdfast.Node{ID: "n1", MemBytes: 4000}, &holdfast.Keyspace{App: "shop2", Service: "web"}}
	for _, service := range []string{"a", "b", "c", "d"} {
		records = append(records, &holdfast.Keyspace{App: "shop", Service: service})
	}
	snap := store.NewSnapshot(1, records...)
	for _, c := range []struct {
		app           string
		stated, limit int64
	}{{"shop", 0, 250}, {"shop", 900, 900}, {"shop2", 0, 1000}} {
		if got := Limits(snap, c.app, &holdfast.Sessions{MaxBytes: c.stated}).Bytes; got != c.limit {
			t.Errorf("%+v: the limit is %d", c, got)
		}
	}
}
