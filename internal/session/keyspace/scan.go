package keyspace

import (
	"strconv"

	"github.com/holdfast/holdfast/internal/session/resp"
)

var scanCommands = []Command{
	{Name: "SCAN", Arity: -2, run: (*Call).scan},
	{Name: "KEYS", Arity: 2, run: (*Call).keysLike},
	{Name: "RANDOMKEY", Arity: 1, run: (*Call).randomKey},
	{Name: "HSCAN", Arity: -3, First: 1, run: func(c *Call) { c.scanObject(hashKind) }},
	{Name: "SSCAN", Arity: -3, First: 1, run: func(c *Call) { c.scanObject(setKind) }},
	{Name: "ZSCAN", Arity: -3, First: 1, run: func(c *Call) { c.scanObject(zsetKind) }},
}

// filter holds the options of SCAN.
type filter struct {
	match    []byte
	count    int64
	kind     []byte
	noValues bool
}

func (c *Call) filter(from int) (f filter, cursor uint64, ok bool) {
	f.count = 10
	cursor, err := strconv.ParseUint(string(c.Args[from-1]), 10, 64)
	if err != nil {
		c.fail("ERR invalid cursor")
		return f, 0, false
	}
	for i := from; i < len(c.Args); i++ {
		a := c.Args[i]
		more := i+1 < len(c.Args)
		switch {
		case is(a, "MATCH") && more:
			f.match = c.Args[i+1]
		case is(a, "COUNT") && more:
			if f.count, ok = c.number(i + 1); !ok {
				return f, 0, false
			}
		case is(a, "TYPE") && more && from == 2:
			f.kind = c.Args[i+1]
		case is(a, "NOVALUES") && c.cmd.Name == "HSCAN":
			f.noValues = true
			i--
		default:
			c.fail(errSyntax)
			return f, 0, false
		}
		i++
	}
	if f.count < 1 {
		c.fail(errSyntax)
		return f, 0, false
	}
	return f, cursor, true
}

// scan iterates over keys in hash order. The cursor is a position in that order, so a key that
// exists throughout the scan is returned exactly once, even if the tables are resized.
func (c *Call) scan() {
	f, cursor, ok := c.filter(2)
	if !ok {
		return
	}
	var found [][]byte
	c.s.work += shards
	next := uint64(0)
	if c.db != nil {
		next = c.s.walk(c.db, cursor, f.count, func(_ ref, r record) int64 {
			if c.s.visit(0); !expired(r, c.Now) && (f.match == nil || glob(f.match, r.key(), &c.s.work)) &&
				(f.kind == nil || kindNames[r.kind()] == string(f.kind)) {
				found = append(found, r.key())
			}
			return 1
		})
	}
	c.array(2)
	c.Out = resp.AppendBulk(c.Out, strconv.AppendUint(nil, next, 10))
	c.array(len(found))
	for _, key := range found {
		c.bulk(key)
	}
}

// walk calls f for records from cursor on, until f's results add up to about count. It returns the
// next cursor, or 0 at the end.
func (s *Space) walk(d *db, cursor uint64, count int64, f func(ref, record) int64) uint64 {
	hash := cursor & (1<<32 - 1)
	for shard := cursor >> 32; shard < shards; shard, hash = shard+1, 0 {
		t := &d.shards[shard]
		if t.n == 0 {
			continue
		}
		end := uint64(1) << 32
		for i := t.home(uint32(hash)); int(i) < len(t.slots); i++ {
			sl := t.slots[i]
			if sl.ref == 0 && uint64(i)+1 >= uint64(t.homes) || sl.ref == 0 && end < 1<<32 {
				break // a probe sequence ends at an empty slot
			}
			if sl.ref != 0 && uint64(sl.hash) >= hash && uint64(sl.hash) < end {
				count -= f(sl.ref, record(s.slab.at(sl.ref)))
			}
			if count <= 0 && end == 1<<32 && i+1 < t.homes {
				end = t.boundary(i + 1)
			}
		}
		switch {
		case end < 1<<32:
			return shard<<32 | end
		case count <= 0 && shard+1 < shards:
			return (shard + 1) << 32
		}
	}
	return 0
}

