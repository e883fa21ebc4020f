package liveness_test

import (
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/plan/liveness"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const ms = time.Millisecond

func TestLeaseTakesEnoughWitnesses(t *testing.T) {
	cases := []struct {
		name      string
		witnesses []string
		acked     []string
		until     time.Duration
		endless   bool
	}{
		{"nobody acknowledged", []string{"a", "b", "c"}, nil, 0, false},
		{"one of three", []string{"a", "b", "c"}, []string{"a"}, 0, false},
		{"two of three", []string{"a", "b", "c"}, []string{"c", "a"}, 1600 * ms, false},
		{"another member", []string{"a", "b", "c"}, []string{"a", "d"}, 0, false},
		{"itself and one of three", []string{"a", "b", "n"}, []string{"b"}, 1600 * ms, false},
		{"two of four", []string{"a", "b", "c", "d"}, []string{"b", "d"}, 1600 * ms, false},
		{"itself alone", []string{"n"}, nil, 0, true},
		{"itself and another", []string{"a", "n"}, nil, 0, true},
		{"one of two", []string{"a", "b"}, []string{"b"}, 1600 * ms, false},
		{"no witnesses", nil, nil, 0, true},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			l := liveness.NewLease("n", liveness.DefaultLease)
			l.Follow(1, c.witnesses, nil)
			b := l.NextHeartbeat(100 * ms)
			l.NextHeartbeat(350 * ms)
			for _, w := range c.acked {
				l.Acked(w, b.Seq)
			}
			until, endless := l.Until()
			if endless != c.endless || !endless && until != c.until {
				t.Errorf("until %v, endless %v; want %v, %v", until, endless, c.until, c.endless)
			}
		})
	}
}

func TestLeaseOfTheFormerWitnessesCountsUntilItIsSettled(t *testing.T) {
	l := liveness.NewLease("n", liveness.DefaultLease)
	l.Follow(1, []string{"a", "b", "c"}, [][]string{{"n"}})
	if _, endless := l.Until(); !endless || l.Settle(0) {
		t.Error("a node that gets its first witnesses has lost its lease, or gave it up")
	}
	b := l.NextHeartbeat(0)
	l.Acked("a", b.Seq)
	l.Acked("b", b.Seq)
	if !l.Settle(100 * ms) {
		t.Error("its witnesses grant a lease, and it does not settle")
	}
	if until, endless := l.Until(); endless || until != liveness.DefaultLease {
		t.Errorf("until %v, endless %v", until, endless)
	}
}

func TestLeaseRunsFromSendTime(t *testing.T) {
	l := liveness.NewLease("n", liveness.DefaultLease)
	l.Follow(1, []string{"a"}, nil)
	first, second := l.NextHeartbeat(0), l.NextHeartbeat(250*ms)
	l.Acked("a", second.Seq)
	l.Acked("a", first.Seq) // too late to extend the lease
	l.Acked("a", 99)        // never sent
	if until, _ := l.Until(); until != 1750*ms {
		t.Errorf("until %v", until)
	}
}

// listener is a witness that knows node n.
func listener(standing *holdfast.NodeStatus) *liveness.Witness {
	w := liveness.NewWitness("a", 0)
	w.Nodes(0, []*holdfast.Node{{ID: "n"}}, func(string) *holdfast.NodeStatus { return standing })
	return w
}

// listen calls Report every 250 ms between from and to, and returns the suspicion of n.
func listen(w *liveness.Witness, from, to time.Duration) holdfast.Suspicion {
	for at := from; at < to; at += 250 * ms {
		w.Report(at)
	}
	return w.Report(to).Suspicions["n"]
}

