package session

import (
	"fmt"
	"math/rand/v2"
	"os"
	"sort"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/session/raftgroup"
)

// templates of commands: k a key, v a value, f a member, i a small number, s a score, I an ID of a stream.
var templates = strings.Split(strings.TrimSpace(`
GET k
SET k v
SET k v
SET k v NX
SET k v XX GET
SET k v EXAT 4102444800
SET k v PXAT 4102444800000 KEEPTTL
SET k v KEEPTTL
SET k v EX 0
SET k v EX x
SET k v GET
SETEX k x v
PSETEX k 0 v
SETNX k v
GETSET k v
GETDEL k
GETEX k EXAT 4102444800
GETEX k PERSIST
GETEX k
GETEX k EX
APPEND k v
STRLEN k
GETRANGE k i i
SETRANGE k 3 v
SETRANGE k -1 v
MGET k k k
MSET k v k v
MSETNX k v k v
MSET k v k
INCR k
DECR k
INCRBY k i
DECRBY k i
DECRBY k -9223372036854775808
INCRBYFLOAT k s
DEL k
DEL k k
UNLINK k
EXISTS k k k
TOUCH k k
TYPE k
RENAME k k
RENAMENX k k
EXPIREAT k 4102444800
EXPIREAT k 4102444801 GT
EXPIREAT k 4102444799 LT
EXPIREAT k 4102444800 NX
EXPIREAT k 4102444800 XX
EXPIREAT k 1
EXPIRE k 100 FOO
EXPIRE k 9223372036854775807
PEXPIREAT k 4102444800123
PERSIST k
EXPIRETIME k
PEXPIRETIME k
KEYS *
KEYS k[1-3]
DBSIZE
HSET k f v
HSET k f v f v
HSET k f
HMSET k f v
HSETNX k f v
HGET k f
HMGET k f f f
HGETALL k
HKEYS k
HVALS k
HDEL k f f
HEXISTS k f
HLEN k
HSTRLEN k f
HINCRBY k f i
HINCRBYFLOAT k f s
HSCAN k 0
HSCAN k 0 MATCH f[12]
SADD k f
SADD k f f f
SREM k f f
SMEMBERS k
SISMEMBER k f
SMISMEMBER k f f
SCARD k
SINTER k k
SUNION k k
SDIFF k k
SSCAN k 0
ZADD k s f
ZADD k s f s f
ZADD k NX s f
ZADD k XX CH s f
ZADD k GT CH s f
ZADD k LT s f
ZADD k INCR s f
ZADD k NX GT s f
ZADD k x f
ZINCRBY k s f
ZREM k f f
ZSCORE k f
ZMSCORE k f f
ZCARD k
ZRANK k f
ZREVRANK k f
ZCOUNT k -inf (s
ZCOUNT k s +inf
ZRANGE k i i
ZRANGE k 0 -1 WITHSCORES
ZRANGE k 0 -1 REV
ZRANGE k -inf +inf BYSCORE LIMIT 1 2
ZRANGE k s (s BYSCORE
ZRANGE k +inf s BYSCORE REV WITHSCORES
ZRANGE k 0 1 LIMIT 0 1
ZREVRANGE k 0 i WITHSCORES
ZRANGEBYSCORE k s s
ZRANGEBYSCORE k (s +inf WITHSCORES LIMIT 0 1
ZREVRANGEBYSCORE k +inf s
ZREMRANGEBYRANK k i i
ZREMRANGEBYSCORE k s s
ZPOPMIN k
ZPOPMAX k 2
ZSCAN k 0
LPUSH k v
LPUSH k v v v
RPUSH k v v
RPUSHX k v
LPOP k
LPOP k 2
LPOP k 1 1
HINCRBYFLOAT k f inf
RPOP k
RPOP k -1
LLEN k
LINDEX k i
LRANGE k i i
LRANGE k 0 -1
LTRIM k i i
LREM k i v
LSET k i v
LPOS k v
LPOS k v RANK i COUNT i
LPOS k v COUNT 0 MAXLEN i
LMOVE k k LEFT RIGHT
LMOVE k k RIGHT RIGHT
LMOVE k k UP LEFT
RPOPLPUSH k k
BLPOP k k 0.002
BRPOP k k 0.002
BRPOP k -1
BLMOVE k k LEFT LEFT 0.002
BRPOPLPUSH k k 0.002
BRPOPLPUSH k k x
BZPOPMIN k k 0.002
BZPOPMAX k 0.002
ZLEXCOUNT k - +
ZREVRANGEBYSCORE k +inf -inf LIMIT i i
XADD k I f v
XADD k I f v f v
XADD k MAXLEN 3 I f v
XADD k NOMKSTREAM I f v
XADD k I f
XADD k 0-0 f v
XADD k 5-* f v
XLEN k
XRANGE k - +
XRANGE k I I
XRANGE k (I + COUNT 2
XRANGE k (18446744073709551615-18446744073709551615 +
XRANGE k - (0-0
XREVRANGE k + - COUNT 1
XREVRANGE k + I
XREAD COUNT 2 STREAMS k I
XREAD STREAMS k k I I
XREAD STREAMS k
XDEL k I I
XTRIM k MAXLEN 2
XTRIM k MINID I
XTRIM k MAXLEN 2 LIMIT 1
XTRIM k MAXLEN -1
OBJECTION k
GET
SELECT 1
SELECT 0
SELECT 16
ECHO v
PING v
MULTI
MULTI
EXEC
EXEC
DISCARD
PUBLISH f v
PUBSUB NUMSUB f
TTL nosuch
SCRIPT EXISTS abc
EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0
EVALSHA b70c2384248f88e6b75b9f89241a180f856ad852 1 k v
EVAL x 3 k
`), "\n")