func (c *Call) keysLike() {
	var found [][]byte
	c.s.work += shards
	if c.db != nil {
		c.s.walk(c.db, 0, 1<<62, func(_ ref, r record) int64 {
			if c.s.visit(0); !expired(r, c.Now) && glob(c.Args[1], r.key(), &c.s.work) {
				found = append(found, r.key())
			}
			return 1
		})
	}
	c.array(len(found))
	for _, key := range found {
		c.bulk(key)
	}
}

func (c *Call) randomKey() {
	var key []byte
	if c.db != nil {
		at := uint64(c.Now) * 0x9e3779b97f4a7c15 >> (64 - shardBits - 32)
		look := func(_ ref, r record) int64 {
			if c.s.visit(0); !expired(r, c.Now) {
				key = r.key()
			}
			return 1
		}
		if c.s.walk(c.db, at, 1, look); key == nil {
			c.s.walk(c.db, 0, 1<<62, look)
		}
	}
	if key == nil {
		c.null()
		return
	}
	c.bulk(key)
}

// scanObject returns all members in one reply, as Redis does for small objects. They cannot change
// within one command.
func (c *Call) scanObject(k kind) {
	f, _, ok := c.filter(3)
	if !ok {
		return
	}
	p, ok := c.findKind(c.Args[1], k)
	if !ok {
		return
	}
	var parts [][]byte
	add := func(key string, value []byte) {
		if c.s.visit(0); f.match != nil && !glob(f.match, bytesOf(key), &c.s.work) {
			return
		}
		parts = append(parts, bytesOf(key))
		if value != nil {
			parts = append(parts, value)
		}
	}
	if p.rec != nil {
		c.s.heap.all[p.rec.size()].(scannable).each(add, !f.noValues)
	}
	c.array(2)
	c.bulk([]byte("0"))
	c.array(len(parts))
	for _, part := range parts {
		c.bulk(part)
	}
}

// scannable is a value with members.
type scannable interface {
	each(f func(key string, value []byte), values bool)
}

// glob reports whether text matches a Redis glob pattern. It supports *, ?, [a-z], [^a] and \
// escapes. It adds to work, and reports false once that exceeds maxWork, because backtracking takes
// quadratic time.
func glob(pattern, text []byte, work *int) bool {
	steps := -2 * min(len(text), 256) // an ordinary match costs no more than visiting the text
	defer func() { *work += 1 + max(steps, 0) + len(text)/4 }()
	star, mark := -1, 0 // backtracking point: positions in pattern and text after the last *
	i, j := 0, 0
	for j < len(text) {
		if steps++; *work+max(steps, 0) > maxWork {
			return false
		}
		if i < len(pattern) && pattern[i] == '*' {
			star, mark = i+1, j
			i++
			continue
		}
		n, ok := globOne(pattern[i:], text[j])
		if steps += max(n-1, 0); ok {
			i, j = i+n, j+1
			continue
		}
		if star < 0 {
			return false
		}
		mark++
		i, j = star, mark
	}
	for i < len(pattern) && pattern[i] == '*' {
		i++
		steps++
	}
	return i == len(pattern)
}

// globOne matches c against the first element of pattern, and returns that element's length.
func globOne(pattern []byte, c byte) (int, bool) {
	switch {
	case len(pattern) == 0:
		return 0, false
	case pattern[0] == '?':
		return 1, true
	case pattern[0] == '\\' && len(pattern) > 1:
		return 2, pattern[1] == c
	case pattern[0] == '[':
		return globClass(pattern, c)
	}
	return 1, pattern[0] == c
}

func globClass(pattern []byte, c byte) (int, bool) {
	i, not, found := 1, false, false
	if i < len(pattern) && pattern[i] == '^' {
		not = true
		i++
	}
	for ; i < len(pattern) && pattern[i] != ']'; i++ {
		if pattern[i] == '\\' && i+1 < len(pattern) {
			i++
		}
		lo, hi := pattern[i], pattern[i]
		if i+2 < len(pattern) && pattern[i+1] == '-' {
			hi = pattern[i+2]
			i += 2
			if lo > hi {
				lo, hi = hi, lo
			}
		}
		found = found || lo <= c && c <= hi
	}
	return min(i+1, len(pattern)), found != not
}

// Matcher matches patterns with the syntax of KEYS. After as much work as a command may do, nothing
// matches. The zero value is ready.
type Matcher struct{ work int }

// Match reports whether text matches pattern.
func (m *Matcher) Match(pattern, text string) bool {
	return glob(bytesOf(pattern), bytesOf(text), &m.work)
}
