package upstream

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/route"
)

// table returns a table of one backend, "b", whose replicas r0, r1, … have the given phases.
func table(phases ...route.Phase) *route.Table {
	b := &route.Backend{Key: "b", App: "a", Service: "s"}
	t := &route.Table{Backends: []*route.Backend{b}}
	for i, p := range phases {
		id := fmt.Sprintf("r%d", i)
		t.Replicas = append(t.Replicas, route.Replica{ID: id, App: "a", Service: "s", Release: 1, Phase: p})
		if p == route.Ready {
			b.Endpoints = append(b.Endpoints, route.Endpoint{
				Replica: id, Release: 1, Addr: netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(i)}), 80),
			})
		}
	}
	return t
}

func newSet(phases ...route.Phase) (*Set, *Backend) {
	s := New(Options{})
	s.Apply(table(phases...))
	return s, s.View().Backends[0]
}

func TestPickTakesTheLessLoadedOfTwo(t *testing.T) {
	_, b := newSet(route.Ready, route.Ready, route.Ready)
	load := map[string]int{}
	for range 300 {
		load[b.Pick(rand.Uint64(), 0, nil).Replica.ID]++
	}
	for id, n := range load {
		if n < 95 || n > 105 { // with two choices the spread stays small
			t.Errorf("%s has %d of 300 in flight", id, n)
		}
	}
}

// The near endpoint gets most requests while it keeps up, far ones get the overflow, and a suspect
// one gets none.
func TestPickPrefersTheNearestUnlessItIsLoaded(t *testing.T) {
	s := New(Options{})
	near := table(route.Ready, route.Ready, route.Ready, route.Ready)
	for i, d := range []route.Distance{route.SameNode, route.SameZone, route.Remote, route.Suspect} {
		near.Backends[0].Endpoints[i].Distance = d
	}
	s.Apply(near)
	b := s.View().Backends[0]
	for range 50 { // each finishes before the next
		ep := b.Pick(rand.Uint64(), 0, nil)
		if ep.Replica.ID != "r0" {
			t.Fatalf("an idle near replica was passed over for %s", ep.Replica.ID)
		}
		ep.Done()
	}
	load := map[string]int{}
	for range 700 {
		load[b.Pick(rand.Uint64(), 0, nil).Replica.ID]++
	}
	if load["r0"] < 350 || load["r1"] < 100 || load["r2"] < 50 || load["r3"] != 0 {
		t.Errorf("700 at one time were spread so: %v; want about 4 to 2 to 1 to 0", load)
	}
}

// A replica whose node died and recovered is usable again, but its old in-flight traffic has
// failed.
func TestAReplicaComesBackWithItsNode(t *testing.T) {
	s, b := newSet(route.Ready)
	before := b.Pick(0, 0, nil)
	s.Apply(table(route.Ended))
	if before.Replica.Gone().Err() == nil {
		t.Error("what was in flight goes on")
	}
	if ep := b.Pick(0, 0, nil); ep != nil {
		t.Errorf("picked %s of a dead node", ep.Replica.ID)
	}
	s.Apply(table(route.Ready))
	after := b.Pick(0, 0, nil)
	if after == nil || after.Replica.Gone().Err() != nil || after.Replica.Leaving().Err() != nil {
		t.Fatal("it is not back")
	}
	before.Done()
	if n := after.Replica.InFlight(); n != 1 {
		t.Errorf("%d in flight, want 1", n)
	}
}

func TestPickPrefersTheQuickerWhenItIsTwiceAsQuick(t *testing.T) {
	_, b := newSet(route.Ready, route.Ready)
	slow, quick := (*b.endpoints.Load())[0], (*b.endpoints.Load())[1]
	slow.Responded(30*time.Millisecond, 0)
	quick.Responded(time.Millisecond, 0)
	for range 20 {
		ep := b.Pick(rand.Uint64(), 0, nil)
		if ep != quick {
			t.Fatal("picked the slow one")
		}
		ep.Done()
	}
	// A stale measurement is ignored.
	seen := map[*Endpoint]bool{}
	for range 100 {
		ep := b.Pick(rand.Uint64(), 2*staleAfter, nil)
		seen[ep] = true
		ep.Done()
	}
	if len(seen) != 2 {
		t.Error("the slow one is never tried again")
	}
}

