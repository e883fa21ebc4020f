package lua

import (
	"math"
	"slices"
)

var tableLibrary = library(map[string]func(*Call) []Value{
	"concat": joined, "getn": func(c *Call) []Value { return []Value{float64(c.Table(0).Len())} },
	"insert": insert, "maxn": largestKey, "remove": remove, "sort": sorted,
}, "concat getn insert maxn remove sort")

func joined(c *Call) []Value {
	t, between := c.Table(0), ""
	if c.Arg(1) != nil {
		between = c.String(1)
	}
	var parts []Value
	size := 0
	for i, to := c.Int(2, 1), c.Int(3, t.Len()); i <= to; i++ {
		c.use(1)
		v := t.Get(float64(i))
		text, ok := stringOf(v)
		if !ok {
			c.Fail("invalid value (%s) at index %d in table for 'concat'", typeOf(v), i)
		}
		if len(parts) > 0 && between != "" {
			parts = append(parts, between)
			size += len(between)
		}
		parts = append(parts, text)
		size += len(text)
	}
	return []Value{c.join(parts, size)}
}

// insert and remove shift the later elements, which costs steps in a long list.

func insert(c *Call) []Value {
	t := c.Table(0)
	at, value := t.Len()+1, c.Arg(1)
	switch len(c.Args) {
	case 2:
	case 3:
		at, value = toInt(c.Number(1)), c.Args[2]
	default:
		c.Fail("wrong number of arguments to 'insert'")
	}
	c.use(2)
	if at >= 1 && at <= t.Len() && value != nil {
		c.Touch(16 * (t.Len() - at))
		last := t.list[t.Len()-1]
		copy(t.list[at:], t.list[at-1:])
		t.list[at-1] = value
		t.Set(float64(t.Len()+1), last)
		return nil
	}
	c.setRaw(t, float64(at), value, 0)
	return nil
}

func remove(c *Call) []Value {
	t := c.Table(0)
	at := c.Int(1, t.Len())
	if at < 1 || at > t.Len() {
		return nil
	}
	c.Touch(16 * (t.Len() - at))
	value := t.list[at-1]
	copy(t.list[at-1:], t.list[at:])
	t.Set(float64(t.Len()), nil)
	return []Value{value}
}

func largestKey(c *Call) []Value {
	t := c.Table(0)
	c.use(len(t.entries))
	n := float64(t.Len())
	for _, e := range t.entries {
		if key, ok := e.key.(float64); ok && e.value != nil {
			n = math.Max(n, key)
		}
	}
	return []Value{n}
}

// sorted implements table.sort. It is stable, so the result does not depend on the algorithm.
func sorted(c *Call) []Value {
	t := c.Table(0)
	if c.use(t.Len() / 4); slices.Contains(t.list, nil) {
		c.Fail("attempt to compare nil with a value")
	}
	less := func(a, b Value) bool { return c.less(a, b, 0) }
	if by := c.Arg(1); by != nil {
		less = func(a, b Value) bool { return truth(at(c.apply(by, []Value{a, b}, 0, "a %s value"), 0)) }
	}
	all := slices.Clone(t.list)
	slices.SortStableFunc(all, func(a, b Value) int {
		switch {
		case less(a, b):
			return -1
		case less(b, a):
			return 1
		}
		return 0
	})
	t.list = all
	return nil
}
