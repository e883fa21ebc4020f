package postgres

import (
	"errors"
	"fmt"
	"maps"
	"testing"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// lease is a Monitor that only knows whether the node holds its lease.
type lease bool

func (lease) Report(holdfast.MemberStatus) {}
func (l lease) Leased() bool               { return bool(l) }

func TestAnIsolatedPrimaryIsFenced(t *testing.T) {
	for name, c := range map[string]struct {
		sync     []string
		replying string
		leased   lease
		fenced   bool
	}{
		"nobody replies":                  {sync: []string{"b"}, fenced: true},
		"an asynchronous standby replies": {sync: []string{"b"}, replying: "c", fenced: true},
		"the synchronous standby replies": {sync: []string{"b"}, replying: "b"},
		"it has a lease":                  {sync: []string{"b"}, leased: true},
		"it can have no successor":        {},
	} {
		p := &primary{Engine: &Engine{served: true}, orders: database.Orders{Sync: c.sync}, monitor: c.leased, replies: map[string]string{}}
		for poll := range 2 * isolatedAfter {
			senders := []walSender{{node: "b", replied: "long ago"}, {node: "c", replied: "long ago"}}
			for i := range senders {
				if senders[i].node == c.replying {
					senders[i].replied = fmt.Sprint(poll)
				}
			}
			if err := p.checkIsolation(senders); errors.Is(err, driver.ErrFenced) != (c.fenced && poll >= isolatedAfter) {
				t.Errorf("%s, poll %d: %v", name, poll, err)
			}
		}
	}
}

func TestLagCountsOnlyMembersThatReplay(t *testing.T) {
	senders := []walSender{{node: "behind", replayed: 60}, {node: "ahead", replayed: 120}, {node: "copying"}, {replayed: 10}}
	got := (&primary{Engine: &Engine{}}).status(identity{}, senders, 100).Lag
	if want := map[string]int64{"behind": 40, "ahead": 0}; !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
