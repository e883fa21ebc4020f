package host

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/raftgroup"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// withCart starts members that all have the key "a". The test runs in parallel with others.
func withCart(t *testing.T, ids ...string) *testCluster {
	t.Parallel()
	v := newTestCluster(t)
	v.put(cart)
	v.join(ids...)
	v.expect(ids[0], "+OK\r\n", "SET", "a", "one")
	v.settled(ids...)
	return v
}

func (v *testCluster) join(ids ...string) {
	for _, id := range ids {
		v.put(memberNode(id)...)
		v.start(id)
	}
}

func (v *testCluster) demote(id string) {
	v.put(&holdfast.NodeStatus{Node: id, Role: holdfast.RoleWorker})
}

func (v *testCluster) files(id, pattern string) []string {
	all, _ := filepath.Glob(filepath.Join(v.dir, id, cart.ID, pattern))
	return all
}

// settled waits until these nodes are the voters, no other running node has files, and every running node reads "a" and writes.
func (v *testCluster) settled(ids ...string) {
	v.t.Helper()
	for _, id := range ids {
		v.voters(id, len(ids))
	}
	v.eventually(fmt.Sprint("replicas on ", ids), func() error {
		if got := v.state.Snapshot().SessionVoters("shop/cart"); !slices.Equal(got, ids) {
			return fmt.Errorf("the voters are %v", got)
		}
		for id := range v.hosts {
			dirs := slices.DeleteFunc(v.files(id, "*"), func(dir string) bool { return filepath.Ext(dir) == orphan })
			if len(dirs) > 1 || (len(dirs) == 1) != slices.Contains(ids, id) {
				return fmt.Errorf("%s has %v", id, dirs)
			}
		}
		return nil
	})
	for id := range v.hosts {
		v.expect(id, "$3\r\none\r\n", "GET", "a")
		v.expect(id, "+OK\r\n", "SET", "from", id)
	}
}

// orphans checks how many directories the nodes have set aside.
func (v *testCluster) orphans(want int) {
	v.t.Helper()
	if got := v.files("*", "*"+orphan); len(got) != want {
		v.t.Errorf("set aside %v, want %d", got, want)
	}
}

func (v *testCluster) losses(want ...string) {
	v.t.Helper()
	var got []string
	for _, e := range v.state.Snapshot().Events.All("") {
		if e.Type == holdfast.SessionsLost {
			got = append(got, strings.TrimPrefix(e.Message, "sessions of cart: "))
		}
	}
	if !slices.Equal(got, want) {
		v.t.Errorf("events %q, want %q", got, want)
	}
}

// damage stops a node, applies harm to the files that match, and starts it again.
func (v *testCluster) damage(id, pattern string, harm func(string) error) {
	v.t.Helper()
	v.stop(id)
	if err := harm(v.files(id, pattern)[0]); err != nil {
		v.t.Fatal(err)
	}
	v.start(id)
}

func truncate(path string) error { return os.Truncate(path, 0) }

func TestMembersAreDemotedUntilTheClusterHasMoved(t *testing.T) {
	v := withCart(t, "n1", "n2", "n3")
	v.demote("n3")
	v.settled("n1", "n2")
	v.demote("n2")
	v.settled("n1")
	v.put(append(memberNode("n4"), &holdfast.NodeStatus{Node: "n1", Role: holdfast.RoleWorker})...)
	v.start("n4")
	v.settled("n4")
	v.orphans(0)
	v.losses()
}

func TestAMemberIsReplacedWhileItIsOff(t *testing.T) {
	v := withCart(t, "n1", "n2", "n3")
	v.stop("n1")
	v.demote("n1")
	v.join("n4")
	v.settled("n2", "n3", "n4")
	v.start("n1")
	v.settled("n2", "n3", "n4")
	v.orphans(0)
	v.losses()
}

func TestDeadMemberDoesNotBlockBootstrap(t *testing.T) {
	v := newTestCluster(t)
	v.put(append(memberNode("n1"), cart)...)
	v.join("n2")
	v.expect("n2", "+OK\r\n", "SET", "a", "one")
}

