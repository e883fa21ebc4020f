package keyspace

import (
	"slices"

	"github.com/holdfast/holdfast/internal/session/resp"
)

var setCommands = []Command{
	{Name: "SADD", Arity: -3, First: 1, Write: true, grows: true, run: (*Call).sadd},
	{Name: "SREM", Arity: -3, First: 1, Write: true, run: (*Call).srem},
	{Name: "SMEMBERS", Arity: 2, First: 1, run: (*Call).smembers},
	{Name: "SISMEMBER", Arity: 3, First: 1, run: (*Call).sismember},
	{Name: "SMISMEMBER", Arity: -3, First: 1, run: (*Call).smismember},
	{Name: "SCARD", Arity: 2, First: 1, run: func(c *Call) { c.length(setKind) }},
	{Name: "SPOP", Arity: -2, First: 1, Write: true, run: (*Call).spop},
	{Name: "SINTER", Arity: -2, First: 1, Last: -1, Step: 1, run: func(c *Call) { c.combine(inAll) }},
	{Name: "SUNION", Arity: -2, First: 1, Last: -1, Step: 1, run: func(c *Call) { c.combine(inAny) }},
	{Name: "SDIFF", Arity: -2, First: 1, Last: -1, Step: 1, run: func(c *Call) { c.combine(inFirst) }},
}

type set struct{ dict[struct{}] }

func (s *set) kind() kind    { return setKind }
func (s *set) weight() int64 { return s.bytes }

func (s *set) each(f func(string, []byte), _ bool) {
	for _, k := range s.keys {
		f(k, nil)
	}
}

func (c *Call) sadd() {
	v, p, ok := objectAt[*set](c, c.Args[1], setKind)
	if !ok {
		return
	}
	if v == nil {
		v = &set{}
		if !c.create(&p, c.Args[1], v) {
			return
		}
	}
	n, before := int64(0), v.weight()
	for _, member := range c.Args[2:] {
		if v.put(member, struct{}{}) {
			n++
		}
	}
	if n > 0 {
		c.changed(p, c.Args[1], v, before, onSet, "sadd")
	}
	c.int(n)
}

func (c *Call) srem() {
	v, p, ok := objectAt[*set](c, c.Args[1], setKind)
	if !ok {
		return
	}
	n := int64(0)
	if v != nil {
		before := v.weight()
		for _, member := range c.Args[2:] {
			if i := v.find(member); i >= 0 {
				v.cut(i)
				n++
			}
		}
		if n > 0 {
			c.changed(p, c.Args[1], v, before, onSet, "srem")
		}
	}
	c.int(n)
}

func (c *Call) members(keys []string) {
	c.Out = resp.AppendSet(c.Out, c.Proto, len(keys))
	for _, k := range keys {
		c.Out = resp.AppendBulk(c.Out, k)
	}
}

func (c *Call) smembers() {
	v, _, ok := objectAt[*set](c, c.Args[1], setKind)
	switch {
	case !ok:
	case v == nil:
		c.members(nil)
	default:
		c.members(v.keys)
	}
}

func (c *Call) sismember() {
	if v, _, ok := objectAt[*set](c, c.Args[1], setKind); ok {
		c.flag(v != nil && v.find(c.Args[2]) >= 0)
	}
}

func (c *Call) smismember() {
	v, _, ok := objectAt[*set](c, c.Args[1], setKind)
	if !ok {
		return
	}
	c.array(len(c.Args) - 2)
	for _, member := range c.Args[2:] {
		c.flag(v != nil && v.find(member) >= 0)
	}
}

// spop removes pseudo-random members. The choice derives from the keyspace's seed and version, so
// it is the same on all replicas.
func (c *Call) spop() {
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
	v, p, ok := objectAt[*set](c, c.Args[1], setKind)
	if !ok {
		return
	}
	var taken []string
	if v != nil && count > 0 {
		before := v.weight()
		for i := uint64(0); int64(len(taken)) < count && v.len() > 0; i++ {
			at := int(fold(c.s.seed^uint64(c.s.change)+i, 0x9e3779b97f4a7c15) % uint64(v.len()))
			taken = append(taken, v.keys[at])
			v.cut(at)
		}
		c.changed(p, c.Args[1], v, before, onSet, "spop")
	}
	switch {
	case len(c.Args) == 3:
		c.members(taken)
	case len(taken) == 0:
		c.null()
	default:
		c.Out = resp.AppendBulk(c.Out, taken[0])
	}
}

// combination is SINTER, SUNION or SDIFF.
type combination int

const (
	inAll combination = iota
	inAny
	inFirst
)

func (c *Call) combine(how combination) {
	var all []*set
	for _, key := range c.Args[1:] {
		v, _, ok := objectAt[*set](c, key, setKind)
		if !ok {
			return
		}
		if v == nil {
			v = &set{}
		}
		all = append(all, v)
	}
	sources, filters := all[:1], all[1:]
	if how == inAny {
		sources, filters = all, nil
	}
	const lookupWork = 4 * elementWork
	var result dict[struct{}]
	for _, v := range sources {
		for _, member := range v.keys {
			work := lookupWork + len(member)/bytesPerWork
			excludes := func(other *set) bool {
				c.s.work += work
				return c.exhausted() || other.find(bytesOf(member)) >= 0 != (how == inAll)
			}
			if c.s.work += work; c.exhausted() {
				return
			}
			if !slices.ContainsFunc(filters, excludes) {
				result.put(bytesOf(member), struct{}{})
			}
		}
	}
	c.members(result.keys)
}