// unordered are the commands whose replies are in no order.
var unordered = map[string]bool{
	"SMEMBERS": true, "SINTER": true, "SUNION": true, "SDIFF": true, "KEYS": true, "HGETALL": true, "HKEYS": true, "HVALS": true,
	"HSCAN": true, "SSCAN": true, "ZSCAN": true,
}

func fill(template string, random *rand.Rand) []string {
	args := strings.Fields(template)
	for i, a := range args[1:] {
		bare := strings.TrimLeft(a, "(")
		prefix := a[:len(a)-len(bare)]
		switch bare {
		case "k":
			a = fmt.Sprint("k", random.IntN(6))
		case "v":
			a = []string{"", "1", "-7", "3.5", "hello", "x y", strings.Repeat("long", 30), "10"}[random.IntN(8)]
		case "f":
			a = fmt.Sprint("f", random.IntN(5))
		case "i":
			a = fmt.Sprint(random.IntN(9) - 4)
		case "s":
			a = prefix + []string{"1", "-2", "2.5", "0", "1e3", "0.1"}[random.IntN(6)]
		case "I":
			a = prefix + fmt.Sprintf("%d-%d", random.IntN(20), random.IntN(3))
		}
		args[i+1] = a
	}
	return args
}

// normal makes replies comparable: what has no order is sorted.
func normal(args []string, reply string) string {
	if !unordered[args[0]] {
		return reply
	}
	words := strings.Fields(strings.NewReplacer("[", " ", "]", " ").Replace(reply))
	sort.Strings(words)
	return strings.Join(words, " ")
}

// Replies to random commands match those of Redis. A failure prints the seed and the commands.
func TestRepliesMatchRedis(t *testing.T) {
	compareAll(t, serve(t, nil))
}

// Replies also match with a log on disk, and on a follower.
func TestReplicatedRepliesMatchRedis(t *testing.T) {
	t.Run("disk", func(t *testing.T) {
		w := &wire{groups: map[uint64]*raftgroup.Group{}}
		compareAll(t, serveOn(t, w.join(t, 1, t.TempDir(), 1), nil))
	})
	t.Run("three nodes", func(t *testing.T) {
		w := &wire{groups: map[uint64]*raftgroup.Group{}}
		var addrs []string
		for id := uint64(1); id <= 3; id++ {
			addrs = append(addrs, serveOn(t, w.join(t, id, "", 1, 2, 3), nil))
		}
		for deadline := time.Now().Add(time.Minute); ; time.Sleep(time.Millisecond) {
			for id, g := range w.groups {
				if g.Leader() != 0 && !g.Leads() {
					compareAll(t, addrs[id-1])
					return
				}
			}
			if time.Now().After(deadline) {
				t.Fatal("no leader within a minute")
			}
		}
	})
}

