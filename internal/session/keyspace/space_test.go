package keyspace

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"testing"
)

// do executes a command at the given time and returns the reply.
func do(s *Space, now int64, line string) string {
	c := &Call{Now: now, Proto: 2}
	for _, a := range strings.Fields(line) {
		c.Args = append(c.Args, []byte(a))
	}
	s.Lock()
	defer s.Unlock()
	s.dispatch(c)
	return strings.ReplaceAll(strings.TrimSpace(string(c.Out)), "\r\n", " ")
}

func TestExpiryUsesCommandTime(t *testing.T) {
	var published []string
	s := New(1, Limits{}, Hooks{Publish: func(channel, message []byte, _ bool) int {
		published = append(published, string(channel)+" "+string(message))
		return 0
	}})
	do(s, 1000, "HOLDFAST.NOTIFY Ex")
	for _, step := range []struct {
		now        int64
		line, want string
	}{
		{1000, "SET a 1 PX 500", "+OK"},
		{1400, "TTL a", ":0"},
		{1499, "PTTL a", ":1"},
		{1499, "EXPIRE a 2", ":1"},
		{3498, "GET a", "$1 1"},
		{3499, "GET a", "$-1"},
		{3499, "DBSIZE", ":1"}, // reads delete nothing
		{3499, "SET a 2 NX", "+OK"},
		{3000, "GET a", "$1 2"},
		{3499, "PTTL a", ":-1"},
		{3499, "SETEX b 1 x", "+OK"},
		{4499, "APPEND b y", ":1"},
		{4499, "PTTL b", ":-1"},
	} {
		if got := do(s, step.now, step.line); got != step.want {
			t.Errorf("at %d %s: %s, want %s", step.now, step.line, got, step.want)
		}
	}
	want := []string{"__keyevent@0__:expired a", "__keyevent@0__:expired b"}
	if fmt.Sprint(published) != fmt.Sprint(want) {
		t.Errorf("published %q, want %q", published, want)
	}
}

func TestSweepRemovesExpiredKeys(t *testing.T) {
	s := New(2, Limits{}, Hooks{})
	for i := range 5000 {
		do(s, 1, fmt.Sprintf("SET key%d v PX %d", i, 100+i%7*100))
	}
	do(s, 1, "SET stays v")
	for now := int64(0); now <= 800; now += 100 {
		s.Due(now, 0, func(db, shard int) bool {
			do(s, now, fmt.Sprintf("HOLDFAST.SWEEP %d %d", db, shard))
			return true
		})
		expired := min(max(int(now-1)/100, 0), 7)
		left := 1
		for i := range 5000 {
			if i%7 >= expired {
				left++
			}
		}
		if got := do(s, 0, "DBSIZE"); got != fmt.Sprint(":", left) {
			t.Fatalf("at %d: %s keys, want %d", now, got, left)
		}
	}
	if u := s.Usage(); u.Keys != 1 || u.Bytes > 64 {
		t.Errorf("%+v", u)
	}
}

// SCAN returns every key that exists throughout, while other keys change and tables grow.
func TestScanReturnsStableKeys(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	s := New(3, Limits{}, Hooks{})
	for i := range 3000 {
		do(s, 1, fmt.Sprintf("SET stays%d v", i))
	}
	seen := map[string]int{}
	cursor, next := "0", 0
	for {
		reply := strings.Fields(do(s, 1, "SCAN "+cursor+" COUNT 7"))
		cursor = reply[2]
		for _, word := range reply[3:] {
			if strings.HasPrefix(word, "stays") {
				seen[word]++
			}
		}
		if cursor == "0" {
			break
		}
		for range 40 {
			next++
			do(s, 1, fmt.Sprintf("SET passes%d v", next))
			if random.IntN(2) == 0 {
				do(s, 1, fmt.Sprintf("DEL passes%d", random.IntN(next)+1))
			}
		}
	}
	for i := range 3000 {
		if n := seen[fmt.Sprint("stays", i)]; n != 1 {
			t.Fatalf("stays%d was returned %d times", i, n)
		}
	}
}

// fingerprint summarizes a keyspace's entire contents.
func fingerprint(t *testing.T, s *Space) []byte {
	t.Helper()
	out, err := snapshot(s, func() {})
	if err != nil {
		t.Fatal(err)
	}
	return out
}

