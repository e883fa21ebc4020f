package affinity

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/route"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/ownership"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// oneSession is a Registry that holds one session.
type oneSession struct {
	mute <-chan struct{} // suppresses watch events until closed; nil: no suppression
	late func()          // runs while the reply to a claim is in transit

	mu    sync.Mutex
	owner string
	epoch int64
	moved int64 // the previous epoch, after a planned move
	asked int
	fresh bool // the first claim creates it
}

func (b *oneSession) Claim(_ context.Context, session, who string, over int64) (ownership.Claim, error) {
	b.mu.Lock()
	b.asked++
	if b.owner == "" || b.owner != who && over == b.epoch {
		b.owner = who
		b.epoch++
	}
	answer := ownership.Claim{Session: session, Owner: b.owner, Epoch: b.epoch, Moved: b.moved, New: b.asked == 1 && b.fresh}
	b.mu.Unlock()
	if b.late != nil {
		b.late()
	}
	return answer, nil
}

func (b *oneSession) Watch(ctx context.Context, began func(), _ func(ownership.Change)) error {
	if b.mute != nil {
		select {
		case <-b.mute:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	began()
	<-ctx.Done()
	return context.Cause(ctx)
}

func (b *oneSession) Owners(_ context.Context, sessions []string) ([]ownership.Claim, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	var all []ownership.Claim
	for _, session := range sessions {
		all = append(all, ownership.Claim{Session: session, Owner: b.owner, Epoch: b.epoch, Moved: b.moved})
	}
	return all, nil
}

// pass moves the session to the other replica and returns it.
func (b *oneSession) pass(from string, epoch, moved int64) (to string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.owner, b.epoch, b.moved = map[string]string{"r0": "r1", "r1": "r0"}[from], epoch, moved
	return b.owner
}

// fixture is a service with replicas r0 and r1, whose sessions live for an hour.
type fixture struct {
	*Affinity
	registry *oneSession
	set      *upstream.Set
	ctx      context.Context
}

func newTown(t *testing.T, registry *oneSession, limit int) *fixture {
	v := &fixture{registry: registry, set: upstream.New(upstream.Options{}), ctx: t.Context()}
	v.apply(limit, "", route.Ready, route.Ready)
	owners := NewOwners(registry, time.Hour, 0, v.set.Replica, func() {}, slog.New(slog.DiscardHandler))
	v.Affinity = New(&holdfast.Sessions{Mode: holdfast.OwnedSessions}, owners, nil)
	go owners.Run(v.ctx)
	synctest.Wait()
	return v
}

// apply sets the replicas' phases and which replica is closed.
func (v *fixture) apply(limit int, closed string, phases ...route.Phase) {
	b := &route.Backend{Key: "b", App: "a", Service: "s", Limit: limit}
	table := &route.Table{Backends: []*route.Backend{b}}
	for i, p := range phases {
		id := fmt.Sprint("r", i)
		table.Replicas = append(table.Replicas, route.Replica{ID: id, App: "a", Service: "s", Phase: p, Closed: id == closed})
		b.Endpoints = append(b.Endpoints, route.Endpoint{Replica: id, Addr: netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(i)}), 80)})
	}
	v.set.Apply(table)
}

func (v *fixture) take(wait time.Duration) (*Assignment, error) {
	return v.Acquire(v.ctx, Request{
		Session: "cart", Backends: v.set.View().Backends, Want: upstream.Want{Deadline: v.set.Now() + wait},
	})
}

func (v *fixture) mustTake(t *testing.T) *Assignment {
	t.Helper()
	seat, err := v.take(time.Second)
	if err != nil {
		t.Fatal(err)
	}
	return seat
}

func leave(seat *Assignment) {
	seat.Leave()
	seat.Done()
}

// After a planned move, in-flight requests on the old owner finish, even if a request learns of the
// move before the watch does. After a takeover, they are lost.
func TestRequestSeesMoveBeforeWatch(t *testing.T) {
	for name, tc := range map[string]struct {
		moved int64
		want  error
	}{
		"moved by plan":                {1, ErrHandedOn},
		"taken over":                   {0, ErrMoved},
		"taken over, then moved again": {2, ErrMoved},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				v := newTown(t, &oneSession{mute: make(chan struct{})}, 0)
				first := v.mustTake(t)
				to := v.registry.pass(first.Replica.ID, 3, tc.moved)
				next := v.mustTake(t)
				if next.Replica.ID != to || next.Epoch != 3 {
					t.Errorf("the next request is at %s in epoch %d", next.Replica.ID, next.Epoch)
				}
				if why := context.Cause(first.Lost()); why != tc.want { //nolint:errorlint // the cause must be this exact error
					t.Errorf("the first has lost it: %v, want %v", why, tc.want)
				}
				leave(first)
				leave(next)
			})
		})
	}
}