func TestWitnessSuspectsThenVotes(t *testing.T) {
	w := listener(&holdfast.NodeStatus{Epoch: 3})
	if !w.Receive(1000*ms, liveness.Heartbeat{Node: "n", Epoch: 3, Lease: liveness.DefaultLease}) {
		t.Fatal("a beat is refused")
	}
	if s := listen(w, 1000*ms, 1800*ms); s.Liveness != "" {
		t.Errorf("after 0.8 s it says %+v", s)
	}
	if s := listen(w, 1800*ms, 1900*ms); s.Liveness != holdfast.Suspect {
		t.Errorf("after 0.9 s it says %+v", s)
	}
	if s := listen(w, 1900*ms, 1000*ms+liveness.DeadAfter(liveness.DefaultLease)); s.Liveness != holdfast.Suspect {
		t.Errorf("at the limit it says %+v", s)
	}
	if s := listen(w, 3000*ms, 3100*ms); s.Liveness != holdfast.Dead || s.Epoch != 3 || s.Resumed {
		t.Errorf("after 2.1 s it says %+v", s)
	}
}

func TestVoteBinds(t *testing.T) {
	w := listener(&holdfast.NodeStatus{Epoch: 3})
	listen(w, 0, 2500*ms)
	if w.Receive(2600*ms, liveness.Heartbeat{Node: "n", Epoch: 3, Lease: liveness.DefaultLease}) {
		t.Error("a beat of the epoch that was voted on is acknowledged")
	}
	if s := w.Report(2700 * ms).Suspicions["n"]; s.Liveness != holdfast.Dead || !s.Resumed {
		t.Errorf("it says %+v of a node that it hears again", s)
	}
	if !w.Receive(2800*ms, liveness.Heartbeat{Node: "n", Epoch: 4, Lease: liveness.DefaultLease}) {
		t.Error("a beat of the next epoch is refused")
	}
	if w.Receive(2900*ms, liveness.Heartbeat{Node: "n", Epoch: 3, Lease: liveness.DefaultLease}) {
		t.Error("a beat of an epoch that is over is acknowledged")
	}
	if s := w.Report(3000 * ms).Suspicions["n"]; s.Liveness != "" {
		t.Errorf("it says %+v of a node in a new epoch", s)
	}
}

func TestVotesOutliveTheMember(t *testing.T) {
	record := listener(&holdfast.NodeStatus{Epoch: 3})
	listen(record, 0, 2500*ms)
	w := listener(&holdfast.NodeStatus{Epoch: 3})
	w.Restore(record.Report(2500 * ms))
	if w.Receive(10*ms, liveness.Heartbeat{Node: "n", Epoch: 3, Lease: liveness.DefaultLease}) {
		t.Error("after a restart a beat is acknowledged that was voted on")
	}
}

func TestWitnessStallDoesNotCountAgainstNode(t *testing.T) {
	w := listener(&holdfast.NodeStatus{Epoch: 1})
	w.Receive(1000*ms, liveness.Heartbeat{Node: "n", Epoch: 1, Lease: liveness.DefaultLease})
	if s := w.Report(time.Hour).Suspicions["n"]; s.Liveness != "" {
		t.Errorf("it woke up and says %+v", s)
	}
	if s := listen(w, time.Hour, time.Hour+2500*ms); s.Liveness != holdfast.Dead {
		t.Errorf("it says %+v of a node that is silent while it listens", s)
	}
}

func TestALongerLeaseIsWaitedFor(t *testing.T) {
	w := listener(&holdfast.NodeStatus{Epoch: 1})
	w.Receive(0, liveness.Heartbeat{Node: "n", Epoch: 1, Lease: 10 * time.Second})
	if s := listen(w, 0, 10*time.Second); s.Liveness == holdfast.Dead {
		t.Error("a node is voted dead that asked for ten seconds")
	}
	w.Receive(10*time.Second, liveness.Heartbeat{Node: "n", Epoch: 1, Lease: liveness.DefaultLease})
	if s := listen(w, 10*time.Second, 13*time.Second); s.Liveness == holdfast.Dead {
		t.Error("a shorter lease cuts the longer one short")
	}
	if s := listen(w, 13*time.Second, 15*time.Second); s.Liveness != holdfast.Dead {
		t.Errorf("it says %+v", s)
	}
}

