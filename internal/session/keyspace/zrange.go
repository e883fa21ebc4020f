package keyspace

import (
	"bytes"
	"math"
)

var zrangeCommands = []Command{
	{Name: "ZRANGE", Arity: -4, First: 1, run: func(c *Call) { c.zrange(window{}) }},
	{Name: "ZREVRANGE", Arity: -4, First: 1, run: func(c *Call) { c.zrange(window{reverse: true, fixed: true}) }},
	{Name: "ZRANGEBYSCORE", Arity: -4, First: 1, run: func(c *Call) { c.zrange(window{by: byScore, fixed: true}) }},
	{Name: "ZREVRANGEBYSCORE", Arity: -4, First: 1, run: func(c *Call) { c.zrange(window{by: byScore, reverse: true, fixed: true}) }},
	{Name: "ZRANGEBYLEX", Arity: -4, First: 1, run: func(c *Call) { c.zrange(window{by: byLex, fixed: true}) }},
	{Name: "ZREVRANGEBYLEX", Arity: -4, First: 1, level1: true, run: func(c *Call) { c.zrange(window{by: byLex, reverse: true, fixed: true}) }},
	{Name: "ZCOUNT", Arity: 4, First: 1, run: func(c *Call) { c.zcount(byScore) }},
	{Name: "ZLEXCOUNT", Arity: 4, First: 1, level1: true, run: func(c *Call) { c.zcount(byLex) }},
	{Name: "ZREMRANGEBYRANK", Arity: 4, First: 1, Write: true, run: func(c *Call) { c.zremRange(byRank) }},
	{Name: "ZREMRANGEBYSCORE", Arity: 4, First: 1, Write: true, run: func(c *Call) { c.zremRange(byScore) }},
}

// by is the ordering that a range's bounds refer to.
type by uint8

const (
	byRank by = iota
	byScore
	byLex
)

// window describes a range query on a sorted set.
type window struct {
	by             by
	reverse, fixed bool // fixed: the command name determines by and reverse
	scores         bool
	offset, count  int64 // of LIMIT; count -1: all
	limited        bool
}

func (c *Call) window(w window) (window, bool) {
	w.count = -1
	for i := 4; i < len(c.Args); i++ {
		switch a := c.Args[i]; {
		case is(a, "WITHSCORES") && w.by != byLex:
			w.scores = true
		case is(a, "BYSCORE") && !w.fixed:
			w.by = byScore
		case is(a, "BYLEX") && !w.fixed:
			w.by = byLex
		case is(a, "REV") && !w.fixed:
			w.reverse = true
		case is(a, "LIMIT") && i+2 < len(c.Args):
			var ok, ok2 bool
			if w.offset, ok = c.number(i + 1); !ok {
				return w, false
			}
			if w.count, ok2 = c.number(i + 2); !ok2 {
				return w, false
			}
			w.limited = true
			i += 2
		default:
			c.fail(errSyntax)
			return w, false
		}
	}
	if w.limited && w.by == byRank {
		c.fail("ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX")
		return w, false
	}
	return w, true
}

// edge is a score bound.
type edge struct {
	score float64
	open  bool // exclusive
}

func parseEdge(b []byte) (e edge, ok bool) {
	if rest, open := bytes.CutPrefix(b, []byte("(")); open {
		b, e.open = rest, true
	}
	e.score, ok = parseFloat(b)
	return e, ok
}

// scoreSpan returns the ranks of the members with scores from lo to hi.
func (z *zset) scoreSpan(lo, hi edge) (int, int) {
	from, to := z.rank(scored{score: lo.score}), z.rank(scored{score: hi.score})
	if lo.open {
		from = z.rank(scored{score: math.Nextafter(lo.score, math.Inf(1))})
	}
	if !hi.open {
		to = z.rank(scored{score: math.Nextafter(hi.score, math.Inf(1))})
		if math.IsInf(hi.score, 1) {
			to = z.len()
		}
	}
	if lo.open && math.IsInf(lo.score, 1) {
		from = z.len()
	}
	return from, max(from, to)
}

