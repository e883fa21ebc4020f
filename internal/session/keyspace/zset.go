package keyspace

import (
	"cmp"
	"math"
	"strings"

	"github.com/tidwall/btree"

	"github.com/holdfast/holdfast/internal/session/resp"
)

var zsetCommands = []Command{
	{Name: "ZADD", Arity: -4, First: 1, Write: true, grows: true, run: (*Call).zadd},
	{Name: "ZINCRBY", Arity: 4, First: 1, Write: true, grows: true, run: (*Call).zincrby},
	{Name: "ZREM", Arity: -3, First: 1, Write: true, run: (*Call).zrem},
	{Name: "ZSCORE", Arity: 3, First: 1, run: (*Call).zscore},
	{Name: "ZMSCORE", Arity: -3, First: 1, run: (*Call).zmscore},
	{Name: "ZCARD", Arity: 2, First: 1, run: func(c *Call) { c.length(zsetKind) }},
	{Name: "ZRANK", Arity: 3, First: 1, run: func(c *Call) { c.zrank(false) }},
	{Name: "ZREVRANK", Arity: 3, First: 1, run: func(c *Call) { c.zrank(true) }},
	{Name: "ZPOPMIN", Arity: -2, First: 1, Write: true, run: func(c *Call) { c.zpop(false) }},
	{Name: "ZPOPMAX", Arity: -2, First: 1, Write: true, run: func(c *Call) { c.zpop(true) }},
}

// zset is a sorted set: a dict of scores and a B-tree for the order.
type zset struct {
	dict[float64]
	order *btree.BTreeG[scored]
}

type scored struct {
	score  float64
	member string
}

func (a scored) compare(b scored) int {
	if c := cmp.Compare(a.score, b.score); c != 0 {
		return c
	}
	return strings.Compare(a.member, b.member)
}

func newZset() *zset {
	less := func(a, b scored) bool { return a.compare(b) < 0 }
	return &zset{order: btree.NewBTreeGOptions(less, btree.Options{NoLocks: true, Degree: 16})}
}

func (z *zset) kind() kind    { return zsetKind }
func (z *zset) weight() int64 { return z.bytes + int64(z.len())*32 }

func (z *zset) each(f func(string, []byte), _ bool) {
	z.order.Scan(func(s scored) bool {
		f(s.member, resp.FormatDouble(nil, s.score))
		return true
	})
}

// set gives a member a score, and reports whether it is new.
func (z *zset) set(member []byte, score float64) bool {
	if i := z.find(member); i >= 0 {
		name := z.keys[i]
		z.order.Delete(scored{z.values[i], name})
		z.values[i] = score
		z.order.Set(scored{score, name})
		return false
	}
	z.put(member, score)
	z.order.Set(scored{score, z.keys[len(z.keys)-1]})
	return true
}

func (z *zset) del(member []byte) bool {
	i := z.find(member)
	if i < 0 {
		return false
	}
	z.order.Delete(scored{z.values[i], z.keys[i]})
	z.cut(i)
	return true
}

// pop removes the lowest or highest member of a non-empty set.
func (z *zset) pop(highest bool) scored {
	s, _ := z.order.GetAt(atEnd(!highest, 0, z.len()-1))
	z.del(bytesOf(s.member))
	return s
}

// rank returns the number of members before s.
func (z *zset) rank(s scored) int {
	lo, hi := 0, z.order.Len()
	for lo < hi {
		mid := (lo + hi) / 2
		if at, _ := z.order.GetAt(mid); at.compare(s) < 0 {
			lo = mid + 1
		} else {
			hi = mid
		}
	}
	return lo
}

// addOptions of ZADD.
type addOptions struct{ nx, xx, gt, lt, ch, incr bool }

// takes reports whether the options allow setting score. old is the member's current score, if
// there is set.
func (o addOptions) takes(there bool, old, score float64) bool {
	if !there {
		return !o.xx
	}
	return !o.nx && !(o.gt && score <= old) && !(o.lt && score >= old)
}

func (c *Call) addOptions() (o addOptions, from int, ok bool) {
	from = 2
options:
	for ; from < len(c.Args); from++ {
		switch a := c.Args[from]; {
		case is(a, "NX"):
			o.nx = true
		case is(a, "XX"):
			o.xx = true
		case is(a, "GT"):
			o.gt = true
		case is(a, "LT"):
			o.lt = true
		case is(a, "CH"):
			o.ch = true
		case is(a, "INCR"):
			o.incr = true
		default:
			break options
		}
	}
	n := len(c.Args) - from
	switch {
	case n == 0 || n%2 != 0:
		c.fail(errSyntax)
	case o.nx && o.xx:
		c.fail("ERR XX and NX options at the same time are not compatible")
	case o.gt && o.lt || o.nx && (o.gt || o.lt):
		c.fail("ERR GT, LT, and/or NX options at the same time are not compatible")
	case o.incr && n != 2:
		c.fail("ERR INCR option supports a single increment-element pair")
	default:
		return o, from, true
	}
	return o, from, false
}

