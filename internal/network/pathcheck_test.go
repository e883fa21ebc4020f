package network

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
)

func TestPathVerdict(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 0))
	none := func(int) bool { return false }
	for _, c := range []struct {
		name    string
		peers   int
		answers func(peer int) bool // peers are numbered from 2
		witness bool
		want    Verdict // not compared for a lossy link, which may cause warnings
	}{
		{"healthy", 2, func(int) bool { return true }, true, Verdict{}},
		{"alone", 0, none, false, Verdict{}},
		{"broken", 2, none, true, Verdict{Problem: "cannot reach containers on n2, n3"}},
		{"broken in a large cluster", 200, none, true, Verdict{Problem: "cannot reach containers on any other node"}},
		{"one peer is broken", 2, func(p int) bool { return p != 3 }, true, Verdict{Warning: "cannot reach containers on n3"}},
		{"a rack is broken", 50, func(p int) bool { return p > 20 }, true, Verdict{Warning: "cannot reach containers on n10, n11, n12, and others"}},
		{"two nodes", 1, none, true, Verdict{Warning: "cannot reach containers on n2"}},
		{"all nodes filter pings", 2, none, false, Verdict{Warning: "cannot reach containers on n2, n3"}},
		{"lossy", 2, func(int) bool { return random.Float64() < 0.4*0.4 }, true, Verdict{}},
	} {
		var peers []PathPeer
		for i := 2; i < c.peers+2; i++ {
			peers = append(peers, PathPeer{ID: fmt.Sprint(i), Name: fmt.Sprint("n", i), Addr: netip.AddrFrom4([4]byte{10, 223, 192, byte(i)})})
		}
		var s pathState
		round := func(answers func(int) bool) Verdict {
			probed, answered := s.next(peers), map[netip.Addr]bool{}
			if len(probed) > 2*fanout {
				t.Fatalf("%s: %d probes in one round", c.name, len(probed))
			}
			for _, p := range probed {
				if answers(int(p.Addr.As4()[3])) {
					answered[p.Addr] = true
				}
			}
			if s.needsWitness() {
				s.witnessed = c.witness
			}
			s.record(peers, probed, answered)
			return s.judge(peers, nil)
		}
		for i := range 5000 {
			got, problem := round(c.answers), c.want.Problem
			if i < missLimit {
				problem = ""
			}
			if got.Problem != problem || i > 1000 && c.name != "lossy" && got != c.want {
				t.Fatalf("%s, round %d: got %+v, want %+v", c.name, i, got, c.want)
			}
		}
		for range peers {
			round(func(int) bool { return true })
		}
		if got := s.judge(peers, nil); got != (Verdict{}) || !s.settled() {
			t.Errorf("%s: after the fault: %+v, %+v", c.name, got, s)
		}
	}
	if got := new(pathState).judge(nil, errors.New("one\ntwo")); got != (Verdict{Warning: "cannot repair its network: one"}) {
		t.Errorf("a failing repair: %+v", got)
	}
}

func TestOnlyTheBrokenNodeBlamesItself(t *testing.T) {
	eachPath(t, func(t *testing.T, c *cluster, a, b *member) {
		c.join(1, a.self.Link.Mode)
		c.apply()
		checks := map[string]*PathCheck{}
		var wrong atomic.Pointer[Verdict]
		for _, m := range c.nodes {
			var peers []PathPeer
			for _, o := range c.tableOf(m).Others {
				peers = append(peers, PathPeer{ID: o.ID, Name: o.ID, Addr: o.Link.Addr, Trusted: true})
			}
			checks[m.self.ID] = &PathCheck{
				Peers: func() []PathPeer { return slices.Clone(peers) }, Unrepaired: m.Unrepaired,
				Ask: func(_ context.Context, id string) bool { return checks[id].Reaches(m.self.ID) },
				Changed: func(v Verdict) {
					if m != a && v.Problem != "" {
						wrong.Store(&v)
					}
				},
			}
		}
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer cancel()
		for _, m := range c.nodes {
			running.Go(func() { _ = m.box.do(func() error { return checks[m.self.ID].Run(ctx) }) })
		}
		expect := func(m *member, want Verdict) {
			t.Helper()
			eventually(t, m.self.ID, func() error {
				if got := checks[m.self.ID].verdict.Load(); got == nil || *got != want || checks[m.self.ID].Problem() != want.Problem {
					return fmt.Errorf("got %+v, want %+v", got, want)
				}
				return nil
			})
		}
		a.sh("nft 'table ip fault { chain out { type filter hook postrouting priority 0; udp dport { 7444, 7445 } drop; ip daddr 10.0.0.0/8 oifname eth0 drop; }; }'")
		expect(a, Verdict{Problem: "cannot reach containers on node2, node3"})
		expect(b, Verdict{Warning: "cannot reach containers on node1"})
		a.sh("nft delete table ip fault")
		expect(a, Verdict{})
		expect(b, Verdict{})
		if v := wrong.Load(); v != nil {
			t.Errorf("a healthy node blamed itself: %+v", *v)
		}
	})
}

func TestOnlyTrustedPeersConfirmAFault(t *testing.T) {
	c := &PathCheck{Ask: func(_ context.Context, id string) bool { return id == "liar" }}
	for turn := range 4 {
		if c.askTrusted(t.Context(), []PathPeer{{ID: "liar"}, {ID: "member", Trusted: true}}, turn) {
			t.Error("an untrusted peer was believed")
		}
	}
}
