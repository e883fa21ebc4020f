package recovery

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestFullDisks(t *testing.T) {
	// One character per second: the leader's disk is Full, has room (.), or there is no leader (?).
	for name, tt := range map[string]struct {
		leader string
		want   bool
	}{
		"only this member is full":       {"..........", false},
		"leadership moves on":            {"FFF?F.....", false},
		"leadership returns briefly":     {"FFFF.FFFF?", false},
		"quorum is lost":                 {"F????????F", false},
		"all members are full":           {"FFF?FFF?FF", true},
		"another member has space again": {"FFFFFFFFF.", false},
	} {
		synctest.Test(t, func(t *testing.T) {
			var member, worker FullDisks
			expect := func(want bool) {
				t.Helper()
				entries, _, err := member.Announce(Frozen{}).Range(t.Context(), ProbePrefix)
				check(t, err)
				worker.Adopt(entries)
				_, onMember := member.Since()
				_, onWorker := worker.Since()
				if onMember != want || onWorker != want {
					t.Errorf("%s: the member reports %t and the worker %t, want %t", name, onMember, onWorker, want)
				}
				if state, _, _ := member.Announce(Frozen{}).Range(t.Context(), ""); len(state) > 0 {
					t.Errorf("%s: the state has %v", name, state)
				}
			}
			began := time.Now()
			second := func() int { return int(time.Since(began) / time.Second) }
			go member.Follow(t.Context(), func() bool { return second() < len(tt.leader) }, func(context.Context) (bool, error) {
				if tt.leader[second()] == '?' {
					return false, ErrNoQuorum
				}
				return tt.leader[second()] == 'F', nil
			})
			time.Sleep(time.Duration(len(tt.leader))*time.Second - time.Millisecond)
			expect(tt.want)
			time.Sleep(time.Second) // its own disk has space again
			expect(false)
		})
	}
}