func TestWipedAndCorruptReplicasAreReplaced(t *testing.T) {
	all := []string{"n1", "n2", "n3"}
	v := withCart(t, all...)
	v.damage("n1", "", os.RemoveAll)
	v.settled(all...)
	v.damage("n2", "*/snapshot", truncate)
	v.settled(all...)
	v.damage("n3", "*/log", os.RemoveAll)
	v.settled(all...)
	v.orphans(0)
	v.losses()
}

func TestOneOfTwoReplicasIsWipedWhileItRuns(t *testing.T) {
	v := withCart(t, "n1", "n2")
	if err := os.Rename(filepath.Join(v.dir, "n1"), filepath.Join(v.dir, "gone")); err != nil {
		t.Fatal(err)
	}
	v.eventually("the next generation", func() error {
		if incarnationsOf(v.state.Snapshot(), cart).Generation == 1 {
			return errors.New("not yet")
		}
		return nil
	})
	v.settled("n1", "n2")
	v.losses(lostTail)
}

func TestTheOnlyReplicaIsKeptWhenItIsCorrupt(t *testing.T) {
	v := withCart(t, "n1")
	v.damage("n1", "*/snapshot", truncate)
	v.eventually("clients are refused", func() error {
		if got, err := v.do("n1", "secret", "GET", "a"); !strings.HasPrefix(got, "-LOADING") {
			return fmt.Errorf("%q, %v", got, err) //nolint:errorlint // the error may be nil
		}
		return nil
	})
	v.losses()
	v.damage("n1", "*", func(dir string) error { return os.Rename(dir, dir+"-old") })
	v.expect("n1", "$-1\r\n", "GET", "a")
	v.losses(lostAll)
	if len(v.files("n1", "*.orphan/log")) != 1 {
		t.Error("the old replica was deleted")
	}
}

func TestASurvivorRecoversAndFormerMembersDoNotMergeBack(t *testing.T) {
	v := withCart(t, "n1", "n2", "n3")
	v.stop("n3")
	v.expect("n1", "+OK\r\n", "SET", "a", "unknown to the survivor")
	v.stop("n1")
	v.stop("n2")
	v.start("n3")
	if err := v.state.Update(t.Context(), func(snap *store.Snapshot, tx *store.Tx) error { Recover(snap, tx, "n3"); return nil }); err != nil {
		t.Fatal(err)
	}
	v.join("n1", "n2")
	v.settled("n1", "n2", "n3")
	v.orphans(2)
	v.losses(lostTail)
}

// revoke revokes the incarnations of nodes, as removing them does.
func (v *testCluster) revoke(ids ...string) {
	v.t.Helper()
	err := v.state.Update(v.t.Context(), func(_ *store.Snapshot, tx *store.Tx) error {
		tx.RevokeSessionReplicas(func(node string) bool { return slices.Contains(ids, node) })
		return nil
	})
	if err != nil {
		v.t.Fatal(err)
	}
}

// direct is a raftgroup.Transport between replicas that run without hosts. It sends no snapshots.
type direct struct {
	raftgroup.Transport
	groups sync.Map
}

func (d *direct) Send(to uint64, messages []*raftpb.Message) {
	if g, ok := d.groups.Load(to); ok {
		for _, m := range messages {
			g.(*raftgroup.Group).Step([]*raftpb.Message{proto.CloneOf(m)})
		}
	}
}

// fourVoters creates the files and incarnations of a group that is replacing a member. All but n1
// have the key "a".
func (v *testCluster) fourVoters() {
	all := []string{"n1", "n2", "n3", "n4"}
	incarnations := &holdfast.Incarnations{App: cart.App, Service: cart.Service, Space: cart.ID, Generation: 1, ByNode: map[string]uint64{}}
	for _, id := range all {
		incarnations.ByNode[id], incarnations.Voters = replicaOf(id), append(incarnations.Voters, replicaOf(id))
	}
	v.put(append(append(memberNode("n1"), memberNode("n2")...), cart, incarnations)...)
	var net direct
	var g *raftgroup.Group
	for _, id := range all {
		var err error
		g, err = raftgroup.Start(raftgroup.Config{
			ID: replicaOf(id), Voters: incarnations.Voters, Dir: filepath.Join(v.dir, id, cart.ID, fmt.Sprintf("%016x", replicaOf(id))),
			Space: keyspace.New(1, keyspace.Limits{}, keyspace.Hooks{}), Transport: &net, Tick: 20 * time.Millisecond,
		})
		if err != nil {
			v.t.Fatal(err)
		}
		defer g.Close()
		if id != "n1" {
			net.groups.Store(replicaOf(id), g)
		}
	}
	v.eventually("a write is acknowledged", func() error {
		done := make(chan error, 1)
		set := keyspace.AppendCommand(keyspace.AppendBatch(nil, 0, 0), 0, 2, [][]byte{[]byte("SET"), []byte("a"), []byte("one")})
		g.Submit(set, func(_ [][]byte, err error) { done <- err })
		return <-done
	})
}