var now = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// says builds a case from "a:dead@3 b:suspect c:back@3 d:-", where "-" is a member without a
// report.
func says(c liveness.Case, words string) liveness.Case {
	reports := make(map[string]*holdfast.LivenessReport)
	for _, word := range strings.Fields(words) {
		member, what, _ := strings.Cut(word, ":")
		what, epoch, _ := strings.Cut(what, "@")
		s := holdfast.Suspicion{Liveness: holdfast.Liveness(what)}
		if epoch != "" {
			s.Epoch = uint64(epoch[0] - '0')
		}
		if what == "back" {
			s.Liveness, s.Resumed = holdfast.Dead, true
		}
		if what != "-" {
			reports[member] = &holdfast.LivenessReport{Node: member, Suspicions: map[string]holdfast.Suspicion{c.Node.ID: s}}
		}
	}
	c.Report = func(member string) *holdfast.LivenessReport { return reports[member] }
	return c
}

func TestJudge(t *testing.T) {
	three := []string{"a", "b", "c"}
	cases := []struct {
		name     string
		node     uint64 // epoch in its record
		standing holdfast.NodeStatus
		members  []string
		says     string
		want     string // liveness, epoch, witnesses, former
	}{
		{"a new node gets witnesses", 0, holdfast.NodeStatus{}, three, "a: b: c:", " 1 a,b,c n"},
		{"it is not dead before it knows them", 0, holdfast.NodeStatus{Epoch: 1, Witnesses: three, FormerWitnesses: [][]string{{"n"}}}, three, "a:dead@1 b:dead@1 c:dead@1", "suspect 1 a,b,c n"},
		{"it knows them", 1, holdfast.NodeStatus{Epoch: 1, Witnesses: three, FormerWitnesses: [][]string{{"n"}}}, three, "a: b: c:", " 1 a,b,c "},
		{"one lost it", 1, holdfast.NodeStatus{Epoch: 1, Witnesses: three}, three, "a:dead@1 b: c:suspect", "suspect 1 a,b,c "},
		{"two lost it", 1, holdfast.NodeStatus{Epoch: 1, Witnesses: three}, three, "a:dead@1 b: c:dead@1", "dead 1 a,b,c "},
		{"two lost it an epoch ago", 2, holdfast.NodeStatus{Epoch: 2, Witnesses: three}, three, "a:dead@1 b: c:dead@1", " 2 a,b,c "},
		{"two lost it, one hears it again", 1, holdfast.NodeStatus{Epoch: 1, Witnesses: three}, three, "a:back@1 b: c:dead@1", " 2 a,b,c "},
		{"the dead say nothing", 1, holdfast.NodeStatus{Epoch: 1, Witnesses: three}, three, "a:dead@1 b:suspect c:-", "suspect 1 a,b,c "},
		{"it comes back", 1, holdfast.NodeStatus{Liveness: holdfast.Dead, Epoch: 1, Witnesses: three}, three, "a:back@1 b:back@1 c:dead@1", "alive 2 a,b,c "},
		{"it comes back to other members", 1, holdfast.NodeStatus{Liveness: holdfast.Dead, Epoch: 1, Witnesses: three}, []string{"c", "d", "e"}, "c:dead@1 d:back@1 e:", "alive 2 c,d,e "},
		{"dead stays dead", 1, holdfast.NodeStatus{Liveness: holdfast.Dead, Epoch: 1, Witnesses: three}, three, "a:dead@1 b:dead@1 c:", "dead 1 a,b,c "},
		{"a member more", 1, holdfast.NodeStatus{Epoch: 1, Witnesses: three}, []string{"a", "b", "c", "d"}, "a: b: c: d:", " 2 a,b,c,d a,b,c"},
		{"another member, before it knows the last", 1, holdfast.NodeStatus{Epoch: 2, Witnesses: three, FormerWitnesses: [][]string{{"a", "b"}}}, []string{"a", "b", "d"}, "a: b: c: d:", " 3 a,b,d a,b|a,b,c"},
		{"lost by the new group, not by the former", 1, holdfast.NodeStatus{Epoch: 2, Witnesses: []string{"c", "d", "e"}, FormerWitnesses: [][]string{three}}, []string{"c", "d", "e"}, "a: b: c:dead@2 d:dead@2 e:", "suspect 2 c,d,e a,b,c"},
		{"lost by both groups", 1, holdfast.NodeStatus{Epoch: 2, Witnesses: []string{"c", "d", "e"}, FormerWitnesses: [][]string{three}}, []string{"c", "d", "e"}, "a:dead@2 b: c:dead@2 d:dead@2 e:", "dead 2 c,d,e a,b,c"},
		{"a suspect is heard again", 1, holdfast.NodeStatus{Liveness: holdfast.Suspect, Epoch: 1, Witnesses: three}, three, "a: b: c:suspect", "alive 1 a,b,c "},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			c.standing.Node = "n"
			at := liveness.Case{Node: &holdfast.Node{ID: "n", Epoch: c.node}, Status: &c.standing, Members: c.members}
			got, _ := liveness.Judge(says(at, c.says), now)
			text := strings.Join([]string{string(got.Liveness), string(rune('0' + got.Epoch)), strings.Join(got.Witnesses, ","), formers(got.FormerWitnesses)}, " ")
			if text != c.want {
				t.Errorf("got %q, want %q (%s)", text, c.want, got.Reason)
			}
		})
	}
}

