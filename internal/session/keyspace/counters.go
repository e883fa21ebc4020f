package keyspace

import (
	"math"
	"strconv"

	"github.com/holdfast/holdfast/internal/session/resp"
)

var counterCommands = []Command{
	{Name: "INCR", Arity: 2, First: 1, Write: true, grows: true, run: func(c *Call) { c.add(1) }},
	{Name: "DECR", Arity: 2, First: 1, Write: true, grows: true, run: func(c *Call) { c.add(-1) }},
	{Name: "INCRBY", Arity: 3, First: 1, Write: true, grows: true, run: func(c *Call) {
		if n, ok := c.number(2); ok {
			c.add(n)
		}
	}},
	{Name: "DECRBY", Arity: 3, First: 1, Write: true, grows: true, run: func(c *Call) {
		n, ok := c.number(2)
		switch {
		case ok && n == math.MinInt64:
			c.fail("ERR decrement would overflow")
		case ok:
			c.add(-n)
		}
	}},
	{Name: "INCRBYFLOAT", Arity: 3, First: 1, Write: true, grows: true, run: (*Call).addFloat},
}

func (c *Call) add(by int64) {
	key := c.Args[1]
	p, ok := c.findKind(key, stringKind)
	if !ok {
		return
	}
	var n int64
	if p.rec != nil {
		if n, ok = parseInt(p.rec.str()); !ok {
			c.fail(errNotInt)
			return
		}
	}
	if by > 0 && n > math.MaxInt64-by || by < 0 && n < math.MinInt64-by {
		c.fail("ERR increment or decrement would overflow")
		return
	}
	var digits [20]byte
	if c.setString(&p, key, strconv.AppendInt(digits[:0], n+by, 10)) {
		c.s.notify(c.DB, onString, "incrby", key)
		c.int(n + by)
	}
}

func (c *Call) addFloat() {
	key := c.Args[1]
	p, ok := c.findKind(key, stringKind)
	if !ok {
		return
	}
	by, ok := parseFloat(c.Args[2])
	var n float64
	if ok && p.rec != nil {
		c.s.work += p.rec.size()
		n, ok = parseFloat(p.rec.str())
	}
	if !ok {
		c.fail(errNotFloat)
		return
	}
	if n += by; math.IsNaN(n) || math.IsInf(n, 0) {
		c.fail("ERR increment would produce NaN or Infinity")
		return
	}
	text := formatSum(n)
	if c.setString(&p, key, text) {
		c.s.notify(c.DB, onString, "incrbyfloat", key)
		c.Out = resp.AppendBulk(c.Out, text)
	}
}

// formatSum writes a sum without an exponent.
func formatSum(f float64) []byte { return strconv.AppendFloat(nil, f, 'f', -1, 64) }
