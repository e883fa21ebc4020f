package keyspace

import (
	"math"
	"strings"
)

// options of SET.
type options struct {
	nx, xx, get, keep bool
	match             []byte // IFEQ
	matches           bool
	expiry            int64 // ms since 1970; 0: none
}

// expiryOption parses EX, PX, EXAT or PXAT at argument i, and the number after it.
func (c *Call) expiryOption(i int) (at int64, taken, ok bool) {
	var unit int64
	var absolute bool
	switch a := c.Args[i]; {
	case is(a, "EX"):
		unit = 1000
	case is(a, "PX"):
		unit = 1
	case is(a, "EXAT"):
		unit, absolute = 1000, true
	case is(a, "PXAT"):
		unit, absolute = 1, true
	default:
		return 0, false, true
	}
	if i+1 >= len(c.Args) {
		c.fail(errSyntax)
		return 0, true, false
	}
	n, ok := c.number(i + 1)
	if !ok {
		return 0, true, false
	}
	at, ok = c.deadline(n, unit, absolute)
	if !ok || n <= 0 {
		c.fail("ERR invalid expire time in '" + c.name() + "' command")
		return 0, true, false
	}
	return at, true, true
}

func (c *Call) name() string { return strings.ToLower(c.cmd.Name) }

// deadline converts n units, relative to now or absolute, to Unix ms. It reports false on overflow.
func (c *Call) deadline(n, unit int64, absolute bool) (int64, bool) {
	if n > math.MaxInt64/unit || n < math.MinInt64/unit {
		return 0, false
	}
	n *= unit
	if absolute {
		return shift(n, -c.s.skew), true
	}
	if n > math.MaxInt64-c.Now {
		return 0, false
	}
	return n + c.Now, true
}

func (c *Call) setOptions() (o options, ok bool) {
	for i := 3; i < len(c.Args); i++ {
		switch a := c.Args[i]; {
		case is(a, "NX") && !o.xx && !o.matches:
			o.nx = true
		case is(a, "XX") && !o.nx && !o.matches:
			o.xx = true
		case is(a, "GET"):
			o.get = true
		case is(a, "KEEPTTL") && o.expiry == 0:
			o.keep = true
		case is(a, "IFEQ") && i+1 < len(c.Args) && !o.nx && !o.xx:
			o.match, o.matches = c.Args[i+1], true
			i++
		default:
			at, taken, ok := c.expiryOption(i)
			if !ok {
				return o, false
			}
			if !taken || o.expiry != 0 || o.keep {
				c.fail(errSyntax)
				return o, false
			}
			o.expiry = at
			i++
		}
	}
	return o, true
}