// Two idle endpoints get traffic in inverse proportion to their latency.
func TestTheSlowerOfTwoGetsLess(t *testing.T) {
	_, b := newSet(route.Ready, route.Ready)
	slow, quick := (*b.endpoints.Load())[0], (*b.endpoints.Load())[1]
	slow.Responded(3*time.Millisecond, 0)
	quick.Responded(2*time.Millisecond, 0)
	got, random := map[*Endpoint]int{}, rand.New(rand.NewPCG(1, 2))
	for range 10_000 {
		ep := b.Pick(random.Uint64(), 0, nil)
		got[ep]++
		ep.Done()
	}
	if n := got[slow]; n < 3_800 || n > 4_200 {
		t.Errorf("the slower got %d of 10,000 requests, want 4,000", n)
	}
}

func TestPickAvoidsAndEjects(t *testing.T) {
	_, b := newSet(route.Ready, route.Ready)
	one, two := (*b.endpoints.Load())[0], (*b.endpoints.Load())[1]
	for range 20 {
		if b.Pick(rand.Uint64(), 0, one) != two {
			t.Fatal("picked what was to be avoided")
		}
	}
	two.Refused(0)
	if b.Pick(1, 0, one) != one {
		t.Error("with no other, what is to be avoided is picked")
	}
	one.Refused(0)
	if ep := b.Pick(1, 0, nil); ep != nil {
		t.Errorf("picked %s, which refuses", ep.Replica.ID)
	}
	if b.Pick(1, 60*time.Millisecond, nil) == nil {
		t.Error("after its pause none is picked")
	}
	for range 10 {
		one.Refused(0)
	}
	if got := time.Duration(one.ejected.Load()); got != 2*time.Second {
		t.Errorf("the pause grows to %v", got)
	}
	one.Connected()
	if !one.usable(0) {
		t.Error("one that connects is still ejected")
	}
}

func TestNothingNewGoesToAReplicaThatIsNotReady(t *testing.T) {
	for _, phase := range []route.Phase{route.Waiting, route.Draining, route.Ended} {
		s, b := newSet(route.Ready)
		ep := b.Pick(0, 0, nil)
		list := b.endpoints.Load() // as held by a data path in the middle of a pick
		s.Apply(table(phase))
		b.endpoints.Store(list)
		if b.Pick(0, 0, nil) != nil {
			t.Errorf("phase %d: picked", phase)
		}
		if n := ep.Replica.InFlight(); n != 1 {
			t.Errorf("phase %d: in flight %d, want the 1 from before", phase, n)
		}
		if left, gone := ep.Replica.Leaving().Err() != nil, ep.Replica.Gone().Err() != nil; left != (phase >= route.Draining) || gone != (phase == route.Ended) {
			t.Errorf("phase %d: leaving %v, gone %v", phase, left, gone)
		}
	}
}

// TestDrainMissesNothing races picks with a drain. Once the drain has seen nothing in flight,
// nothing may be.
func TestDrainMissesNothing(t *testing.T) {
	for range 200 {
		s, b := newSet(route.Ready)
		rep := s.Replica("r0")
		var picked *Endpoint
		var all sync.WaitGroup
		all.Go(func() { picked = b.Pick(0, 0, nil) })
		s.Apply(table(route.Draining))
		seen := rep.InFlight()
		all.Wait()
		if picked != nil && seen == 0 {
			t.Fatal("a request went to a replica that was confirmed as drained")
		}
	}
}

func TestOnDecrease(t *testing.T) {
	s, b := newSet(route.Ready)
	one, two := b.Pick(0, 0, nil), b.Pick(0, 0, nil)
	var got []int
	one.Replica.OnDecrease(func(n int) { got = append(got, n) })
	s.Apply(table(route.Draining))
	one.Done()
	two.Done()
	if fmt.Sprint(got) != "[1 0]" {
		t.Errorf("got %v", got)
	}
}