func TestMostAdvancedSurvivorBootstrapsNextGeneration(t *testing.T) {
	t.Parallel()
	v := newTestCluster(t)
	v.fourVoters()
	v.revoke("n3", "n4")
	v.quorumWait = map[string]time.Duration{"n1": 0, "n2": time.Hour} // the one that is behind acts first
	v.start("n1")
	v.start("n2")
	v.expect("n1", "+OK\r\n", "SET", "b", "two")
	if got, err := v.do("n1", "secret", "GET", "a"); got != "$3\r\none\r\n" {
		t.Fatalf("the acknowledged write reads %q, %v", got, err)
	}
	v.settled("n1", "n2")
	v.orphans(0)
	v.losses(lostTail)
}

func TestReplicaIsOrphanedAfterGroupRestartsEmpty(t *testing.T) {
	for _, role := range []holdfast.Role{holdfast.RoleMember, holdfast.RoleWorker} {
		t.Run(string(role), func(t *testing.T) {
			v := withCart(t, "n1")
			old := v.files("n1", "*")[0]
			v.stop("n1")
			v.revoke("n1")
			v.join("n2")
			v.expect("n2", "$-1\r\n", "GET", "a")
			v.put(&holdfast.NodeStatus{Node: "n1", Role: role})
			v.start("n1")
			v.expect("n1", "$-1\r\n", "GET", "a")
			if there, err := raftgroup.Exists(old + orphan); !there {
				t.Fatalf("the only copy of the old sessions was deleted: %v", err)
			}
			for _, e := range v.state.Snapshot().Events.All("") {
				if e.Type == holdfast.SessionsSetAside && e.Node == "n1" && strings.Contains(e.Message, old+orphan) {
					return
				}
			}
			t.Error("no event names the directory")
		})
	}
}