// In-flight requests learn of changes that were missed while the watch was down as soon as it is
// back.
func TestCatchUpAfterMissedChanges(t *testing.T) {
	for name, tc := range map[string]struct {
		moved int64
		want  error
	}{"moved by plan": {1, ErrHandedOn}, "taken over": {0, ErrMoved}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tells := make(chan struct{})
				v := newTown(t, &oneSession{mute: tells}, 0)
				first := v.mustTake(t)
				v.registry.pass(first.Replica.ID, 2, tc.moved)
				close(tells)
				synctest.Wait()
				if why := context.Cause(first.Lost()); why != tc.want { //nolint:errorlint // the cause must be this exact error
					t.Errorf("it was told: %v, want %v", why, tc.want)
				}
				leave(first)
				asked := v.registry.asked
				next := v.mustTake(t)
				if next.Replica == first.Replica || next.Epoch != 2 || v.registry.asked != asked {
					t.Errorf("the next is at %s in epoch %d, and the store was asked %d times", next.Replica.ID, next.Epoch, v.registry.asked-asked)
				}
				leave(next)
			})
		})
	}
}

// A watch event can overtake the reply to an earlier claim, because they use different connections.
func TestWatchEventOvertakesClaimReply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		registry := &oneSession{}
		v := newTown(t, registry, 0)
		var to string
		registry.late = func() {
			registry.late = nil
			to = registry.pass(registry.owner, 2, 0)
			v.owners.changed(ownership.Change{Session: "cart", Owner: to, Epoch: 2})
		}
		seat := v.mustTake(t)
		if seat.Replica.ID != to || seat.Epoch != 2 {
			t.Errorf("it is at %s in epoch %d, and belongs to %s", seat.Replica.ID, seat.Epoch, to)
		}
		leave(seat)
	})
}

// An owner at its concurrency limit is healthy: requests wait for it and it keeps its session.
func TestAFullOwnerKeepsItsSession(t *testing.T) {
	for name, tc := range map[string]struct {
		mute, fresh bool
	}{
		"the store tells of changes":     {false, false},
		"it tells of none":               {true, false},
		"it is to hear of the use again": {false, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var mute chan struct{}
				if tc.mute {
					mute = make(chan struct{})
				}
				v := newTown(t, &oneSession{mute: mute, fresh: tc.fresh}, 1)
				first := v.mustTake(t)
				if seat, err := v.take(time.Second); !errors.Is(err, upstream.ErrHoldTimeout) {
					t.Fatalf("%+v, %v while its owner is full", seat, err)
				}
				if first.Lost().Err() != nil || v.registry.epoch != 1 {
					t.Errorf("the session has been taken from its owner: epoch %d", v.registry.epoch)
				}
				leave(first)
				asked := v.registry.asked
				again := v.mustTake(t)
				if again.Replica != first.Replica || again.Epoch != 1 {
					t.Errorf("%s in epoch %d after %s", again.Replica.ID, again.Epoch, first.Replica.ID)
				}
				if (v.registry.asked > asked) != (tc.mute || tc.fresh) {
					t.Errorf("the store was asked %d times", v.registry.asked-asked)
				}
				leave(again)
			})
		})
	}
}

// Requests waiting on an unhealthy owner learn immediately that the session has moved.
func TestRescueFromUnhealthyOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newTown(t, &oneSession{}, 0)
		hangs := v.mustTake(t)
		phases := map[string][]route.Phase{"r0": {route.Waiting, route.Ready}, "r1": {route.Ready, route.Waiting}}[hangs.Replica.ID]
		v.apply(0, "", route.Waiting, route.Waiting)
		v.Rescue(v.ctx)
		synctest.Wait()
		if hangs.Lost().Err() != nil {
			t.Fatal("it was told though there is no other")
		}
		lost := hangs.Lost()
		v.apply(0, "", phases...)
		v.Rescue(v.ctx)
		synctest.Wait()
		if !errors.Is(context.Cause(lost), ErrMoved) {
			t.Errorf("it was not told: %v", context.Cause(lost))
		}
		hangs.Leave()
		next := v.mustTake(t)
		if next.Replica == hangs.Replica || next.Epoch != 2 {
			t.Errorf("%s in epoch %d after %s", next.Replica.ID, next.Epoch, hangs.Replica.ID)
		}
		leave(next)
		if n := len(v.owners.busy); n != 0 {
			t.Errorf("%d sessions are busy", n)
		}
	})
}