func TestWaitersAreWokenInOrder(t *testing.T) {
	s, b := newSet(route.Waiting)
	var order []int
	hold := func(w *Waiter) {
		t.Helper()
		if queued, err := b.Hold(w, 0); !queued || err != nil {
			t.Fatal(queued, err)
		}
	}
	var back *Waiter
	for i := range 3 {
		w := &Waiter{Wake: func() { order = append(order, i) }}
		if hold(w); i == 1 {
			back = w
		}
	}
	s.Apply(table(route.Waiting))
	if len(order) != 0 {
		t.Error("woken while nothing is ready")
	}
	s.Apply(table(route.Ready))
	if fmt.Sprint(order) != "[0 1 2]" || b.Waiting() != 0 || s.held.Load() != 0 {
		t.Errorf("order %v, %d waiting, %d bytes held", order, b.Waiting(), s.held.Load())
	}
	order = nil
	s.Apply(table(route.Waiting))
	hold(&Waiter{Wake: func() { order = append(order, 3) }})
	hold(back)
	s.Apply(table(route.Ready))
	if fmt.Sprint(order) != "[1 3]" {
		t.Errorf("one that came back lost its turn: %v", order)
	}
}

// A client with many waiters delays others by only one request at a time, and its waiters are
// evicted when the queue is full.
func TestFairQueueing(t *testing.T) {
	s := New(Options{HoldMax: 6})
	s.Apply(table(route.Waiting))
	b := s.View().Backends[0]
	var order, refused []string
	hold := func(client byte, name string) error {
		var w *Waiter
		w = &Waiter{Client: netip.AddrFrom4([4]byte{192, 0, 2, client}), Wake: func() {
			if order = append(order, name); w.evicted {
				refused = append(refused, name)
			}
		}}
		_, err := b.Hold(w, 0)
		return err
	}
	for i := range 6 {
		if err := hold(1, fmt.Sprint("greedy", i)); err != nil {
			t.Fatal(err)
		}
	}
	if err := hold(1, "greedy6"); !errors.Is(err, ErrHoldFull) {
		t.Errorf("the greedy client's seventh: %v", err)
	}
	for client, name := range map[byte]string{2: "ann", 3: "bob"} {
		if err := hold(client, name); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
	if fmt.Sprint(refused) != "[greedy5 greedy4]" || b.Waiting() != 6 {
		t.Errorf("%v were told to go, %d wait", refused, b.Waiting())
	}
	order = nil
	for range 6 {
		b.wakeFirst()
	}
	if got := fmt.Sprint(order); got != "[greedy0 ann bob greedy1 greedy2 greedy3]" && got != "[greedy0 bob ann greedy1 greedy2 greedy3]" {
		t.Errorf("woken in the order %v", got)
	}
	if err := hold(2, "ann again"); err != nil || s.held.Load() != heldFloor {
		t.Errorf("%v, %d bytes are held", err, s.held.Load())
	}
}

// Pending waiters have the same limits, whichever finishes first.
func TestPendingWaitersAreLimited(t *testing.T) {
	s := New(Options{HoldMax: 3})
	s.Apply(table(route.Ready))
	b := s.View().Backends[0]
	var sent []string
	aside := func(client byte, name string) (*Waiter, error) {
		w := &Waiter{Client: netip.AddrFrom4([4]byte{192, 0, 2, client}), Wake: func() { sent = append(sent, name) }}
		return w, b.AddPending(w)
	}
	var greedy []*Waiter
	for i := range 3 {
		w, err := aside(1, fmt.Sprint("greedy", i))
		if err != nil {
			t.Fatal(err)
		}
		greedy = append(greedy, w)
	}
	if _, err := aside(1, "greedy3"); !errors.Is(err, ErrHoldFull) {
		t.Errorf("the greedy client's fourth: %v", err)
	}
	ann, err := aside(2, "ann")
	if err != nil || fmt.Sprint(sent) != "[greedy2]" {
		t.Errorf("ann: %v; %v were told to go", err, sent)
	}
	b.RemovePending(greedy[2]) // it was evicted
	b.RemovePending(greedy[1])
	if _, err := aside(3, "bob"); err != nil || len(sent) != 1 {
		t.Errorf("bob, for whom there is room: %v; %v were told to go", err, sent)
	}
	b.RemovePending(ann)
	b.RemovePending(greedy[0])
	if b.Waiting() != 0 || s.held.Load() != heldFloor {
		t.Errorf("%d wait, %d bytes are held", b.Waiting(), s.held.Load())
	}
}

// UDP flows, whose sources may be spoofed, leave room for other requests.
func TestFlowsHaveOwnHoldLimit(t *testing.T) {
	s := New(Options{HoldBytes: 2 * flowShare * heldFloor})
	s.Apply(table(route.Waiting))
	b := s.View().Backends[0]
	hold := func(flow bool) (*Waiter, error) {
		w := &Waiter{Wake: func() {}, Flow: flow}
		_, err := b.Hold(w, 0)
		return w, err
	}
	first, err := hold(true)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := hold(true); err != nil {
		t.Error(err)
	}
	if _, err := hold(true); !errors.Is(err, ErrHoldFull) {
		t.Errorf("a third flow, where two have their part: %v", err)
	}
	if _, err := hold(false); err != nil {
		t.Errorf("a request beside them: %v", err)
	}
	b.Unhold(first)
	if _, err := hold(true); err != nil {
		t.Errorf("a flow in the place of one that has gone: %v", err)
	}
}

func TestHoldBounds(t *testing.T) {
	s := New(Options{HoldMax: 2, HoldBytes: 3 * heldFloor})
	s.Apply(table(route.Waiting))
	b := s.View().Backends[0]
	hold := func(bytes int64) (*Waiter, error) {
		w := &Waiter{Wake: func() {}, Bytes: bytes}
		_, err := b.Hold(w, 0)
		return w, err
	}
	first, err := hold(1)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := hold(3 * heldFloor); !errors.Is(err, ErrHoldFull) {
		t.Errorf("too many bytes: %v", err)
	}
	if _, err := hold(1); err != nil {
		t.Error(err)
	}
	if _, err := hold(1); !errors.Is(err, ErrHoldFull) {
		t.Errorf("too many: %v", err)
	}
	if !b.Unhold(first) || b.Unhold(first) {
		t.Error("Unhold takes out once")
	}
	if _, err := hold(1); err != nil {
		t.Errorf("after one left: %v", err)
	}
}

func TestWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, b := newSet(route.Waiting)
		limit := s.Now() + 10*time.Second
		if _, err := b.Wait(t.Context(), Want{Deadline: limit}); !errors.Is(err, ErrHoldTimeout) || s.Now() < limit {
			t.Errorf("%v after %v", err, s.Now())
		}
		ctx, cancel := context.WithCancelCause(t.Context())
		time.AfterFunc(time.Second, func() { cancel(errors.New("left")) })
		if _, err := b.Wait(ctx, Want{Deadline: s.Now() + time.Hour}); err == nil || err.Error() != "left" {
			t.Errorf("cancelled: %v", err)
		}
		time.AfterFunc(time.Second, func() { s.Apply(table(route.Ready)) })
		ep, err := b.Wait(t.Context(), Want{Deadline: s.Now() + time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		ep.Refused(s.Now())
		ep.Done()
		before := s.Now()
		if _, err := b.Wait(t.Context(), Want{Deadline: s.Now() + time.Hour, Avoid: ep}); err != nil || s.Now()-before != 50*time.Millisecond {
			t.Errorf("after a refusal: %v, waited %v", err, s.Now()-before)
		}
		s.Apply(&route.Table{})
		if _, err := b.Wait(t.Context(), Want{Deadline: s.Now() + time.Hour}); !errors.Is(err, ErrIdle) {
			t.Errorf("removed: %v", err)
		}
	})
}

