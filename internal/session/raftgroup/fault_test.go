package raftgroup

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/wal"
)

func emptySpace() *keyspace.Space { return keyspace.New(1, keyspace.Limits{}, keyspace.Hooks{}) }

// eachFault runs scenario once for each file operation that it performs, and fails that one. Operations are counted by kind and
// file, as snapshots and segments are written concurrently. No file may be renamed into place with data that was not synced.
func eachFault(t *testing.T, scenario func(*testing.T, Config)) {
	run := func(fail string) (ops []string) {
		t.Run(fail, func(t *testing.T) {
			var mu sync.Mutex
			counts, dirty := map[string]int{}, map[string]bool{}
			inject := func(op, path string) error {
				mu.Lock()
				defer mu.Unlock()
				file, _, _ := strings.Cut(filepath.Base(path), ".")
				counts[op+file]++
				name := fmt.Sprint(op, " ", file, " ", counts[op+file])
				ops = append(ops, name)
				switch {
				case op == "rename" && dirty[path]:
					t.Errorf("%s is renamed before it was synced", path)
				case op == "rename" && file == "spare" && name != fail:
					// The recycled segment replaces next.tmp. If there is none, next.tmp is written again.
					dirty[filepath.Join(filepath.Dir(path), "next.tmp")] = false
				case op == "write":
					dirty[path] = true
				case op == "sync" && name != fail:
					dirty[path] = false
				}
				if name == fail {
					return syscall.ENOSPC
				}
				return nil
			}
			scenario(t, Config{ID: 1, Dir: filepath.Join(t.TempDir(), "replica"), CompactBytes: 2 << 10, segment: 2 << 10, files: wal.Files{Inject: inject}})
		})
		return ops
	}
	ops := run("none")
	for _, op := range ops {
		run(op)
	}
	t.Logf("%d operations: %s", len(ops), strings.Join(ops, ", "))
}

