package heartbeat_test

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/holdfast/holdfast/internal/agent/heartbeat"
	"github.com/holdfast/holdfast/internal/plan/liveness"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// gate is a fake fence.
type gate struct {
	mu    sync.Mutex
	until time.Duration
	end   func() // stops the sender
}

func (g *gate) Stands(context.Context) (time.Duration, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.until, nil
}

func (g *gate) Move(_ context.Context, until time.Duration) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.until = until
	return nil
}

// member acknowledges all heartbeats, unless it is mute.
type member struct {
	mute  bool
	dials atomic.Int32
	open  atomic.Int32 // connections
}

func (m *member) answer(conn net.Conn) {
	m.dials.Add(1)
	m.open.Add(1)
	defer m.open.Add(-1)
	defer conn.Close()
	var beat [liveness.HeartbeatSize]byte
	for {
		if _, err := io.ReadFull(conn, beat[:]); err != nil {
			return
		}
		if m.mute {
			continue
		}
		if _, err := conn.Write(binary.BigEndian.AppendUint64(nil, liveness.ParseHeartbeat("n", beat).Seq)); err != nil {
			return
		}
	}
}

// cluster runs the sender of node n, with members a, b and c.
func cluster(t *testing.T, standing holdfast.NodeStatus, mute ...string) (*heartbeat.Sender, *gate, *store.Store) {
	s, err := store.Open(t.Context(), mem.New())
	if err != nil {
		t.Fatal(err)
	}
	members := map[string]*member{"a": {}, "b": {}, "c": {}}
	for _, id := range mute {
		members[id].mute = true
	}
	err = s.Update(t.Context(), func(_ *store.Snapshot, tx *store.Tx) error {
		for id := range members {
			tx.Put(&holdfast.NodeStatus{Node: id, Role: holdfast.RoleMember})
		}
		tx.Put(&standing)
		tx.Put(&holdfast.Node{ID: "n"})
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	g := &gate{}
	p := heartbeat.New(heartbeat.Config{
		Node: "n", Store: s, Fence: g, Now: func() time.Duration { return time.Since(began) + time.Hour },
		Log: slog.New(slog.NewTextHandler(t.Output(), nil)), Keeps: func(error) bool { return true }, Local: func(liveness.Heartbeat) bool { return false },
		Dial: func(_ context.Context, id string) (net.Conn, error) {
			ours, theirs := net.Pipe()
			go members[id].answer(theirs)
			return ours, nil
		},
	})
	g.end = beats(t, p)
	t.Cleanup(g.end)
	return p, g, s
}

// beats runs p until end is called.
func beats(t *testing.T, p *heartbeat.Sender) (end func()) {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- p.Run(ctx) }()
	return sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

// An exiting agent extends its lease until the next agent starts, which returns to the usual
// length.
func TestLeaseCoversAgentRestart(t *testing.T) {
	for name, c := range map[string]struct {
		mute    []string
		bridged bool
	}{"all answer": {nil, true}, "most answer": {[]string{"c"}, true}, "too few answer": {[]string{"b", "c"}, false}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p, g, s := cluster(t, three, c.mute...)
				time.Sleep(time.Minute) // of the bubble's clock
				begin := p.Now()
				g.end()
				until, _ := g.Stands(t.Context())
				n, _ := s.Snapshot().Nodes.Get("n")
				if got := until-begin >= heartbeat.RestartLease; got != c.bridged || n.Lease != holdfast.Duration(heartbeat.RestartLease) {
					t.Errorf("the fence is %v away, the record says %v", until-begin, n.Lease)
				}
				if !c.bridged {
					return
				}
				time.Sleep(heartbeat.RestartLease / 2)
				next := heartbeat.New(p.Config)
				defer beats(t, next)()
				if err := next.Wait(t.Context()); err != nil {
					t.Fatal(err)
				}
				time.Sleep(time.Second)
				synctest.Wait()
				if n, _ := s.Snapshot().Nodes.Get("n"); n.Lease != 0 || n.Epoch != 7 {
					t.Errorf("the record says %v in epoch %d", n.Lease, n.Epoch)
				}
				if until, _ := g.Stands(t.Context()); until-p.Now() > liveness.DefaultLease {
					t.Errorf("the fence is still %v away", until-p.Now())
				}
			})
		})
	}
}

// A member that is being demoted requests the restart lease while it still can, and stops if the
// demotion is cancelled.
func TestDemotedMemberExtendsLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, g, s := cluster(t, three)
		become := func(role holdfast.Role) {
			err := s.Update(t.Context(), func(snap *store.Snapshot, tx *store.Tx) error {
				st := *snap.NodeStatus("n")
				st.Role = role
				tx.Put(&st)
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
			synctest.Wait()
		}
		lease := func() (record, left time.Duration) {
			n, _ := s.Snapshot().Nodes.Get("n")
			until, _ := g.Stands(t.Context())
			return n.Lease.Std(), until - p.Now()
		}
		become(holdfast.RoleMember)
		if record, left := lease(); record != 0 || left > liveness.DefaultLease {
			t.Errorf("of a member the record says %v, the fence is %v away", record, left)
		}
		become(holdfast.RoleWorker)
		if record, left := lease(); record != heartbeat.RestartLease || left < heartbeat.RestartLease/2 {
			t.Errorf("of one that leaves the record says %v, the fence is %v away", record, left)
		}
		become(holdfast.RoleMember)
		if record, _ := lease(); record != heartbeat.RestartLease {
			t.Errorf("the record says %v while the long lease lasts", record)
		}
		time.Sleep(heartbeat.RestartLease)
		synctest.Wait()
		if record, left := lease(); record != 0 || left > liveness.DefaultLease {
			t.Errorf("of one that stays the record says %v, the fence is %v away", record, left)
		}
	})
}