func formers(groups [][]string) string {
	var out []string
	for _, g := range groups {
		out = append(out, strings.Join(g, ","))
	}
	return strings.Join(out, "|")
}

func TestFlapsLengthenCooldown(t *testing.T) {
	st := holdfast.NodeStatus{Node: "n", Epoch: 1, Witnesses: []string{"a"}}
	at := now
	fall := func() time.Duration {
		st.Liveness, st.Since = holdfast.Suspect, at
		c := says(liveness.Case{Node: &holdfast.Node{ID: "n", Epoch: 1}, Status: &st, Members: []string{"a"}}, "a:")
		st, _ = liveness.Judge(c, at)
		return st.CooldownUntil.Sub(at)
	}
	if first, second, third := fall(), fall(), fall(); first != 5*time.Second || second != 2*first || third != 2*second {
		t.Errorf("calm for %v, %v, %v", first, second, third)
	}
	at = at.Add(time.Hour)
	if again := fall(); again != 5*time.Second {
		t.Errorf("after an hour calm for %v", again)
	}
}

func TestWitnessIgnoresAnEvictedNode(t *testing.T) {
	w, st := liveness.NewWitness("a", 0), &holdfast.NodeStatus{Node: "n", Epoch: 1, Evicted: true}
	now := time.Duration(0)
	beat := func() bool {
		now += liveness.HeartbeatInterval(liveness.DefaultLease)
		w.Nodes(now, []*holdfast.Node{{ID: "n"}}, func(string) *holdfast.NodeStatus { return st })
		return w.Receive(now, liveness.Heartbeat{Node: "n", Epoch: st.Epoch, Lease: liveness.DefaultLease})
	}
	for range 12 {
		if beat() {
			t.Fatal("it acknowledges a heartbeat")
		}
	}
	if s := w.Report(now).Suspicions["n"]; s.Liveness != holdfast.Dead || s.Resumed {
		t.Errorf("it reports %+v", s)
	}
	if st.Evicted = false; beat() || !w.Report(now).Suspicions["n"].Resumed {
		t.Errorf("after the readmission, it reports %+v, or acknowledges the epoch of its vote", w.Report(now))
	}
	if st.Epoch++; !beat() {
		t.Error("it ignores the next epoch")
	}
}
