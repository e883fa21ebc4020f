package upstream

import (
	"context"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/route"
)

func TestAnUnansweredEndpointIsEjectedWhileItIsUnreachable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var lost atomic.Bool
		var probes atomic.Int32
		s := New(Options{Reachable: func(context.Context, netip.AddrPort) bool {
			probes.Add(1)
			return !lost.Load()
		}})
		s.Apply(table(route.Ready, route.Ready))
		b, ep := s.View().Backends[0], s.Endpoints()[0]
		expect := func(want ...string) {
			t.Helper()
			time.Sleep(time.Minute)
			if got := slices.Collect(b.Usable); !slices.Equal(got, want) {
				t.Fatalf("usable: %v, want %v", got, want)
			}
		}

		for range 100 { // impatient clients
			ep.Unanswered()
		}
		expect("r0", "r1")
		if n := probes.Load(); n != 1 {
			t.Errorf("%d probes, want 1", n)
		}

		lost.Store(true)
		ep.Unanswered()
		expect("r1")
		if _, found := b.PickReplica("r0", b.Now()); found != Refuses {
			t.Errorf("PickReplica found %v", found)
		}

		lost.Store(false)
		expect("r0", "r1")

		lost.Store(true)
		ep.Unanswered()
		s.Apply(table()) // ends the probe; synctest fails if it remains
	})
}

func TestAnEndpointThatRespondsDuringAFailedProbeIsNotEjected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(Options{Reachable: func(context.Context, netip.AddrPort) bool {
			time.Sleep(probeTimeout)
			return false
		}})
		s.Apply(table(route.Ready))
		defer s.Apply(table())
		b, ep := s.View().Backends[0], s.Endpoints()[0]
		ep.Unanswered()
		time.Sleep(probeTimeout / 2)
		ep.Responded(time.Millisecond, s.Now())
		time.Sleep(time.Minute)
		if got := slices.Collect(b.Usable); len(got) != 1 {
			t.Errorf("usable: %v", got)
		}
	})
}