func TestAFormerHostKeepsWhatMayBeTheLastCopy(t *testing.T) {
	v := withCart(t, "n1")
	v.stop("n1")
	h, err := New(Config{Node: "n2", State: v.state, Dir: filepath.Join(v.dir, "n2"), Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer h.server.Close()
	for _, name := range []string{"1" + orphan, "2"} {
		if err := os.MkdirAll(filepath.Join(h.dir(cart.ID), name), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	for i, voter := range []holdfast.NodeStatus{{Node: "n1", Liveness: holdfast.Dead}, {Node: "n1", Liveness: holdfast.Alive}} {
		v.put(&voter)
		err := h.reconcile(v.state.Snapshot(), map[string]string{})
		if left := v.files("n2", "*"); err != nil || len(left) != 2-i || filepath.Ext(left[0]) != orphan {
			t.Errorf("the only voter is %v: %v are left, %v", voter.Liveness, left, err)
		}
	}
}

func TestOnlyTheNewestOrphansAreKept(t *testing.T) {
	v := newTestCluster(t)
	h := &Host{cfg: Config{Node: "n1", State: v.state, Dir: filepath.Join(v.dir, "n1"), Log: slog.New(slog.DiscardHandler)}}
	var want []string
	for i := range maxOrphans + 2 {
		dir, at := h.replicaDir(cart.ID, uint64(100-i)), time.Unix(int64(i), 0)
		for _, step := range []func() error{
			func() error { return os.MkdirAll(dir, 0o700) },
			func() error { return os.Chtimes(dir, at, at) },
			func() error { return h.keepOrphan(cart, dir) },
		} {
			if err := step(); err != nil {
				t.Fatal(err)
			}
		}
		want = slices.Insert(want, 0, dir+orphan)
	}
	if got := v.files("n1", "*"); !slices.Equal(got, want[:maxOrphans]) {
		t.Errorf("kept %v, want %v", got, want[:maxOrphans])
	}
}

func TestQuorumLoss(t *testing.T) {
	for name, tc := range map[string]struct {
		own, recorded, seated, down string // nodes; this one is a
		want, wait                  bool
	}{
		"the others are down":               {"abc", "abc", "abc", "bc", false, false},
		"one is lost, one is down":          {"abc", "abc", "ab", "b", false, false},
		"two are lost":                      {"abc", "abc", "a", "", true, false},
		"one is lost before its promotion":  {"a", "ab", "a", "", false, false},
		"it has not heard of its promotion": {"b", "ab", "a", "", true, false},
		"it is new, the survivor is down":   {"", "bcd", "ab", "b", false, false},
		"it is new, all are lost":           {"", "b", "a", "", true, false},
		"its configuration is old":          {"abc", "ade", "ade", "", false, false},
		"two of four are lost":              {"abcd", "abcd", "ab", "", true, true},
		"two of four are lost, one is down": {"abcd", "abcd", "ab", "b", false, false},
	} {
		v := quorumView{self: replicaOf("a"), nodes: nodes{}, incarnations: &holdfast.Incarnations{ByNode: map[string]uint64{}}}
		v.connected = func(id uint64) bool { return !strings.Contains(tc.down, v.nodes[id>>incarnationBits]) }
		for node := range strings.SplitSeq("abcde", "") {
			id := replicaOf(node)
			v.nodes[id>>incarnationBits] = node
			if strings.Contains(tc.own, node) {
				v.members = append(v.members, raftgroup.Member{ID: id})
			}
			if strings.Contains(tc.recorded, node) {
				v.incarnations.Voters = append(v.incarnations.Voters, id)
			}
			if strings.Contains(tc.seated, node) {
				v.incarnations.ByNode[node] = id
			}
		}
		if got, wait := v.lost(); got != tc.want || wait != tc.wait {
			t.Errorf("%s: lost %v, wait %v", name, got, wait)
		}
	}
}

func TestSuccessor(t *testing.T) {
	type logs = map[string]holdfast.LogPosition
	at := func(term, index uint64) holdfast.LogPosition { return holdfast.LogPosition{Term: term, Index: index} }
	for name, tc := range map[string]struct {
		logs              logs // a and b are voters, c is a learner
		dead              string
		inMemory, overdue bool
		best, awaited     string
	}{
		"the term counts first":        {logs: logs{"a": at(2, 9), "b": at(3, 5), "c": {}}, best: "b"},
		"a learner is ahead":           {logs: logs{"a": at(2, 8), "b": at(2, 8), "c": at(2, 9)}, best: "c"},
		"a learner is awaited":         {logs: logs{"a": at(2, 9), "b": at(2, 8)}, awaited: "c"},
		"a learner is overdue":         {logs: logs{"a": at(2, 9), "b": at(2, 8)}, overdue: true, best: "a"},
		"a dead voter has a disk":      {logs: logs{"a": at(2, 9), "c": {}}, dead: "b", overdue: true, awaited: "b"},
		"a dead voter had only memory": {logs: logs{"a": at(2, 8), "b": at(2, 9), "c": {}}, dead: "b", inMemory: true, best: "a"},
	} {
		incarnations := &holdfast.Incarnations{ByNode: map[string]uint64{}, Voters: []uint64{replicaOf("a"), replicaOf("b")}, Logs: map[uint64]holdfast.LogPosition{}}
		nouns := []any{&holdfast.NodeStatus{Node: tc.dead, Liveness: holdfast.Dead}}
		for _, node := range []string{"a", "b", "c"} {
			nouns, incarnations.ByNode[node] = append(nouns, &holdfast.Node{ID: node}), replicaOf(node)
			if log, ok := tc.logs[node]; ok {
				incarnations.Logs[replicaOf(node)] = log
			}
		}
		if best, awaited := successor(store.NewSnapshot(1, nouns...), incarnations, tc.inMemory, tc.overdue); best != incarnations.ByNode[tc.best] || awaited != tc.awaited {
			t.Errorf("%s: best %x, awaited %q", name, best, awaited)
		}
	}
}