func TestCanRetry(t *testing.T) {
	for _, c := range []struct {
		a    Attempt
		want bool
	}{
		{Attempt{}, true},
		{Attempt{Tries: 100}, true}, // nothing was sent
		{Attempt{Sent: true}, false},
		{Attempt{Sent: true, Idempotent: true}, false},
		{Attempt{Sent: true, Replayable: true}, false},
		{Attempt{Sent: true, Idempotent: true, Replayable: true, Tries: 1}, true},
		{Attempt{Sent: true, Idempotent: true, Replayable: true, Tries: maxTries}, false},
		{Attempt{Sent: true, Idempotent: true, Replayable: true, Responded: true, Tries: 1}, false},
	} {
		if got := c.a.CanRetry(); got != c.want {
			t.Errorf("%+v: %v", c.a, got)
		}
	}
}

func TestRetryBudget(t *testing.T) {
	_, b := newSet(route.Ready)
	spent := 0
	for b.Spend() {
		spent++
	}
	if spent != 500 {
		t.Errorf("%d retries at once", spent)
	}
	for range 20 {
		b.Earn()
	}
	for spent = 0; b.Spend(); spent++ {
	}
	if spent != 4 {
		t.Errorf("20 requests earn %d retries", spent)
	}
}

func TestTrafficSurvivesANewTable(t *testing.T) {
	s := New(Options{})
	routed := func() *route.Table {
		t := table(route.Ready)
		t.Routes = []*route.Route{{Path: "/", Backend: t.Backends[0]}}
		return t
	}
	s.Apply(routed())
	s.View().Routes[0].Count(200, 3*time.Millisecond, 1, 2)
	s.View().Routes[0].Count(999, time.Hour, 0, 0)
	s.Apply(routed())
	got := s.View().Routes[0].Read()
	if got.Requests() != 2 || got.Classes[2] != 1 || got.Classes[5] != 1 || got.Buckets[4] != 1 || got.Buckets[len(Bounds)] != 1 || got.In != 1 || got.Out != 2 {
		t.Errorf("got %+v", got)
	}
}