func (c *Call) zadd() {
	o, from, ok := c.addOptions()
	if !ok {
		return
	}
	scores := make([]float64, 0, (len(c.Args)-from)/2)
	for i := from; i < len(c.Args); i += 2 {
		f, ok := parseFloat(c.Args[i])
		if !ok {
			c.fail(errNotFloat)
			return
		}
		scores = append(scores, f)
	}
	c.zput(c.Args[1], c.Args[from:], scores, o)
}

func (c *Call) zincrby() {
	by, ok := parseFloat(c.Args[2])
	if !ok {
		c.fail(errNotFloat)
		return
	}
	c.zput(c.Args[1], c.Args[2:], []float64{by}, addOptions{incr: true})
}

// zput adds members with their scores. pairs alternates score and member arguments.
func (c *Call) zput(key []byte, pairs [][]byte, scores []float64, o addOptions) {
	z, p, ok := objectAt[*zset](c, key, zsetKind)
	if !ok {
		return
	}
	if z == nil && !o.xx {
		z = newZset()
		if !c.create(&p, key, z) {
			return
		}
	}
	added, moved, took, last := int64(0), int64(0), false, 0.0
	if z != nil {
		before := z.weight()
		for i, score := range scores {
			member := pairs[2*i+1]
			at, old := z.find(member), 0.0
			if at >= 0 {
				old = z.values[at]
			}
			if o.incr {
				if score += old; math.IsNaN(score) {
					c.changed(p, key, z, before, 0, "")
					c.fail("ERR resulting score is not a number (NaN)")
					return
				}
			}
			if took = o.takes(at >= 0, old, score); !took {
				continue
			}
			last = score
			switch {
			case at < 0:
				added++
				z.set(member, score)
			case score != old:
				moved++
				z.set(member, score)
			}
		}
		event := "zadd"
		if o.incr {
			event = "zincr"
		}
		if added+moved > 0 || z.len() == 0 {
			c.changed(p, key, z, before, onZset, event)
			c.s.ready(c.DB, key)
		}
	}
	switch {
	case o.incr && !took:
		c.null()
	case o.incr:
		c.double(last)
	case o.ch:
		c.int(added + moved)
	default:
		c.int(added)
	}
}

func (c *Call) zrem() {
	z, p, ok := objectAt[*zset](c, c.Args[1], zsetKind)
	if !ok {
		return
	}
	n := int64(0)
	if z != nil {
		before := z.weight()
		for _, member := range c.Args[2:] {
			if z.del(member) {
				n++
			}
		}
		if n > 0 {
			c.changed(p, c.Args[1], z, before, onZset, "zrem")
		}
	}
	c.int(n)
}

func (c *Call) score(z *zset, member []byte) {
	if z != nil {
		if i := z.find(member); i >= 0 {
			c.double(z.values[i])
			return
		}
	}
	c.null()
}

func (c *Call) zscore() {
	if z, _, ok := objectAt[*zset](c, c.Args[1], zsetKind); ok {
		c.score(z, c.Args[2])
	}
}

func (c *Call) zmscore() {
	z, _, ok := objectAt[*zset](c, c.Args[1], zsetKind)
	if !ok {
		return
	}
	c.array(len(c.Args) - 2)
	for _, member := range c.Args[2:] {
		c.score(z, member)
	}
}

func (c *Call) zrank(reverse bool) {
	z, _, ok := objectAt[*zset](c, c.Args[1], zsetKind)
	if !ok {
		return
	}
	if z != nil {
		if i := z.find(c.Args[2]); i >= 0 {
			rank := z.rank(scored{z.values[i], z.keys[i]})
			if reverse {
				rank = z.len() - 1 - rank
			}
			c.int(int64(rank))
			return
		}
	}
	c.null()
}

func (c *Call) zpop(highest bool) {
	count := int64(1)
	if len(c.Args) > 3 {
		c.fail(errSyntax)
		return
	}
	if len(c.Args) == 3 {
		n, ok := parseInt(c.Args[2])
		if !ok || n < 0 {
			c.fail("ERR value is out of range, must be positive")
			return
		}
		count = n
	}
	z, p, ok := objectAt[*zset](c, c.Args[1], zsetKind)
	if !ok {
		return
	}
	var taken []scored
	if z != nil && count > 0 {
		before := z.weight()
		for int64(len(taken)) < count && z.len() > 0 {
			taken = append(taken, z.pop(highest))
		}
		c.changed(p, c.Args[1], z, before, onZset, atEnd(!highest, "zpopmin", "zpopmax"))
	}
	c.scoredList(taken, true, len(c.Args) == 3)
}

// scoredList replies with members and optionally their scores. If nested is set, RESP3 has one
// array per pair.
func (c *Call) scoredList(list []scored, scores, nested bool) {
	switch {
	case !scores || c.Proto >= 3 && nested:
		c.array(len(list))
	default:
		c.array(2 * len(list))
	}
	for _, s := range list {
		if scores && c.Proto >= 3 && nested {
			c.array(2)
		}
		c.Out = resp.AppendBulk(c.Out, s.member)
		if scores {
			c.double(s.score)
		}
	}
}
