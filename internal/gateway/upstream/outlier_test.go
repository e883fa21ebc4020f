package upstream

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/route"
)

// shares makes n sequential picks at now and returns how often each replica was picked.
func shares(b *Backend, n int, now time.Duration) map[string]int {
	got := map[string]int{}
	for range n {
		e := b.Pick(rand.Uint64(), now, nil)
		got[e.Replica.ID]++
		e.Done()
	}
	return got
}

func endpointOf(b *Backend, replica string) *Endpoint {
	for _, e := range *b.endpoints.Load() {
		if e.Replica.ID == replica {
			return e
		}
	}
	return nil
}

func TestOutliersAreAvoidedTemporarily(t *testing.T) {
	_, b := newSet(route.Ready, route.Ready, route.Ready)
	bad := endpointOf(b, "r1")
	for range outlierAfter - 1 {
		bad.RecordResult(false, 0)
	}
	bad.RecordResult(true, 0) // not in a row
	bad.RecordResult(false, 0)
	if n := shares(b, 100, 0)["r1"]; n == 0 {
		t.Fatal("passed over although it has answered well between")
	}
	now := time.Duration(0)
	for i, pause := range []time.Duration{1, 2, 4, 8, 16, 30, 30} {
		for range outlierAfter {
			bad.RecordResult(false, now)
		}
		if n := shares(b, 100, now)["r1"]; n != 0 {
			t.Fatalf("an outlier for the %dth time got %d of 100", i+1, n)
		}
		if now += pause * time.Second; bad.Outlier(now) || !bad.Outlier(now-1) {
			t.Fatalf("the %dth time it is an outlier does not end after %s", i+1, pause*time.Second)
		}
	}
	now += outlierLongest + 1
	bad.RecordResult(true, now)
	for range outlierAfter {
		bad.RecordResult(false, now)
	}
	if bad.Outlier(now + outlierFirst) {
		t.Error("what was long ago makes it an outlier for longer")
	}
}

func TestPanicThreshold(t *testing.T) {
	_, b := newSet(route.Ready, route.Ready, route.Ready)
	for _, id := range []string{"r0", "r1"} {
		for range outlierAfter {
			endpointOf(b, id).RecordResult(false, 0)
		}
	}
	got := shares(b, 300, 0)
	if got["r0"] == 0 || got["r1"] == 0 {
		t.Errorf("with one sound replica of three it alone is used: %v", got)
	}
}

func TestSlowStart(t *testing.T) {
	now := time.Unix(0, 0)
	s := New(Options{Now: func() time.Time { return now }})
	s.Apply(table(route.Ready, route.Ready))
	now = now.Add(time.Minute)
	s.Apply(table(route.Ready, route.Ready, route.Ready))
	b := s.View().Backends[0]
	load := func(at time.Duration) int {
		got := 0
		var taken []*Endpoint
		for range 300 {
			e := b.Pick(rand.Uint64(), time.Minute+at, nil)
			if taken = append(taken, e); e.Replica.ID == "r2" {
				got++
			}
		}
		for _, e := range taken {
			e.Done()
		}
		return got
	}
	first, half, all := load(0), load(slowStart/2), load(slowStart)
	if first < 15 || first > 60 || half <= first || all < 90 || all > 110 {
		t.Errorf("of 300 in flight at a time it had %d at first, %d after half of the time and %d after all of it", first, half, all)
	}
}