func TestRequestsOverLimitAreQueued(t *testing.T) {
	s := New(Options{})
	limited := table(route.Ready)
	limited.Backends[0].Limit = 2
	s.Apply(limited)
	b := s.View().Backends[0]
	var taken []*Endpoint
	for range 2 {
		taken = append(taken, b.Pick(1, 0, nil))
	}
	if taken[0] == nil || taken[1] == nil || b.Pick(1, 0, nil) != nil {
		t.Fatal("a replica that takes two at a time got another number")
	}
	var woken []int
	for i := range 3 {
		w := &Waiter{Wake: func() { woken = append(woken, i) }}
		if queued, err := b.Hold(w, 0); !queued || err != nil {
			t.Fatalf("waiter %d: %v, %v", i, queued, err)
		}
	}
	taken[0].Done()
	if len(woken) != 1 || woken[0] != 0 {
		t.Fatalf("after one was done %v were woken, want the first", woken)
	}
	if b.Pick(1, 0, nil) == nil {
		t.Fatal("the place that became free cannot be had")
	}
	taken[1].Done()
	if len(woken) != 2 || woken[1] != 1 {
		t.Fatalf("after two were done %v were woken, want the first two", woken)
	}
}

// The time to first byte is compared exactly with the target. Time spent waiting for a replica and
// a WebSocket's lifetime do not count.
func TestMeterCountsSlowResponses(t *testing.T) {
	s := New(Options{})
	tbl := table(route.Ready, route.Ready)
	tbl.Backends[0].Latency = 110 * time.Millisecond
	s.Apply(tbl)
	m := NewMeter(s)
	every := func(string, string) bool { return true }
	for _, want := range []struct{ answers, slow uint64 }{{6, 2}, {0, 0}} {
		m.Sample(every)
		if want.answers > 0 {
			for _, e := range *s.View().Backends[0].endpoints.Load() {
				for _, took := range []time.Duration{time.Millisecond, 110 * time.Millisecond, 110*time.Millisecond + 1} {
					e.Responded(took, 0)
				}
			}
		}
		got := m.Report()
		if len(got) != 1 || got[0].Responses != want.answers || got[0].Slow != want.slow {
			t.Errorf("reported %+v, want %+v", got, want)
		}
	}
}