func compareAll(t *testing.T, ours string) {
	theirs := redis(t, "--hz", "500") // it checks timeouts at that rate
	seeds := []uint64{1, 2, 3, 4}
	if s, err := strconv.ParseUint(os.Getenv("SEED"), 10, 64); err == nil {
		seeds = []uint64{s}
	}
	for _, seed := range seeds {
		for _, proto := range []string{"2", "3"} {
			t.Run(fmt.Sprintf("seed=%d,resp=%s", seed, proto), func(t *testing.T) {
				compare(t, ours, theirs, seed, proto)
			})
		}
	}
}

func compare(t *testing.T, ours, theirs string, seed uint64, proto string) {
	a, b := dial(t, ours, "secret"), dial(t, theirs, "")
	for _, c := range []*client{a, b} {
		c.do("HELLO", proto)
		c.expect("OK", "FLUSHALL")
	}
	random := rand.New(rand.NewPCG(seed, 0))
	var all [][]string
	for range 4000 {
		all = append(all, fill(templates[random.IntN(len(templates))], random))
	}
	all = append(all, []string{"DISCARD"}, []string{"SELECT", "0"})
	const ahead = 50
	inMulti := false
	for len(all) > 0 {
		part := all[:min(ahead, len(all))]
		all = all[len(part):]
		for _, args := range part {
			a.send(args...)
			b.send(args...)
		}
		for _, args := range part {
			x, y := a.reply(), b.reply()
			if args[0] == "EXEC" && x != y && inMulti {
				x, y = normal([]string{"KEYS"}, x), normal([]string{"KEYS"}, y)
			}
			inMulti = args[0] == "MULTI" || inMulti && args[0] != "EXEC" && args[0] != "DISCARD"
			if normal(args, x) != normal(args, y) {
				t.Errorf("%q:\n ours %s\nRedis %s", args, x, y)
			}
		}
		if t.Failed() {
			t.FailNow()
		}
	}
	for i := range 6 {
		key := fmt.Sprint("k", i)
		for _, args := range [][]string{{"TYPE", key}, {"GET", key}, {"EXPIRETIME", key}, {"HGETALL", key}, {"SMEMBERS", key}} {
			if x, y := normal(args, a.do(args...)), normal(args, b.do(args...)); x != y {
				t.Errorf("at the end %q:\n ours %s\nRedis %s", args, x, y)
			}
		}
	}
}