// A session is renewed on its second request and for as long as a request lasts.
func TestSessionsInUseAreRenewed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newTown(t, &oneSession{fresh: true}, 0)
		for i, asked := range []int{1, 2, 2} {
			if leave(v.mustTake(t)); v.registry.asked != asked {
				t.Errorf("after request %d the store was asked %d times, want %d", i, v.registry.asked, asked)
			}
		}
		lasts := v.mustTake(t)
		time.Sleep(24 * time.Hour)
		synctest.Wait()
		if n := v.registry.asked; n < 24 || n > 100 || lasts.Lost().Err() != nil {
			t.Errorf("in a day in which the request lasted the store heard of it %d times", n)
		}
		leave(lasts)
		asked := v.registry.asked
		if time.Sleep(24 * time.Hour); v.registry.asked != asked {
			t.Error("the store hears of a session that nobody uses")
		}
	})
}

// A closed replica gets no new sessions while there is another replica.
func TestAClosedReplicaGetsNoNewSessions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for i := range 20 {
			v := newTown(t, &oneSession{}, 0)
			v.apply(0, "r0", route.Ready, route.Ready)
			seat := v.mustTake(t)
			if seat.Replica.ID != "r1" {
				t.Fatalf("session %d went to %s", i, seat.Replica.ID)
			}
			v.apply(0, "r1", route.Ready, route.Ready)
			leave(seat)
			if seat = v.mustTake(t); seat.Replica.ID != "r1" || seat.Epoch != 1 {
				t.Errorf("the session that it has went to %s in epoch %d", seat.Replica.ID, seat.Epoch)
			}
			v.apply(0, "r0", route.Ready, route.Waiting)
			leave(seat)
			if seat = v.mustTake(t); seat.Replica.ID != "r0" {
				t.Errorf("with no other it went to %s", seat.Replica.ID)
			}
			leave(seat)
		}
	})
}

// The store stays authoritative when its epochs go back: it lost its data, and the next claim came
// from a node whose clock is behind.
func TestStoreEpochGoesBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newTown(t, &oneSession{epoch: 50}, 0)
		first := v.mustTake(t)
		defer leave(first)
		to := v.registry.pass(first.Replica.ID, 1, 0)
		v.owners.changed(ownership.Change{Session: "cart", Owner: to, Epoch: 1})
		next := v.mustTake(t)
		defer leave(next)
		if next.Replica.ID != to || next.Epoch != 1 || !first.TakenOver() {
			t.Errorf("at %s in epoch %d, want %s in 1; taken from the former owner: %v", next.Replica.ID, next.Epoch, to, first.TakenOver())
		}
	})
}

func TestRefusedClaimsArePaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		registry := &oneSession{owner: "gone", epoch: 1}
		registry.late = func() {
			registry.epoch++ // each claim comes too late
			if registry.asked > 1000 {
				t.Fatal("claims follow each other without a pause")
			}
		}
		if _, err := newTown(t, registry, 0).take(time.Second); !errors.Is(err, upstream.ErrHoldTimeout) {
			t.Errorf("got %v, want the request to time out", err)
		}
	})
}

// A gateway with a stale table does not keep giving a session to a replica that the others consider dead.
func TestAContestedSessionSettles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for range 20 {
			v := newTown(t, &oneSession{}, 0)
			first := v.mustTake(t)
			dead := first.Replica.ID
			leave(first)
			v.registry.owner, v.registry.epoch = "replacement", 2
			v.owners.changed(ownership.Change{Session: "cart", Owner: "replacement", Epoch: 2})
			next := v.mustTake(t)
			if next.Replica.ID == dead {
				t.Fatalf("it went back to %s", dead)
			}
			leave(next)
		}
	})
}