// A replica bootstraps, rotates segments, takes snapshots, drops its log and restarts, while one
// file operation fails.
func TestNoDiskFaultLosesAnAcknowledgedWrite(t *testing.T) {
	eachFault(t, func(t *testing.T, cfg Config) {
		cfg.Voters = []uint64{1}
		var acked []string
		for round := range 2 {
			cfg.Space = emptySpace()
			g, err := Start(cfg)
			if errors.Is(err, syscall.ENOSPC) {
				continue
			} else if err != nil {
				t.Fatal(err)
			}
			for i := range 6 {
				key := fmt.Sprint(round, i)
				if _, err := do(g, "MSET", key, "1", "padding", strings.Repeat("x", 500)); err == nil {
					acked = append(acked, key)
				}
			}
			if err := g.Close(); err != nil {
				t.Fatal(err)
			}
			if _, err := cfg.Space.Begin(); err != nil {
				t.Errorf("no further snapshot can be taken: %v", err)
			}
		}
		cfg.Space, cfg.files = emptySpace(), wal.Files{}
		g, err := Start(cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer g.Close()
		if got := must(t, g, append([]string{"EXISTS"}, acked...)...); len(acked) < 6 || got != fmt.Sprintf(":%d\r\n", len(acked)) {
			t.Errorf("%q of %d acknowledged keys exist", got, len(acked))
		}
	})
}

func snapshotAt(index uint64) *raftpb.SnapshotMetadata {
	meta := initialSnapshot([]uint64{2})
	meta.Index = new(index)
	return meta
}

// A joining replica stores the leader's term and two of its snapshots, while one file operation fails.
func TestNoDiskFaultLosesAReceivedSnapshot(t *testing.T) {
	eachFault(t, func(t *testing.T, cfg Config) {
		cfg.Space = emptySpace()
		var acked uint64
		if d, _, err := openDisk(cfg, 0, raft.NewMemoryStorage()); err == nil {
			for _, index := range []uint64{0, 10, 20} {
				m := &raftpb.Message{Term: new(uint64(2)), Commit: new(index), Snapshot: &raftpb.Snapshot{Metadata: snapshotAt(index), Data: nothing(t)}}
				if d.store([]*raftpb.Message{m}) != nil {
					break
				}
				acked = index
			}
			d.close()
		}
		cfg.files = wal.Files{}
		g, err := Start(cfg)
		if err != nil {
			t.Fatal(err)
		}
		if g.Close(); g.core.applied < acked {
			t.Errorf("it is at %d, and acknowledged %d", g.core.applied, acked)
		}
	})
}

func TestAReceivedSnapshotAbortsALocalOne(t *testing.T) {
	d, space := &disk{dir: t.TempDir()}, emptySpace()
	if err := d.saveSnapshot(snapshotAt(20), writeAll(nothing(t))); err != nil {
		t.Fatal(err)
	}
	if err := d.saveSnapshot(snapshotAt(10), writeAll(nothing(t))); !errors.Is(err, keyspace.ErrAborted) {
		t.Errorf("an older snapshot that ends later: %v", err)
	}
	local, err := space.Begin()
	if err != nil {
		t.Fatal(err)
	}
	if meta, err := d.loadSnapshot(space); err != nil || meta.GetIndex() != 20 {
		t.Fatalf("%v, %v", meta, err)
	}
	if err := local.Save(io.Discard); !errors.Is(err, keyspace.ErrAborted) {
		t.Errorf("a snapshot of a space that was replaced: %v", err)
	}
}

// A follower learns that an entry is committed only after the leader has acknowledged it to the client.
func TestAForkHasEntriesThatWereNotKnownToBeCommitted(t *testing.T) {
	from, to := t.TempDir(), t.TempDir()
	d, _, err := openDisk(Config{Dir: from, Space: emptySpace(), segment: 4 << 10}, 0, raft.NewMemoryStorage())
	if err != nil {
		t.Fatal(err)
	}
	set := keyspace.AppendCommand(keyspace.AppendBatch(nil, 7, 1), 0, 2, args("SET", "a", "b"))
	err = d.store([]*raftpb.Message{{
		Term: new(uint64(2)), Commit: new(uint64(10)), Snapshot: &raftpb.Snapshot{Metadata: snapshotAt(10), Data: nothing(t)},
		Entries: []*raftpb.Entry{{Term: new(uint64(2)), Index: new(uint64(11)), Data: set}},
	}})
	if d.close(); err != nil {
		t.Fatal(err)
	}
	if err := Fork(from, to, 5, keyspace.Limits{}); err != nil {
		t.Fatal(err)
	}
	g, err := Start(Config{ID: 5, Dir: to, Space: emptySpace()})
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close()
	if got := must(t, g, "GET", "a"); got != "$1\r\nb\r\n" {
		t.Errorf("got %q", got)
	}
}

func TestAReplicaThatLostAcknowledgedEntriesFailsWithoutAPanic(t *testing.T) {
	g := newCluster(t, "").start(t, 2, nil)
	g.Step([]*raftpb.Message{{
		Type: raftpb.MsgHeartbeat.Enum(), To: new(uint64(2)), From: new(uint64(1)), Term: new(uint64(2)), Commit: new(uint64(10)),
	}})
	waitFor(t, "ErrCorrupt", func() bool { return errors.Is(g.Failed(), ErrCorrupt) })
}

// hang blocks a replica, as a write to a hung disk does, until resume is called.
func hang(t *testing.T, g *Group) (resume func()) {
	blocked, resumed := make(chan struct{}), make(chan struct{})
	g.post(func() { close(blocked); <-resumed })
	<-blocked
	resume = sync.OnceFunc(func() { close(resumed) })
	t.Cleanup(resume)
	return resume
}

// A former leader answers all heartbeats that it missed at once. Its successor must not send it the log for each answer.
func TestResumedReplicaIsNotFlooded(t *testing.T) {
	c := newCluster(t, "", 1, 2, 3)
	var hung uint64
	for hung == 0 {
		must(t, c.groups[1], "SET", "other", "1")
		hung = c.groups[1].Leader()
	}
	resume := hang(t, c.groups[hung])
	must(t, c.groups[hung%3+1], "SET", "a", "2")
	const missed = 60
	var heartbeats, appends atomic.Int32
	behind := make(chan struct{})
	c.mu.Lock()
	c.sent = func(m *raftpb.Message) {
		switch {
		case m.GetTo() != hung:
		case m.GetType() == raftpb.MsgApp && len(m.GetEntries()) > 0:
			appends.Add(1)
		case m.GetType() == raftpb.MsgHeartbeat && heartbeats.Add(1) == missed:
			close(behind)
		}
	}
	c.mu.Unlock()
	select {
	case <-behind:
	case <-time.After(time.Minute):
		t.Fatalf("the successor sent %d heartbeats", heartbeats.Load())
	}
	resume()
	if got := must(t, c.groups[hung], "INCRBY", "a", "0"); got != ":2\r\n" || appends.Load() > missed/2 {
		t.Errorf("the value is %q after %d messages with entries", got, appends.Load())
	}
}

func TestHungReplicaDropsMessages(t *testing.T) {
	g := newCluster(t, "", 1).groups[1]
	hang(t, g)
	for range 2 * maxBacklog {
		g.Step([]*raftpb.Message{{Type: raftpb.MsgHeartbeat.Enum()}})
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.mail) != maxBacklog {
		t.Errorf("%d deliveries wait, want %d", len(g.mail), maxBacklog)
	}
}