// scripts that middlewares send, and others, with their arguments.
var scripts = [][]string{
	{`if redis.call("get",KEYS[1]) == ARGV[1] then return redis.call("del",KEYS[1]) else return 0 end`, "1", "lock", "token"},
	{`return redis.call('set', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2])`, "1", "lock", "token", "100000"},
	{`return redis.call('set', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2])`, "1", "lock", "token", "100000"},
	{`if redis.call("get",KEYS[1]) == ARGV[1] then return redis.call("del",KEYS[1]) else return 0 end`, "1", "lock", "token"},
	{`return {1, 2.9, "three", false, {ok="fine"}, {4, {5}}, nil, 6}`, "0"},
	{`return redis.call('incr', KEYS[1]) + tonumber(ARGV[1])`, "1", "n", "5"},
	{`local r = redis.pcall('lpush', KEYS[1], 'x') return r['err']`, "1", "n"},
	{`return redis.call('exists', KEYS[1]) < 1 and redis.call('setex', KEYS[1], ARGV[2], ARGV[1])`, "1", "new", "v", "100"},
	{`local t = {} for i, k in ipairs(KEYS) do t[i] = redis.call('type', k) end return t`, "2", "n", "new"},
	{`redis.call('hset', KEYS[1], 'a', '1', 'b', '2') local all = redis.call('hgetall', KEYS[1]) return #all`, "1", "h"},
	{`return redis.call('hmget', KEYS[1], unpack(ARGV))`, "1", "h", "a", "none", "b"},
	{`return redis.error_reply('MINE it is')`, "0"},
	{`return redis.status_reply('GOOD')`, "0"},
	{`return redis.sha1hex('abc')`, "0"},
	{`return string.rep('ab', 3) .. string.upper('x') .. math.floor(2.7) .. tostring(true)`, "0"},
	{`return redis.call('get', 'h')`, "0"},
	{`return nil`, "0"},
	{`return true`, "0"},
	{`return KEYS[1] .. #ARGV`, "1", "k", "a", "b"},
	{`local t = {} for i = 1, 10 do t[#t+1] = i * i end return table.concat(t, ',')`, "0"},
	{`local function fib(n) if n < 2 then return n end return fib(n-1) + fib(n-2) end return fib(15)`, "0"},
	{`local fs = {} for i = 1, 3 do fs[i] = function() i = i + 1 return i end end return {fs[1](), fs[1](), fs[2](), fs[3]()}`, "0"},
	{`local n = 0 while true do n = n + 1 if n > 5 then break end end repeat local m = n n = n - 1 until m < 3 return n`, "0"},
	{`local a, b, c = (function() return 1, 2, 3 end)() return {a, b, c, select('#', nil, nil), (select(2, 'a', 'b', 'c'))}`, "0"},
	{`local function f(...) local a, b = ... return {a, b, select('#', ...), ...} end return f(1, 2, 3)`, "0"},
	{`local t = {1, 2, 3, [5] = 5, x = 'y', [2] = 'no'} return {#t, t[2], t[5], t.x}`, "0"},
	{`local t = {} t[3] = 'c' t[2] = 'b' t[1] = 'a' return {#t, t[1], t[2], t[3]}`, "0"},
	{`local t = {1, 2, 3, 4} t[4] = nil t[3] = nil t[3] = 'x' return {#t, unpack(t)}`, "0"},
	{`local t = {5, 2, 8, 1} table.sort(t) local u = {5, 2, 8, 1} table.sort(u, function(a, b) return a > b end) return {unpack(t), unpack(u)}`, "0"},
	{`local t = {1, 2, 3} table.insert(t, 'x') table.insert(t, 1, 'y') local r = table.remove(t, 2) return {r, table.remove(t), unpack(t)}`, "0"},
	{`return table.concat({1, 2, 'x'}, '-', 2, 3) .. table.concat({}) .. table.concat({'a'}, 'b')`, "0"},
	{`local t = setmetatable({}, {__index = function(t, k) return k .. '!' end}) return t.a .. t.b`, "0"},
	{`local p = {x = 1} local t = setmetatable({}, {__index = p}) t.y = 2 return {t.x, t.y, rawget(t, 'x') == nil and 'raw' or 'no'}`, "0"},
	{`local mt = {} mt.__add = function(a, b) return a.v + b.v end mt.__eq = function() return true end mt.__lt = function(a, b) return a.v < b.v end mt.__call = function(s, x) return s.v * x end mt.__concat = function(a, b) return 'cat' end mt.__unm = function(a) return -a.v end mt.__tostring = function(a) return 'v' .. a.v end local a, b = setmetatable({v = 1}, mt), setmetatable({v = 2}, mt) return {a + b, a == b and 1 or 0, a < b and 1 or 0, a > b and 1 or 0, b(5), a .. 'x', 'x' .. b, -b, tostring(a)}`, "0"},
	{`local log = {} local t = setmetatable({}, {__newindex = function(t, k, v) log[#log+1] = k rawset(t, k, v) end}) t.a = 1 t.a = 2 t.b = 3 return log`, "0"},
	{`local o = {n = 1} function o:add(x) self.n = self.n + x return self end function o.twice(x) return x * 2 end return {o:add(2):add(3).n, o.twice(4)}`, "0"},
	{`return {pcall(function() error('x') end)}`, "0"},
	{`return {tostring(pcall(function() error('x', 0) end)), select(2, pcall(function() error('x', 0) end))}`, "0"},
	{`return {select(2, pcall(function() error('x', 2) end))}`, "0"},
	{`return {select(2, pcall(error, {code = 5})).code, select(2, pcall(error)) == nil and 'nil' or 'no'}`, "0"},
	{`return {select(2, pcall(function() local x return x.y end)), select(2, pcall(function() local x return x() end)), select(2, pcall(function() local x return x + 1 end)), select(2, pcall(function() local x = {} return x.y.z end)), select(2, pcall(function() local x = {} return x.y() end)), select(2, pcall(function() local x = {} x:y() end)), select(2, pcall(function() return {} < {} end)), select(2, pcall(function() return 1 < 'x' end)), select(2, pcall(function() return #5 end)), select(2, pcall(function() local a = 'x' return a .. {} end))}`, "0"},
	{`return {select(2, pcall(string.rep)), select(2, pcall(setmetatable, 1, 2)), select(2, pcall(ipairs)), select(2, pcall(string.char, 256)), select(2, pcall(tostring))}`, "0"},
	{`return {xpcall(function() error('a', 0) end, function(e) return e .. 'b' end) and 1 or 0, select(2, xpcall(function() error('a', 0) end, function(e) return e .. 'b' end))}`, "0"},
	{`return {tostring(1e15), tostring(0.1), tostring(1/3), tostring(1e100), tostring(-0.5), tostring(100), tostring(2^53), tostring(1e14), tostring(123456789012345678), tostring(0.1 + 0.2), tostring(1/0), tostring(-1/0)}`, "0"},
	{`return {tonumber('0x10'), tonumber('10', 2), tonumber('ff', 16), tonumber('zz', 36), tonumber('  12  '), tonumber('1e3'), tostring(tonumber('x')), tostring(tonumber('')), tostring(tonumber('1 2')), tostring(tonumber('.5')), tostring(tonumber('5.')), tostring(tonumber('8', 8)), tonumber(' -7 ')}`, "0"},
	{`return {'10' + 5, '3' * '4', 10 .. '', 7 % 3, -7 % 3, 7 % -3, 2 ^ 10, tostring(7 / 2), tostring(5.5 % 2), tostring(-2 ^ 2)}`, "0"},
	{`return {1 == 1.0 and 1 or 0, '1' == 1 and 1 or 0, 'a' < 'b' and 1 or 0, 'Z' < 'a' and 1 or 0, '' < 'a' and 1 or 0, 'a' <= 'a' and 1 or 0, 2 >= 3 and 1 or 0}`, "0"},
	{`return {tostring(nil and 1), tostring(false or nil), tostring(nil == false), not nil and 1 or 0, tostring(1 and 2), tostring(false and error('x'))}`, "0"},
	{`return {('abc'):sub(2), ('abc'):sub(-2, -2), ('abc'):sub(0), ('abc'):sub(2, 10), ('abc'):sub(3, 2), ('abc'):sub(-100, 2), ('abc'):sub(4), ('abc'):upper(), ('aBc'):lower(), ('abc'):reverse(), ('abc'):len(), ('ab'):rep(3), ('ab'):rep(0), ('ab'):rep(-1)}`, "0"},
	{`return {('abc'):byte(), ('abc'):byte(2), ('abc'):byte(-1), ('abc'):byte(1, -1), string.char(72, 105), (''):byte(1, -1)}`, "0"},
	{`return {('hello world'):find('wor'), ('hello world'):find('o', 6), ('hello'):find('l+'), ('hello'):find('(l)(l)'), ('a.b'):find('.', 1, true), ('a.b'):find('%.'), tostring(('abc'):find('x')), ('abc'):find(''), ('abc'):find('', 10), ('abc'):find('b', -2), ('aXb'):find('%u')}`, "0"},
	{`return {('key = value'):match('^(%w+)%s*=%s*(%w+)$'), ('2024-01-02'):match('(%d+)-(%d+)-(%d+)'), ('  trim  '):match('^%s*(.-)%s*$'), ('abc'):match('()b()'), ('[[x]]'):match('%[%[(.*)%]%]'), tostring(('abc'):match('^b')), ('f(a(b)c)d'):match('%b()'), ('THE (quick) fox'):match('%f[%a]%a+%f[%A]'), ('aa bb'):match('(%a)%1', 2), ('x'):match('x$'), ('a$'):match('a$'), ('a-b'):match('[%a-]+'), ('a]b'):match('[]]'), ('a^b'):match('[%^]'), ('abc'):match('[^a-b]'), ('0x1F'):match('%x+', 3)}`, "0"},
	{`local t = {} for k, v in ('a=1, b=2'):gmatch('(%w+)=(%w+)') do t[#t+1] = k .. v end for w in ('one two'):gmatch('%a+') do t[#t+1] = w end for w in ('abc'):gmatch('') do t[#t+1] = 'e' end return t`, "0"},
	{`return {('hello'):gsub('l', 'L'), ('hello'):gsub('l', 'L', 1), ('hello'):gsub('', '-'), ('abc'):gsub('%w', '%0%0'), ('abc'):gsub('(a)(b)', '%2%1'), ('$name is $x'):gsub('%$(%w+)', {name = 'Bob'}), ('abc'):gsub('%w', function(c) if c == 'b' then return 'X' end end), ('abc'):gsub('b*', 'x'), ('  x '):gsub('^%s+', ''), ('a.b.c'):gsub('%.', '%%'), ('abc'):gsub('^a', 'x')}`, "0"},
	{`return {('%d %5d %-5d| %05d %+d'):format(3, 42, 42, 42, 5), ('%s %10s %-10s| %.2s'):format('a', 'b', 'c', 'def'), ('%x %X %#x %o'):format(255, 255, 255, 8), ('%.2f %5.1f %e %g %g %g'):format(1.005, 2.25, 12345.678, 1e20, 0.0001, 100000), ('%c%c %%'):format(72, 105), ('%q'):format('a "b"\n\\'), ('%i'):format(3.99), ('%s %s'):format(2, 1.5), ('%5s%5.1s'):format('ab', 'cd')}`, "0"},
	{`return {math.floor(2.7), math.ceil(2.1), math.max(1, 5, 3), math.min(4, 2, 8), math.abs(-3), tostring(math.fmod(-7, 3)), tostring(math.sqrt(2)), tostring(math.pi), tostring(math.huge), math.pow(2, 3), tostring(math.modf(3.7)), tostring(math.log10(1000)), tostring(math.ldexp(1, 4))}`, "0"},
	{`local t = {} for k, v in pairs({10, 20, 30}) do t[#t+1] = k * v end for i, v in ipairs({1, 2, nil, 4}) do t[#t+1] = v end return t`, "0"},
	{`local t = {a = 1, b = 2, c = 3} for k in pairs(t) do t[k] = nil end return tostring(next(t))`, "0"},
	{`local t = {1, 2, 3} for k in pairs(t) do t[k] = nil end return tostring(next(t))`, "0"},
	{`return {('aZ\195\132\255'):lower(), ('aZ\195\164\255'):upper()}`, "0"},
	{`local n = 0 for i = 10, 1, -3 do n = n + i end for i = 1, 0 do n = -1 end for i = 0.5, 2 do n = n + i end return tostring(n)`, "0"},
	{`local a, b = 1, 2 a, b = b, a local t = {1, 2} local i = 1 i, t[i] = 2, 'x' return {a, b, i, t[1], t[2]}`, "0"},
	{`local x = 1 do local x = 2 end local function g() return x end x = 3 return {x, g()}`, "0"},
	{`local s = 0 for _, v in ipairs({1, 2, 3, 4}) do if v == 2 then s = s + 10 elseif v == 3 then s = s + 100 else s = s + 1 end end return s`, "0"},
	{`return {#'a\0b', ('a\0b'):byte(2), '\65\066', [[long
text]], [==[a]]b]==], "a\
b"}`, "0"},
	{`return {type(nil), type(1), type('a'), type({}), type(pairs), type(true), type(KEYS)}`, "0"},
	{`local t = {} t['1'] = 'string' t[1] = 'number' t[1.5] = 'half' return {t['1'], t[1], t[1.5], #t}`, "0"},
	{`return {unpack({1, 2, 3}, 2), (unpack({1, 2, 3})), unpack({1, 2, 3}, 2, 3)}`, "0"},
	{`return {redis.call('set', 'float', 0.1), redis.call('get', 'float'), redis.call('set', 'int', 10), redis.call('get', 'int'), redis.call('set', 'big', 2^53), redis.call('get', 'big')}`, "0"},
	{`return {pcall(redis.call, 'get') and 1 or 0, type(select(2, pcall(redis.call, 'get')))}`, "0"},
	{`return {redis.pcall('get')['err'] ~= nil and 1 or 0, redis.call('set', 'k', 'v')['ok']}`, "0"},
	{`return redis.call('nonsense')`, "0"},
	{`error('mine')`, "0"},
	{`error({err = 'MINE it is'})`, "0"},
	{`return {cjson.encode({1, 'a/"\n\1\127\255', true, {}, {k = {0.1, 1e15, 1700000000000}}, cjson.null}), cjson.encode({[1] = 1, [4] = 4}), cjson.encode({[0.5] = 1})}`, "0"},
	{`local t = cjson.decode(' {"a": [1, null, -2.5e2, false], "s": " \\u00e9\\ud83d\\ude00 \\n\\/\255"} ') return {#t.a, t.a[2] == cjson.null, type(t.a[2]), t.a[3], t.s, t.a}`, "0"},
	{`local r = {} for i, s in ipairs({'', '[1,]', '[1 2]', '{"a"}', '{1:2}', '"a', '"\\ud83d"', '"\\x"', '1 2', '[]', ('['):rep(2000)}) do r[i] = pcall(cjson.decode, s) end return r`, "0"},
	{`local r, loop = {}, {} loop[1] = loop for i, v in ipairs({{[100] = 1}, 1/0, pairs, {[true] = 1}, loop}) do r[i] = select(2, pcall(cjson.encode, v)) end return r`, "0"},
	{`local r = {} for e = 0, 62 do local s = cmsgpack.pack(2^e, 2^e - 1, -2^e, -2^e - 1) r[e + 1] = {s, cmsgpack.unpack(s)} end return r`, "0"},
	{`local s = cmsgpack.pack(0.5, 0.1, true, {}, {a = {1, 2}}, {[2] = 1}, ('x'):rep(32), ('y'):rep(256), {('z'):rep(16):byte(1, -1)}) return {s, cjson.encode({cmsgpack.unpack(s)})}`, "0"},
	{`local t = cmsgpack.unpack('\147\1\192\222\0\1\161k\3') return {t[1], t[2] == nil, t[3].k, select(2, pcall(cmsgpack.unpack, '\147\1')), select(2, pcall(cmsgpack.unpack, '\193'))}`, "0"},
	{`local now = redis.call('time') return {#now, type(now[1]), tonumber(now[1]) > 1e9}`, "0"},
	{`return 3.99`, "0"},
	{`return {1, 2, nil, 4}`, "0"},
	{`return {1, {2, {3, 'x'}}, false, true, 3.5}`, "0"},
	{`return redis.pcall('incr', 'h')`, "0"},
}

