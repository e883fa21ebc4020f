package session

import (
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/session/raftgroup"
)

// Keys keep their TTLs when the leader's wall clock jumps, and dates follow the majority.
func TestClockJumps(t *testing.T) {
	for _, voters := range [][]uint64{{1}, {1, 2, 3}} {
		t.Run(fmt.Sprint(len(voters), " voters"), func(t *testing.T) {
			t.Parallel()
			w := &wire{groups: map[uint64]*raftgroup.Group{}}
			var offsets [4]atomic.Int64
			var c *client
			for _, id := range voters {
				now := func() time.Time { return time.Now().Add(time.Duration(offsets[id].Load())) }
				c = dial(t, serveOn(t, w.joinAt(t, now, id, "", voters...), nil), "secret")
			}
			do := func(args ...string) string {
				for {
					if reply := c.do(args...); !strings.HasPrefix(reply, "TRYAGAIN") && !strings.HasPrefix(reply, "UNKNOWN") {
						return reply
					}
				}
			}
			hourLeft := func(key string) bool {
				n, _ := strconv.Atoi(strings.TrimPrefix(do("TTL", key), ":"))
				return n > 3000 && n < 3700
			}
			do("SET", "old", "v", "EX", "3600")
			leader := w.groups[1].Leader()
			for _, jump := range []time.Duration{5 * time.Hour, 0, -5 * time.Hour} {
				offsets[leader].Store(int64(jump))
				date := time.Now()
				if len(voters) == 1 {
					date = date.Add(jump)
				}
				for do("SET", "dated", "v", "EXAT", fmt.Sprint(date.Unix()+3600)); !hourLeft("dated"); time.Sleep(50 * time.Millisecond) {
					do("SET", "dated", "v", "EXAT", fmt.Sprint(date.Unix()+3600))
					if !hourLeft("old") {
						t.Fatalf("after a jump to %s, TTL is %s", jump, do("TTL", "old"))
					}
				}
				for do("SET", "short", "v", "PX", "150"); do("EXISTS", "short") != ":0"; time.Sleep(50 * time.Millisecond) {
				}
				if !hourLeft("old") {
					t.Fatalf("after a jump to %s, TTL is %s", jump, do("TTL", "old"))
				}
			}
		})
	}
}