var three = holdfast.NodeStatus{Node: "n", Epoch: 7, Witnesses: []string{"a", "b", "c"}}

func TestLeaseMovesTheFenceAndIsConfirmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, g, s := cluster(t, three, "c")
		if err := p.Wait(t.Context()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute) // of the bubble's clock
		synctest.Wait()
		until, _ := g.Stands(t.Context())
		if left := until - time.Minute - time.Hour; left <= 0 || left > liveness.DefaultLease {
			t.Errorf("after a minute the fence is %v away", left)
		}
		if n, _ := s.Snapshot().Nodes.Get("n"); n.Epoch != 7 {
			t.Errorf("the node's record shows epoch %d", n.Epoch)
		}
	})
}

// In a two-node cluster, the only member grants the other node's lease, which must outlast a
// restart of the member's agent.
func TestLeaseOutlastsSingleWitnessRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, g, s := cluster(t, holdfast.NodeStatus{Node: "n", Epoch: 7, Witnesses: []string{"a"}})
		lease := func(want time.Duration) {
			t.Helper()
			time.Sleep(time.Minute)
			synctest.Wait()
			n, _ := s.Snapshot().Nodes.Get("n")
			until, _ := g.Stands(t.Context())
			if left := until - p.Now(); left > want || left < want*3/4 || max(n.Lease.Std(), liveness.DefaultLease) != want || n.Epoch == 0 {
				t.Errorf("the fence is %v away, the record says %v in epoch %d; want %v", left, n.Lease, n.Epoch, want)
			}
		}
		lease(heartbeat.SingleWitnessLease)
		err := s.Update(t.Context(), func(_ *store.Snapshot, tx *store.Tx) error {
			tx.Put(&holdfast.NodeStatus{Node: "n", Epoch: 8, Witnesses: []string{"a", "b", "c"}})
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		lease(liveness.DefaultLease)
	})
}

// A node that is no longer a member or a witness gets no heartbeats and is not redialed.
func TestFormerMemberGetsNoHeartbeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, g, s := cluster(t, three)
		g.end()
		former, others := &member{}, &member{}
		p.Dial = func(_ context.Context, id string) (net.Conn, error) {
			m := others
			if id == "a" {
				m = former
			}
			ours, theirs := net.Pipe()
			go m.answer(theirs)
			return ours, nil
		}
		defer beats(t, heartbeat.New(p.Config))()
		put := func(standings ...holdfast.NodeStatus) {
			t.Helper()
			err := s.Update(t.Context(), func(_ *store.Snapshot, tx *store.Tx) error {
				for _, st := range standings {
					tx.Put(&st)
				}
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Minute)
			synctest.Wait()
		}
		put(holdfast.NodeStatus{Node: "a", Role: holdfast.RoleWorker})
		if former.open.Load() != 1 {
			t.Error("one that still grants the lease gets no beats")
		}
		put(holdfast.NodeStatus{Node: "n", Epoch: 8, Witnesses: []string{"b", "c"}})
		if former.open.Load() != 0 || former.dials.Load() != 1 || others.open.Load() != 2 {
			t.Errorf("a former member has %d connections after %d calls, the others %d", former.open.Load(), former.dials.Load(), others.open.Load())
		}
	})
}

// The next agent may send heartbeats in the remembered epoch before it has the state, so that epoch
// must be stored before the node's record shows it.
func TestEpochIsRememberedBeforeConfirmation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, g, s := cluster(t, three)
		g.end()
		var told []holdfast.NodeStatus
		p.Remember = func(st *holdfast.NodeStatus) error {
			if told = append(told, *st); len(told) == 1 {
				return errors.New("no space left on device")
			}
			if n, _ := s.Snapshot().Nodes.Get("n"); n.Epoch == st.Epoch {
				t.Errorf("the record shows epoch %d before", n.Epoch)
			}
			return nil
		}
		err := s.Update(t.Context(), func(_ *store.Snapshot, tx *store.Tx) error {
			tx.Put(&holdfast.NodeStatus{Node: "n", Epoch: 8, Witnesses: []string{"a", "b", "c"}})
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		defer beats(t, heartbeat.New(p.Config))()
		time.Sleep(time.Minute)
		synctest.Wait()
		if n, _ := s.Snapshot().Nodes.Get("n"); n.Epoch != 8 || len(told) != 2 || told[1].Epoch != 8 || len(told[1].Witnesses) != 3 {
			t.Errorf("the record shows epoch %d, told was %+v", n.Epoch, told)
		}
	})
}

func TestWithoutAMajorityThereIsNoLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, g, s := cluster(t, three, "b", "c")
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := p.Wait(ctx); err == nil {
			t.Error("one of three grants a lease")
		}
		if until, _ := g.Stands(t.Context()); until == 0 || until > time.Hour {
			t.Errorf("the fence stands at %v", until)
		}
		if n, _ := s.Snapshot().Nodes.Get("n"); n.Epoch != 0 {
			t.Errorf("the node's record shows epoch %d", n.Epoch)
		}
	})
}

func TestANodeThatGetsItsFirstWitnessesKeepsRunning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first := three
		first.FormerWitnesses = [][]string{{"n"}}
		p, g, _ := cluster(t, first, "a", "b", "c")
		if err := p.Wait(t.Context()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		if until, _ := g.Stands(t.Context()); until != 0 {
			t.Errorf("the fence stands at %v before a witness granted a lease", until)
		}
	})
}