// lexSpan returns the rank range for the ZRANGEBYLEX bounds lo and hi. It assumes that all scores
// are equal.
func (z *zset) lexSpan(lo, hi []byte) (int, int, bool) {
	score := 0.0
	if first, ok := z.order.Min(); ok {
		score = first.score
	}
	at := func(b []byte, high bool) (int, bool) {
		switch {
		case string(b) == "-":
			return 0, true
		case string(b) == "+":
			return z.len(), true
		case len(b) == 0 || b[0] != '[' && b[0] != '(':
			return 0, false
		}
		member := string(b[1:])
		if (b[0] == '[') == high {
			member += "\x00"
		}
		return z.rank(scored{score, member}), true
	}
	from, ok := at(lo, false)
	to, ok2 := at(hi, true)
	return from, max(from, to), ok && ok2
}

// bounds turns two arguments into ranks. Reversed windows have the upper one first unless they are by rank.
func (c *Call) bounds(z *zset, w window, lo, hi []byte) (from, to int, ok bool) {
	if w.by != byRank && w.reverse {
		lo, hi = hi, lo
	}
	switch w.by {
	case byRank:
		a, ok := parseInt(lo)
		b, ok2 := parseInt(hi)
		if !ok || !ok2 {
			c.fail(errNotInt)
			return 0, 0, false
		}
		from, to = span(a, b, z.len())
		if w.reverse {
			from, to = z.len()-to, z.len()-from
		}
	case byScore:
		a, ok := parseEdge(lo)
		b, ok2 := parseEdge(hi)
		if !ok || !ok2 {
			c.fail("ERR min or max is not a float")
			return 0, 0, false
		}
		from, to = z.scoreSpan(a, b)
	case byLex:
		if from, to, ok = z.lexSpan(lo, hi); !ok {
			c.fail("ERR min or max not valid string range item")
			return 0, 0, false
		}
	}
	return from, to, true
}

func (c *Call) zrange(w window) {
	w, ok := c.window(w)
	if !ok {
		return
	}
	z, _, ok := objectAt[*zset](c, c.Args[1], zsetKind)
	if !ok {
		return
	}
	if z == nil {
		z = newZset()
	}
	from, to, ok := c.bounds(z, w, c.Args[2], c.Args[3])
	if !ok {
		return
	}
	var list []scored
	for i := w.offset; i >= 0 && i < int64(to-from) && int64(len(list)) != w.count; i++ {
		s, _ := z.order.GetAt(atEnd(!w.reverse, from+int(i), to-1-int(i)))
		list = append(list, s)
	}
	c.scoredList(list, w.scores, true)
}

func (c *Call) zcount(by by) {
	z, _, ok := objectAt[*zset](c, c.Args[1], zsetKind)
	if !ok {
		return
	}
	if z == nil {
		z = newZset()
	}
	if from, to, ok := c.bounds(z, window{by: by}, c.Args[2], c.Args[3]); ok {
		c.int(int64(to - from))
	}
}

func (c *Call) zremRange(by by) {
	z, p, ok := objectAt[*zset](c, c.Args[1], zsetKind)
	if !ok {
		return
	}
	there := z != nil
	if !there {
		z = newZset()
	}
	from, to, ok := c.bounds(z, window{by: by}, c.Args[2], c.Args[3])
	if !ok {
		return
	}
	before := z.weight()
	for range to - from {
		s, _ := z.order.GetAt(from)
		z.del(bytesOf(s.member))
	}
	if there && to > from {
		event := "zremrangebyscore"
		if by == byRank {
			event = "zremrangebyrank"
		}
		c.changed(p, c.Args[1], z, before, onZset, event)
	}
	c.int(int64(to - from))
}
