package keyspace

import "math"

// trimming is the MAXLEN or MINID of XADD and XTRIM.
type trimming struct {
	on     bool
	max    int64
	min    id
	byID   bool
	rough  bool
	limit  int64
	noMake bool
}

// cut returns the number of entries to trim from s.
func (t trimming) cut(s *stream) int {
	switch {
	case !t.on:
		return 0
	case t.byID:
		return s.from(t.min)
	}
	return max(len(s.entries)-int(min(t.max, math.MaxInt32)), 0)
}

// trimming parses options from i on, and returns where they end.
func (c *Call) trimming(i int) (t trimming, end int, ok bool) {
	for ; i < len(c.Args); i++ {
		a := c.Args[i]
		switch {
		case is(a, "NOMKSTREAM") && c.cmd.Name == "XADD":
			t.noMake = true
			continue
		case is(a, "LIMIT") && t.on && i+1 < len(c.Args):
			if t.limit, ok = c.number(i + 1); !ok {
				return t, i, false
			}
			if !t.rough {
				c.fail("ERR syntax error, LIMIT cannot be used without the special ~ option")
				return t, i, false
			}
			i++
			continue
		case !is(a, "MAXLEN") && !is(a, "MINID"):
			return t, i, true
		}
		t.on, t.byID = true, is(a, "MINID")
		if i++; i < len(c.Args) && (string(c.Args[i]) == "~" || string(c.Args[i]) == "=") {
			t.rough = c.Args[i][0] == '~'
			i++
		}
		if i >= len(c.Args) {
			c.fail(errSyntax)
			return t, i, false
		}
		if t.byID {
			if t.min, ok = parseID(c.Args[i], 0); !ok {
				c.fail("ERR Invalid stream ID specified as stream command argument")
				return t, i, false
			}
			continue
		}
		if t.max, ok = c.number(i); !ok {
			return t, i, false
		}
		if t.max < 0 {
			c.fail("ERR The MAXLEN argument must be >= 0.")
			return t, i, false
		}
	}
	return t, i, true
}

func (c *Call) xtrim() {
	t, end, ok := c.trimming(2)
	if !ok {
		return
	}
	if !t.on || end != len(c.Args) {
		c.fail(errSyntax)
		return
	}
	s, p, ok := objectAt[*stream](c, c.Args[1], streamKind)
	if !ok {
		return
	}
	n := 0
	if s != nil {
		before := s.weight()
		if n = t.cut(s); n > 0 {
			s.trim(n)
			c.streamChanged(p, c.Args[1], s, before, "xtrim")
		}
	}
	c.int(int64(n))
}
