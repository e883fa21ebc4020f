// Package clock provides the cluster's time. Nodes compare each other's timestamps, so one wrong
// wall clock would end waits early or prolong them by hours. The cluster's time is the node's wall
// clock, unless that has jumped and no other member's has, or the members agree on another time.
// The members' clocks are read from Node.Seen.
//
// May import package holdfast, api, store, monitor/warnings, sys/pause and the standard library.
package clock

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/monitor/warnings"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	// tolerance is the difference up to which clocks agree. A record can be 30 s old when it is first
	// seen after a partition.
	tolerance = time.Minute
	// maxAge is how long a reading counts. Nodes write their record every 30 s.
	maxAge = 75 * time.Second
)

// Clock tells the cluster's time. The zero value tells the wall clock's until Follow runs. It is
// safe for concurrent use.
type Clock struct {
	mu       sync.Mutex
	last     reading            // the last result of Now
	others   int                // members other than this node
	sole     bool               // the cluster has one member
	readings map[string]reading // of those members
}

// reading is a clock's value at a moment of this process's monotonic clock, which is zero if unknown.
type reading struct{ value, at time.Time }

func (r reading) advanced(to time.Time) time.Time { return r.value.Add(to.Sub(r.at)) }

// Now returns the cluster's time.
func (c *Clock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	if c.others == 0 {
		c.last = reading{now, now}
		return now
	}
	var others []time.Time
	for _, r := range c.readings {
		if now.Sub(r.at) < maxAge {
			others = append(others, r.advanced(now))
		}
	}
	c.last = reading{choose(c.last.advanced(now), now, others, c.sole), now}
	return c.last.value
}

// choose returns the cluster's time. steady is its last value plus the time since, own is the wall
// clock, and others are the clocks of other members.
func choose(steady, own time.Time, others []time.Time, sole bool) time.Time {
	if slices.ContainsFunc(others, near(own)) {
		return own
	}
	for i, theirs := range others {
		if sole || slices.ContainsFunc(others[i+1:], near(theirs)) {
			if near(theirs)(steady) {
				return steady // it is more precise
			}
			return theirs
		}
	}
	if near(own)(steady) {
		return own
	}
	return steady
}

func near(a time.Time) func(time.Time) bool {
	return func(b time.Time) bool { return a.Round(0).Sub(b).Abs() <= tolerance }
}

// Follow reads the members' clocks until ctx is done, and returns ctx's cause. It keeps a warning in
// set while the wall clock is wrong.
func (c *Clock) Follow(ctx context.Context, state *store.Store, self string, set *warnings.Set) error {
	for {
		c.Now() // a jump is measured from here
		c.observe(state.Snapshot(), self)
		if off := time.Now().Round(0).Sub(c.Now()); off.Abs() > tolerance {
			set.Store("clock", api.Problem{
				What:   fmt.Sprintf("this node's clock is off by %s: Holdfast uses the other members' time, but containers do not", off.Round(time.Minute)),
				Advice: "correct it: timedatectl set-ntp true", Served: true,
			})
		} else {
			set.Delete("clock")
		}
		if pause.For(ctx, pause.Aligned(250*time.Millisecond)) != nil {
			return context.Cause(ctx)
		}
	}
}

func (c *Clock) observe(snap *store.Snapshot, self string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	members, readings := 0, map[string]reading{}
	for id, n := range snap.Nodes.All("") {
		if snap.NodeStatus(id).Role != holdfast.RoleMember {
			continue
		}
		if members++; id == self {
			continue
		}
		r, known := c.readings[id]
		if known && !r.value.Equal(n.Seen) { // the age of the first value is unknown
			r.at = time.Now()
		}
		readings[id] = reading{n.Seen, r.at}
	}
	c.readings, c.others, c.sole = readings, len(readings), members == 1
}
