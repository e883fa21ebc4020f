package keyspace

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
)

func call(s *Space, args ...string) string {
	c := &Call{Args: words(args...), Now: 1, Proto: 2}
	s.dispatch(c)
	return string(c.Out[max(len(c.Out)-200, 0):])
}

// A short command that would take minutes or gigabytes fails, and leaves the keyspace usable.
func TestWorkIsLimited(t *testing.T) {
	defer func(before int) { maxWork = before }(maxWork)
	maxWork = 8 << 20
	s := New(1, Limits{}, Hooks{})
	big, as := strings.Repeat("x", 1<<20), strings.Repeat("a", 60_000)
	call(s, "SET", "big", big)
	call(s, "SET", as, "v")
	call(s, "HSET", "hash", "f", big)
	call(s, "XADD", "stream", "1-1", "f", big)
	call(s, "EVAL", `for i = 1, 1e4 do redis.call('sadd', 'set', i) redis.call('rpush', 'list', i) end`, "0")
	s.dispatch(&Call{Args: AnnounceCommand("n", 0, 1, map[Topic]int{{Pattern, "*" + as[:30_000] + "b"}: 1})})
	repeated := func(word string) string { return strings.Repeat(" "+word, 1000) }
	transaction := func(args ...string) []string {
		return []string{"HOLDFAST.EXEC", "", string(bytes.Repeat(AppendCommand(nil, 0, 2, words(args...)), 1000))}
	}
	script := func(body string) []string { return []string{"EVAL", "for i = 1, 2e4 do " + body + " end", "0"} }
	for _, args := range [][]string{
		strings.Fields("MGET" + repeated("big")),
		strings.Fields("HMGET hash" + repeated("f")),
		strings.Fields("XREAD STREAMS" + repeated("stream") + repeated("0")),
		strings.Fields("SINTER" + repeated("set")),
		{"KEYS", "*" + as[:30_000] + "b"},
		{"SCAN", "0", "COUNT", "100", "MATCH", "*[" + big + "]"},
		{"PUBLISH", as, "m"},
		transaction("GET", "big"),
		transaction("EVAL", "return #('x'):rep(1e6)", "0"),
		script(`redis.call('setrange', 'k' .. i, 4e6, 'x')`),
		script(`pcall(redis.call, 'append', 'big', 'x')`),
		script(`redis.pcall('lrem', 'list', 0, 'none')`),
		script(`redis.call('sscan', 'set', 0, 'match', 'none')`),
		script(`redis.call('flushall') redis.call('set', 'k', 'v')`),
	} {
		if got := call(s, args...); !strings.Contains(got, "too much") {
			t.Errorf("%.80q: %q", strings.Join(args, " "), got)
		}
		if got := call(s, "EXISTS", "none"); got != ":0\r\n" || s.Usage().Bytes > 4*int64(maxWork) {
			t.Fatalf("after %.80q: %q, %+v", strings.Join(args, " "), got, s.Usage())
		}
	}
	last := ""
	batch := batchOf(1, 1, 1, slices.Repeat([]string{"EVAL return#('x'):rep(1e6) 0"}, 100)...)
	if _, err := s.Apply(batch, func(reply []byte) { last = string(reply) }); err != nil || !strings.HasPrefix(last, "-TRYAGAIN") {
		t.Errorf("the end of a batch of slow scripts: %q, %v", last, err)
	}
}

func TestPanicFailsOnlyItsCommand(t *testing.T) {
	var reported error
	s := New(1, Limits{}, Hooks{Ready: func(int, []byte) { panic("a bug") }, Panicked: func(err error) { reported = err }})
	got := ""
	_, err := s.Apply(batchOf(1, 1, 1, "INCR n", "RPUSH list x", "INCR n"), func(reply []byte) { got += string(reply) })
	if want := ":1\r\n-" + errInternal + "\r\n:2\r\n"; err != nil || got != want || !strings.Contains(fmt.Sprint(reported), "RPUSH: a bug") {
		t.Errorf("replies %q, error %v, reported %v", got, err, reported)
	}
}