func snapshot(s *Space, between func()) ([]byte, error) {
	s.Lock()
	n, err := s.Snapshot()
	s.Unlock()
	if err != nil {
		return nil, err
	}
	var out []byte
	for {
		if out, err = n.Next(out); err != nil {
			break
		}
		between()
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return out, err
}

func fillSpace(s *Space, n int) {
	for i := range n {
		do(s, int64(i), fmt.Sprintf("SET s%d %s", i, strings.Repeat("x", i%700)))
		do(s, int64(i), fmt.Sprintf("HSET h%d a %d b %d", i, i, i*2))
		do(s, int64(i), fmt.Sprintf("ZADD z%d %d a 2 b", i%10, i))
		do(s, int64(i), fmt.Sprintf("RPUSH l%d %d", i%10, i))
		do(s, int64(i), fmt.Sprintf("SADD m%d %d", i%10, i))
		do(s, int64(i), fmt.Sprintf("XADD x%d * f %d", i%10, i))
		do(s, int64(i), fmt.Sprintf("EXPIREAT s%d 4102444800", i))
	}
}

// A snapshot holds the state at its start, despite concurrent changes.
func TestSnapshotIsPointInTime(t *testing.T) {
	s := New(4, Limits{}, Hooks{})
	fillSpace(s, 600)
	want := New(0, Limits{}, Hooks{})
	if err := want.Load(bytes.NewReader(fingerprint(t, s))); err != nil {
		t.Fatal(err)
	}
	random := rand.New(rand.NewPCG(5, 5))
	changing, err := snapshot(s, func() {
		for range 50 {
			i := random.IntN(600)
			do(s, 1000, fmt.Sprintf("SET s%d other", i))
			do(s, 1000, fmt.Sprintf("HSET h%d a other", i))
			do(s, 1000, fmt.Sprintf("DEL s%d", i/2))
			do(s, 1000, fmt.Sprintf("SET new%d x", i))
			do(s, 1000, fmt.Sprintf("ZADD z%d 1 c", i%10))
			do(s, 1000, fmt.Sprintf("RENAME h%d moved%d", i/3, i))
			do(s, 1000, fmt.Sprintf("PERSIST s%d", i))
			do(s, 1000, fmt.Sprintf("PEXPIREAT s%d 1001", i))
			do(s, 1001, fmt.Sprintf("HOLDFAST.SWEEP 0 %d", random.IntN(shards)))
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	got := New(0, Limits{}, Hooks{})
	if err := got.Load(bytes.NewReader(changing)); err != nil {
		t.Fatal(err)
	}
	if got.Usage() != want.Usage() {
		t.Errorf("holds %+v, want %+v", got.Usage(), want.Usage())
	}
	for _, line := range []string{"KEYS *", "DBSIZE"} {
		a, b := strings.Fields(do(got, 1, line)), strings.Fields(do(want, 1, line))
		if len(a) != len(b) {
			t.Errorf("%s: %d, want %d", line, len(a), len(b))
		}
	}
	for i := range 600 {
		for _, line := range []string{"GET s%d", "HGETALL h%d", "ZRANGE z%d 0 -1 WITHSCORES", "LRANGE l%d 0 -1", "SMEMBERS m%d", "XRANGE x%d - +", "EXPIRETIME s%d", "TYPE new%d"} {
			line = fmt.Sprintf(line, i)
			if a, b := do(got, 1, line), do(want, 1, line); a != b {
				t.Fatalf("%s: %.100s, want %.100s", line, a, b)
			}
		}
	}
}

func TestFlushAbortsSnapshot(t *testing.T) {
	s := New(4, Limits{}, Hooks{})
	fillSpace(s, 10)
	if _, err := snapshot(s, func() { do(s, 1, "FLUSHALL") }); !errors.Is(err, ErrAborted) {
		t.Errorf("error %v", err)
	}
	if _, err := snapshot(s, func() {}); err != nil {
		t.Error(err)
	}
	if u := s.Usage(); u != (Usage{Writes: u.Writes}) {
		t.Errorf("%+v is left", u)
	}
}

// A damaged snapshot is refused, without allocating more than its size.
func FuzzLoad(f *testing.F) {
	s := New(4, Limits{}, Hooks{})
	fillSpace(s, 3)
	whole, err := snapshot(s, func() {})
	if err != nil {
		f.Fatal(err)
	}
	f.Add(whole)
	f.Add(whole[:len(whole)/2])
	f.Fuzz(func(t *testing.T, in []byte) {
		into := New(0, Limits{}, Hooks{})
		if err := into.Load(bytes.NewReader(in)); err != nil {
			return
		}
		if _, err := snapshot(into, func() {}); err != nil {
			t.Fatal(err)
		}
	})
}

func batchOf(origin, sequence uint64, now int64, lines ...string) []byte {
	b := AppendBatch(nil, origin, sequence)
	for _, line := range lines {
		var args [][]byte
		for _, a := range strings.Fields(line) {
			args = append(args, []byte(a))
		}
		b = AppendCommand(b, 0, 2, args)
	}
	Stamp(b, now)
	return b
}

func TestBatchesApplyOnceAndInOrder(t *testing.T) {
	s := New(5, Limits{}, Hooks{})
	for _, step := range []struct {
		origin, sequence uint64
		want             Outcome
		reply            string
	}{
		{1, 1, Applied, ":1"},
		{1, 1, Repeated, ""},
		{1, 3, Early, ""},
		{1, 2, Applied, ":2"},
		{2, 1, Applied, ":3"},
		{1, 3, Applied, ":4"},
		{1, 2, Repeated, ""},
	} {
		got := ""
		o, err := s.Apply(batchOf(step.origin, step.sequence, 1, "INCR n"), func(r []byte) { got += strings.TrimSpace(string(r)) })
		if err != nil || o != step.want || got != step.reply {
			t.Errorf("%+v: %d, %q, %v", step, o, got, err)
		}
	}
	again := New(0, Limits{}, Hooks{})
	if err := again.Load(bytes.NewReader(fingerprint(t, s))); err != nil {
		t.Fatal(err)
	}
	if o, _ := again.Apply(batchOf(1, 3, 1, "INCR n"), nil); o != Repeated {
		t.Errorf("after a snapshot: outcome %d", o)
	}
}

// A batch from the network that is damaged is refused without a panic.
func FuzzApply(f *testing.F) {
	f.Add(batchOf(1, 1, 1, "SET a b", "XADD x * f v", "HOLDFAST.SWEEP 0 0"))
	f.Add(batchOf(1, 1, 1, "HOLDFAST.EXEC a b"))
	f.Fuzz(func(_ *testing.T, in []byte) {
		_, _ = New(1, Limits{}, Hooks{}).Apply(in, func([]byte) {})
	})
}

func TestAFullSpaceRefusesAndNeverEvicts(t *testing.T) {
	var warnings, refusals int
	s := New(6, Limits{Bytes: 100_000, Value: 1000, Key: 10}, Hooks{Full: func(_, _ int64, full bool) {
		if full {
			refusals++
		} else {
			warnings++
		}
	}})
	n := 0
	for do(s, 1, fmt.Sprintf("SET k%d %s", n, strings.Repeat("x", 500))) == "+OK" {
		n++
	}
	if n < 100 || warnings != 1 || refusals != 1 {
		t.Errorf("%d keys, %d warnings, %d refusals", n, warnings, refusals)
	}
	if got := do(s, 1, "SET more x"); !strings.HasPrefix(got, "-OOM ") {
		t.Error(got)
	}
	if got := do(s, 1, "DBSIZE"); got != fmt.Sprint(":", n) {
		t.Errorf("%s keys are left of %d", got, n)
	}
	if got := do(s, 1, "DEL k0"); got != ":1" {
		t.Error(got)
	}
	if got := do(s, 1, "SET k0 "+strings.Repeat("x", 1001)); !strings.Contains(got, "longer than 1000 bytes") {
		t.Error(got)
	}
	if got := do(s, 1, "SET k2345678901 x"); !strings.Contains(got, "longer than 10 bytes") {
		t.Error(got)
	}
}

// Limits are replicated state: all replicas refuse the same commands, whatever their initial
// limits.
func TestLimitsAreReplicated(t *testing.T) {
	said := New(6, Limits{}, Hooks{})
	batch := AppendCommand(AppendBatch(nil, 1, 1), 0, 2, LimitsCommand(Limits{Keys: 3}))
	if _, err := said.Apply(batch, nil); err != nil {
		t.Fatal(err)
	}
	later := New(0, Limits{Keys: 1}, Hooks{})
	if err := later.Load(bytes.NewReader(fingerprint(t, said))); err != nil {
		t.Fatal(err)
	}
	for i := range 5 {
		line := fmt.Sprintf("SET k%d v", i)
		a, b := do(said, 1, line), do(later, 1, line)
		if a != b || (a == "+OK") != (i < 3) {
			t.Errorf("key %d: %s, and %s after a snapshot", i, a, b)
		}
	}
	if got, stated := later.Limits(); !stated || got != (Limits{Keys: 3}).WithDefaults() {
		t.Errorf("%+v, stated: %t", got, stated)
	}
}

// SPOP gives the same result on a replica that loaded the set from a snapshot.
func TestSnapshotsKeepTheOrder(t *testing.T) {
	s := New(1, Limits{}, Hooks{})
	for i := range 30 {
		do(s, 1, fmt.Sprintf("SADD s m%d", i))
		do(s, 1, fmt.Sprintf("HSET h f%d v", i))
	}
	for i := range 10 {
		do(s, 1, fmt.Sprintf("SREM s m%d", i+10))
		do(s, 1, fmt.Sprintf("HDEL h f%d", i+10))
	}
	copied := New(0, Limits{}, Hooks{})
	if err := copied.Load(bytes.NewReader(fingerprint(t, s))); err != nil {
		t.Fatal(err)
	}
	for i := range 19 {
		for _, line := range []string{fmt.Sprintf("SREM s m%d", i), "SPOP s", "SMEMBERS s", fmt.Sprintf("HDEL h f%d", i), "HGETALL h"} {
			if a, b := do(s, 1, line), do(copied, 1, line); a != b {
				t.Fatalf("%s: %s, and %s from a snapshot", line, a, b)
			}
		}
	}
}

// A keyspace at its key limit accepts changes to existing keys, and lets scripts that have already
// written continue.
func TestFullKeyspaceAcceptsUpdates(t *testing.T) {
	s := New(6, Limits{Keys: 2}, Hooks{})
	const full = "-OOM command not allowed when used memory > 'maxmemory'."
	for _, step := range []struct{ line, want string }{
		{"SET old v", "+OK"},
		{"SADD members a", ":1"},
		{"SET new v", full},
		{"MSET old w new w", full},
		{"EVAL return{redis.call('SET',KEYS[1],'v')} 1 new", full},
		{"SET old w", "+OK"},
		{"EVAL redis.call('DEL',KEYS[2]);return{redis.call('SADD',KEYS[1],'b')} 2 members none", "*1 :1"},
		{"EVAL redis.call('DEL',KEYS[2]);return{redis.call('SADD',KEYS[1],'b')} 2 new none", "*1 :1"},
		{"DBSIZE", ":3"},
	} {
		if got := do(s, 1, step.line); got != step.want {
			t.Errorf("%s: %s, want %s", step.line, got, step.want)
		}
	}
}

// Size classes fit their requests with little waste, and freed slots are reused.
func TestSlab(t *testing.T) {
	for n := 1; n <= largest; n += 1 + n/64 {
		k, size := classOf(n)
		if size < n || size != sizeOf(k) || n > 64 && size > n+n/8+16 {
			t.Fatalf("%d bytes: class %d of %d, %d", n, k, size, sizeOf(k))
		}
	}
	var s slab
	var refs []ref
	for round := range 3 {
		for i := range 1000 {
			at, _, ok := s.alloc(500)
			if !ok {
				t.Fatal("no memory")
			}
			copy(s.at(at), bytes.Repeat([]byte{byte(i)}, 500))
			refs = append(refs, at)
		}
		for i, at := range refs {
			if s.at(at)[0] != byte(i) || s.at(at)[499] != byte(i) {
				t.Fatalf("slot %d was written over", i)
			}
			k, _ := classOf(500)
			s.release(at, k)
		}
		refs = refs[:0]
		if s.used != 0 || s.held > 2<<20 {
			t.Fatalf("round %d: %d used, %d held", round, s.used, s.held)
		}
	}
}

// A small script value can expand to a reply larger than memory.
func TestRepliesOfScriptsAreBounded(t *testing.T) {
	const tooLong = "-ERR the script's reply is too long\r\n"
	s := New(1, Limits{}, Hooks{})
	for script, want := range map[string]string{
		`local t = {} for i = 1, 10 do t[i] = t end return t`:                                  tooLong,
		`local t, s = {}, ('x'):rep(1e6) for i = 1, 1e5 do t[i] = s end return t`:              tooLong,
		`local t, s = {}, {err = ('x'):rep(1e6)} for i = 1, 1e5 do t[i] = s end return t`:      tooLong,
		`local t = {} for i = 1, 1e5 do t[i] = {} end t[1] = t return {#t, {'a', {ok = 'b'}}}`: "*2\r\n:100000\r\n*2\r\n$1\r\na\r\n+b\r\n",
	} {
		c := &Call{Now: 1, Args: [][]byte{[]byte("EVAL"), []byte(script), []byte("0")}, Out: []byte("+before\r\n")}
		s.Lock()
		s.dispatch(c)
		s.Unlock()
		if got := string(c.Out); got != "+before\r\n"+want {
			t.Errorf("%s: %.200q", script, got)
		}
	}
}

func TestAReadOnlyScriptCannotWrite(t *testing.T) {
	s := New(6, Limits{}, Hooks{})
	const (
		remove  = "return{redis.call('DEL',KEYS[1])}"
		refused = "-ERR Write commands are not allowed from read-only scripts."
	)
	for _, step := range []struct{ line, want string }{
		{"SET k v", "+OK"},
		{"EVAL_RO " + remove + " 1 k", refused},
		{"evalsha_ro " + scriptHash(remove) + " 1 k", refused},
		{"EVAL_RO return{redis.call('EXISTS',KEYS[1])} 1 k", "*1 :1"},
	} {
		if got := do(s, 1, step.line); got != step.want {
			t.Errorf("%s: %s, want %s", step.line, got, step.want)
		}
	}
}
