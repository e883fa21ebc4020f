package session

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/raftgroup"
)

// both runs a test without a log and with one.
func both(t *testing.T, f func(t *testing.T, addr string)) {
	t.Run("memory", func(t *testing.T) { f(t, serve(t, nil)) })
	t.Run("disk", func(t *testing.T) {
		w := &wire{groups: map[uint64]*raftgroup.Group{}}
		f(t, serveOn(t, w.join(t, 1, t.TempDir(), 1), nil))
	})
}

func TestAuthRequired(t *testing.T) {
	s, err := New(Config{Loops: 1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	for _, name := range []string{"a", "b"} {
		if err := s.Open(Service{Name: name, Passwords: []string{"of-" + name}}, nil); err != nil {
			t.Fatal(err)
		}
	}
	at, err := s.Listen(t.Context(), "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	c := dial(t, at.String(), "")
	const noAuth, wrong = "NOAUTH Authentication required.", "WRONGPASS invalid username-password pair or user is disabled."
	c.expect(noAuth, "GET", "k")
	c.expect(noAuth, "PING")
	c.expect(noAuth, "SUBSCRIBE", "x")
	c.expect(wrong, "AUTH", "guess")
	c.expect(wrong, "AUTH", "b", "of-a")
	c.expect("OK", "AUTH", "a", "of-a")
	c.expect("OK", "SET", "k", "of a")
	c.expect(wrong, "AUTH", "b", "of-a")
	c.expect(`"of a"`, "GET", "k")
	other := dial(t, at.String(), "of-b")
	other.expect("null", "GET", "k")
	other.expect(":0", "PUBLISH", "news", "x")
	c.expect("RESET", "RESET")
	c.expect(noAuth, "GET", "k")
	s.Drop("b")
	other.send("PING")
	if reply, err := other.read(); err == nil {
		t.Errorf("after its service is gone: %s", reply)
	}
	big := dial(t, at.String(), "")
	big.expect("ERR Protocol error: invalid bulk length", "AUTH", strings.Repeat("x", 20_000))
}

func TestHello(t *testing.T) {
	c := dial(t, serve(t, nil), "")
	if got := c.do("HELLO", "3"); !strings.HasPrefix(got, "NOAUTH") {
		t.Error(got)
	}
	if got := c.do("HELLO", "4", "AUTH", "default", "secret"); !strings.HasPrefix(got, "NOPROTO") {
		t.Error(got)
	}
	got := c.do("HELLO", "3", "AUTH", "app", "secret", "SETNAME", "me")
	for _, part := range []string{"%[", `"proto" :3`, `"server" "redis"`, `"role" "master"`, `"mode" "standalone"`} {
		if !strings.Contains(got, part) {
			t.Errorf("%s has no %s", got, part)
		}
	}
	c.expect(`"me"`, "CLIENT", "GETNAME")
	c.expect("null", "GET", "none")
	if got := c.do("INFO"); !strings.Contains(got, "loading:0") || !strings.Contains(got, "role:master") || !strings.Contains(got, "redis_version:") {
		t.Error(got)
	}
	for _, line := range []string{"CLIENT TRACKING ON", "CLIENT MAINT_NOTIFICATIONS ON", "CLUSTER NODES", "SENTINEL MASTERS", "NOSUCH x"} {
		if got := c.do(strings.Fields(line)...); !strings.HasPrefix(got, "ERR ") {
			t.Errorf("%s: %s", line, got)
		}
	}
	if got := c.do("CONFIG", "GET", "databases", "timeout"); got != `%["databases" "16" "timeout" "0"]` {
		t.Error(got)
	}
	c.expect("OK", "CONFIG", "SET", "notify-keyspace-events", "Egx")
}

func TestTransactionsWatch(t *testing.T) {
	both(t, func(t *testing.T, addr string) {
		a, b := dial(t, addr, "secret"), dial(t, addr, "secret")
		a.expect("OK", "SET", "k", "1")
		for _, c := range []struct {
			change []string
			want   string
		}{
			{nil, "[OK]"},
			{[]string{"SET", "k", "2"}, "null"},
			{[]string{"EXPIRE", "k", "1000"}, "null"},
			{[]string{"SET", "other", "2"}, "[OK]"},
			{[]string{"DEL", "k"}, "null"},
			{[]string{"GET", "k"}, "[OK]"},
		} {
			a.expect("OK", "SET", "k", "1")
			a.expect("OK", "WATCH", "k")
			if c.change != nil {
				b.do(c.change...)
			}
			a.expect("OK", "MULTI")
			a.expect("QUEUED", "SET", "k", "3")
			a.expect(c.want, "EXEC")
		}
		a.expect("OK", "MULTI")
		a.expect("ERR wrong number of arguments for 'get' command", "GET")
		a.expect("EXECABORT Transaction discarded because of previous errors.", "EXEC")
	})
}

func TestPubSub(t *testing.T) {
	both(t, func(t *testing.T, addr string) {
		for _, version := range []string{"2", "3"} {
			sub, pub := dial(t, addr, "secret"), dial(t, addr, "secret")
			push := ""
			if sub.do("HELLO", version); version == "3" {
				push = ">"
			}
			sub.expect(push+`["subscribe" "news" :1]`, "SUBSCRIBE", "news")
			sub.expect(push+`["psubscribe" "__keyevent@*" :2]`, "PSUBSCRIBE", "__keyevent@*")
			sub.expect(push+`["ssubscribe" "shard" :1]`, "SSUBSCRIBE", "shard")
			pub.expect(":1", "PUBLISH", "news", "hello")
			pub.expect(":1", "SPUBLISH", "shard", "hi")
			pub.expect(`["news" :1]`, "PUBSUB", "NUMSUB", "news")
			for _, want := range []string{`["message" "news" "hello"]`, `["smessage" "shard" "hi"]`} {
				if got := sub.reply(); got != push+want {
					t.Errorf("%s, want %s", got, want)
				}
			}
			pub.expect("OK", "CONFIG", "SET", "notify-keyspace-events", "Egx")
			pub.expect("OK", "SET", "gone", "x", "PX", "1")
			if got, want := sub.reply(), `["pmessage" "__keyevent@*" "__keyevent@0__:expire" "gone"]`; got != push+want {
				t.Errorf("%s, want %s", got, want)
			}
			if got, want := sub.reply(), `["pmessage" "__keyevent@*" "__keyevent@0__:expired" "gone"]`; got != push+want {
				t.Errorf("%s, want %s", got, want)
			}
			sub.expect(push+`["unsubscribe" "news" :1]`, "UNSUBSCRIBE", "news")
			sub.expect(push+`["punsubscribe" "__keyevent@*" :0]`, "PUNSUBSCRIBE")
			sub.expect(push+`["sunsubscribe" "shard" :0]`, "SUNSUBSCRIBE", "shard")
			pub.expect(":0", "PUBLISH", "news", "nobody")
			pub.expect("OK", "CONFIG", "SET", "notify-keyspace-events", "")
		}
	})
}

func TestXReadWaits(t *testing.T) {
	both(t, func(t *testing.T, addr string) {
		reader, writer := dial(t, addr, "secret"), dial(t, addr, "secret")
		reader.expect("null", "XREAD", "BLOCK", "1", "STREAMS", "s", "$")
		reader.send("XREAD", "BLOCK", "0", "STREAMS", "s", "t", "0", "0")
		reader.send("PING")
		for i := range 3 { // the first one satisfies the XREAD, whenever it starts to block
			writer.expect(fmt.Sprintf("%q", fmt.Sprint(i+1, "-0")), "XADD", "t", fmt.Sprint(i+1, "-0"), "f", "v")
		}
		if got := reader.reply(); !strings.HasPrefix(got, `[["t" [["1-0" ["f" "v"]]`) {
			t.Error(got)
		}
		if got := reader.reply(); got != "PONG" {
			t.Error(got)
		}
	})
}

// A client that disconnects during a blocking XREAD is cleaned up.
func TestBlockedClientDisconnects(t *testing.T) {
	both(t, func(t *testing.T, addr string) {
		c := dial(t, addr, "secret")
		until := func(blocked string) {
			for deadline := time.Now().Add(time.Minute); !strings.Contains(c.do("INFO", "clients"), "blocked_clients:"+blocked); {
				if time.Now().After(deadline) {
					t.Fatalf("not %s that wait", blocked)
				}
			}
		}
		gone := dial(t, addr, "secret")
		gone.send("XREAD", "BLOCK", "0", "STREAMS", "s", "$")
		until("1")
		gone.send("PING")
		gone.Close()
		until("0")
	})
}

// stale is a Log that is never fresh, so each read needs a Read call.
type stale struct{ Log }

func (stale) Fresh() bool { return false }

// A blocking XREAD is replied to before the commands pipelined after it, even if all of them waited
// for Log.Read.
func TestBlockingXReadKeepsReplyOrder(t *testing.T) {
	w := &wire{groups: map[uint64]*raftgroup.Group{}}
	c := dial(t, serveOn(t, func(space *keyspace.Space) (Log, error) {
		log, err := w.join(t, 1, "", 1)(space)
		return stale{log}, err
	}, nil), "secret")
	c.expect("OK", "SET", "k", "v")
	const line = "GET k\r\nXREAD BLOCK 1 STREAMS s $\r\nGET k\r\nXREAD STREAMS s 0\r\nGET k\r\n"
	if _, err := io.WriteString(c, line); err != nil {
		t.Fatal(err)
	}
	for i, want := range []string{`"v"`, "null", `"v"`, "null", `"v"`} {
		if got := c.reply(); got != want {
			t.Errorf("reply %d is %s, want %s", i, got, want)
		}
	}
}

// Replies stay in order when commands arrive in pieces and the replies exceed the socket buffer.
func TestPipelines(t *testing.T) {
	both(t, func(t *testing.T, addr string) {
		c := dial(t, addr, "secret")
		const n = 3000
		value := strings.Repeat("v", 3000)
		go func() {
			for i := range n {
				c.send("SET", fmt.Sprint("k", i%7), value[:i%3000])
				c.send("STRLEN", fmt.Sprint("k", i%7))
				c.send("GET", fmt.Sprint("k", i%7))
			}
		}()
		for i := range n {
			for _, want := range []string{"OK", fmt.Sprint(":", i%3000), fmt.Sprintf("%q", value[:i%3000])} {
				if got := c.reply(); got != want {
					t.Fatalf("%d: %.100s, want %.100s", i, got, want)
				}
			}
		}
	})
}

func TestAFullServiceRefuses(t *testing.T) {
	addr := serve(t, func(s *Service) { s.Limits = keyspace.Limits{Keys: 100} })
	c := dial(t, addr, "secret")
	for i := range 100 {
		c.expect("OK", "SET", fmt.Sprint("k", i), "v")
	}
	c.expect("OOM command not allowed when used memory > 'maxmemory'.", "SET", "more", "v")
	c.expect(`"v"`, "GET", "k0")
}

// An acknowledged write is on two of three nodes, and the leader's clock decides expiry even on
// nodes with wrong clocks.
func TestThreeNodes(t *testing.T) {
	w := &wire{groups: map[uint64]*raftgroup.Group{}}
	var all []*client
	for i, ahead := range []time.Duration{0, 2 * time.Hour, -2 * time.Hour} {
		now := func() time.Time { return time.Now().Add(ahead) }
		s, err := New(Config{Loops: 1})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(s.Close)
		if err := s.Open(Service{Name: "app", Passwords: []string{"secret"}}, w.joinAt(t, now, uint64(i+1), "", 1, 2, 3)); err != nil {
			t.Fatal(err)
		}
		at, err := s.Listen(t.Context(), "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, dial(t, at.String(), "secret"))
	}
	for all[0].do("SET", "k", "v", "EX", "36000") != "OK" { // no leader yet; the TTL outlasts a leader whose clock is 4 h ahead
	}
	for i, c := range all {
		c.expect(`"v"`, "GET", "k")
		c.expect(":1", "WAIT", "1", "1000")
		ttl := ""
		for range 10 { // the leader may change meanwhile
			c.do("SET", "short", "v", "EX", "36000")
			if ttl = c.do("TTL", "short"); len(ttl) == 6 && ttl > ":35000" && ttl <= ":36000" {
				break
			}
		}
		if len(ttl) != 6 || ttl <= ":35000" || ttl > ":36000" {
			t.Errorf("node %d: TTL %s", i+1, ttl)
		}
		c.expect("OK", "WATCH", "k")
		c.expect("OK", "MULTI")
		c.expect("QUEUED", "GET", "k")
		c.expect(`["v"]`, "EXEC")
	}
}

// Lowering a service's limits loses no acknowledged writes, even when its log is replayed.
func TestLoweringLimitsKeepsData(t *testing.T) {
	dir := t.TempDir()
	for _, limit := range []int64{0, 10, 5} {
		limits := keyspace.Limits{Keys: limit}
		s, err := New(Config{Loops: 1})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(s.Close)
		w := &wire{groups: map[uint64]*raftgroup.Group{}}
		if err := s.Open(Service{Name: "app", Passwords: []string{"secret"}, Limits: limits}, w.join(t, 1, dir, 1)); err != nil {
			t.Fatal(err)
		}
		at, err := s.Listen(t.Context(), "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		c := dial(t, at.String(), "secret")
		c.expect(":0", "DEL", "none") // it leads
		if limit > 0 {
			c.expect(":20", "DBSIZE")
		}
		s.SetLimits("app", limits)
		for i := range 20 {
			c.expect("OK", "SET", fmt.Sprint("k", i), "v")
		}
		if limit > 0 {
			c.expect("OOM command not allowed when used memory > 'maxmemory'.", "SET", "more", "v")
		}
		if err := w.groups[1].Close(); err != nil {
			t.Fatal(err)
		}
	}
}
