package session

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/session/raftgroup"
)

// twoApps serves two keyspaces from one loop. Their passwords are their names.
func twoApps(t *testing.T) string {
	s, err := New(Config{Loops: 1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	for _, name := range []string{"greedy", "modest"} {
		w := &wire{groups: map[uint64]*raftgroup.Group{}}
		if err := s.Open(Service{Name: name, Passwords: []string{name}}, w.join(t, 1, "", 1)); err != nil {
			t.Fatal(err)
		}
	}
	at, err := s.Listen(t.Context(), "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return at.String()
}

// The loop does not wait for the whole of one app's pipeline of slow commands. A starved client may
// miss that, so each case has several tries.
func TestSlowPipelineLetsOthersRun(t *testing.T) {
	const n = 10
	long := strings.Repeat("a", 4000)
	for slow, interrupted := range map[string]func(greedy, watcher *client) bool{
		`EVAL "redis.call('incr', 'done') for i = 1, 6e5 do end" 0`: func(_, watcher *client) bool {
			done := `"0"`
			for done == `"0"` { // the loop needs the keyspace's lock for this
				done = watcher.do("GET", "done")
			}
			return done != `"10"`
		},
		"KEYS *" + long[:1000] + "b": func(greedy, _ *client) bool {
			greedy.reply()
			return greedy.in.Buffered() < (n-1)*len("*0\r\n")
		},
	} {
		seen := false
		for try := 0; try < 10 && !seen; try++ {
			addr := twoApps(t)
			greedy, watcher, modest := dial(t, addr, "greedy"), dial(t, addr, "greedy"), dial(t, addr, "modest")
			greedy.expect("OK", "MSET", long, "v", "done", "0")
			if _, err := io.WriteString(greedy, strings.Repeat(slow+"\r\n", n)); err != nil {
				t.Fatal(err)
			}
			seen = interrupted(greedy, watcher)
			modest.expect("OK", "SET", "k", "v")
		}
		if !seen {
			t.Errorf("%.20s: the loop served nobody until the pipeline had ended", slow)
		}
	}
}

// Reads that wait for their turn keep their order.
func TestPostponedReadsStayInOrder(t *testing.T) {
	w := &wire{groups: map[uint64]*raftgroup.Group{}}
	serveOn(t, w.join(t, 1, "", 1, 2), nil)
	c := dial(t, serveOn(t, w.join(t, 2, "", 1, 2), nil), "secret")
	long := strings.Repeat("a", 1600)
	for c.do("MSET", long, "v", "digits", "0123456789") != "OK" { // no leader yet
	}
	pipeline := ""
	for i := range 80 { // more than one read of the socket
		pipeline += fmt.Sprintf("KEYS *%sb\r\nGETRANGE digits %d %[2]d\r\n", long[:1000], i%10)
	}
	go io.WriteString(c, pipeline)
	for i := range 80 {
		c.expectReply("[]")
		c.expectReply(fmt.Sprintf(`"%d"`, i%10))
	}
}

func TestBuffersAreLimited(t *testing.T) {
	before := maxBuffered
	t.Cleanup(func() { maxBuffered = before })
	maxBuffered = 4 << 20
	addr := twoApps(t)
	greedy, other := dial(t, addr, "greedy"), dial(t, addr, "greedy")
	greedy.expect(":1000001", "SETRANGE", "big", "1000000", "x")
	if _, err := io.WriteString(greedy, "INCR n\r\n"+strings.Repeat("GET big\r\n", 20)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.CopyN(io.Discard, greedy.in, 20_000_000); err == nil {
		t.Error("all replies were buffered")
	}
	if got := other.do("GET", "big"); len(got) < 1_000_000 {
		t.Errorf("another connection gets %.80s", got)
	}
}