// Streams behave as on Redis at the highest possible IDs.
func TestMaxStreamIDMatchesRedis(t *testing.T) {
	ours, theirs := dial(t, serve(t, nil), "secret"), dial(t, redis(t), "")
	for _, line := range []string{
		"XADD s 1-18446744073709551615 f v", "XADD s 1-* f v", "XADD s 2-* f v",
		"XADD s 18446744073709551615-* f v", "XADD s 18446744073709551615-18446744073709551615 f v",
		"XADD s * f v", "XADD s 18446744073709551615-* f v", "XADD s 3-1 f v", "XRANGE s - +", "XLEN s",
	} {
		args := strings.Fields(line)
		if x, y := ours.do(args...), theirs.do(args...); x != y {
			t.Errorf("%s:\n ours %s\nRedis %s", line, x, y)
		}
	}
}

func TestScriptsMatchRedis(t *testing.T) {
	w := &wire{groups: map[uint64]*raftgroup.Group{}}
	for _, ours := range []string{serve(t, nil), serveOn(t, w.join(t, 1, t.TempDir(), 1), nil)} {
		a, b := dial(t, ours, "secret"), dial(t, redis(t), "")
		for _, s := range scripts {
			args := append([]string{"EVAL"}, s...)
			x, y := a.do(args...), b.do(args...)
			if i := strings.Index(y, " script: "); i >= 0 { // the position is formatted differently by each interpreter
				y = y[:i]
				x = x[:min(len(x), i)]
			}
			if x != y {
				t.Errorf("%s:\n ours %s\nRedis %s", s[0], x, y)
			}
			hash := a.do("SCRIPT", "LOAD", s[0])
			if want := b.do("SCRIPT", "LOAD", s[0]); hash != want {
				t.Errorf("%s has the hash %s, want %s", s[0], hash, want)
			}
			args[0], args[1] = "EVALSHA", strings.Trim(hash, `"`)
			a.do(args...)
			b.do(args...)
		}
		for _, bad := range []string{
			`while true do end`, `return string.rep('x', 1e9)`, `return os.time()`, `return math.random()`, `return io.open('/etc/passwd')`,
			`local function f() return f() + 1 end return f()`, `return redis.call('EVAL', 'return 1', 0)`, `return load('return 1')()`,
			`return redis.call('HOLDFAST.SWEEP', 0, 0)`,
		} {
			if got := a.do("EVAL", bad, "0"); !strings.HasPrefix(got, "ERR") {
				t.Errorf("%s: %.200s", bad, got)
			}
		}
		a.expect("PONG", "PING")
	}
}
