package keyspace

import (
	"math"
	"slices"

	"github.com/holdfast/holdfast/internal/session/resp"
)

var listCommands = []Command{
	{Name: "LPUSH", Arity: -3, First: 1, Write: true, grows: true, run: func(c *Call) { c.push(true, false) }},
	{Name: "RPUSH", Arity: -3, First: 1, Write: true, grows: true, run: func(c *Call) { c.push(false, false) }},
	{Name: "LPUSHX", Arity: -3, First: 1, Write: true, grows: true, run: func(c *Call) { c.push(true, true) }},
	{Name: "RPUSHX", Arity: -3, First: 1, Write: true, grows: true, run: func(c *Call) { c.push(false, true) }},
	{Name: "LPOP", Arity: -2, First: 1, Write: true, run: func(c *Call) { c.pop(true) }},
	{Name: "RPOP", Arity: -2, First: 1, Write: true, run: func(c *Call) { c.pop(false) }},
	{Name: "LLEN", Arity: 2, First: 1, run: func(c *Call) { c.length(listKind) }},
	{Name: "LINDEX", Arity: 3, First: 1, run: (*Call).lindex},
	{Name: "LRANGE", Arity: 4, First: 1, run: (*Call).lrange},
	{Name: "LTRIM", Arity: 4, First: 1, Write: true, run: (*Call).ltrim},
	{Name: "LREM", Arity: 4, First: 1, Write: true, run: (*Call).lrem},
	{Name: "LSET", Arity: 4, First: 1, Write: true, grows: true, run: (*Call).lset},
	{Name: "LPOS", Arity: -3, First: 1, level1: true, run: (*Call).lpos},
	// A move is allowed in a full keyspace, so that workers can drain it.
	{Name: "LMOVE", Arity: 5, First: 1, Last: 2, Write: true, level1: true, run: (*Call).lmove},
	{Name: "RPOPLPUSH", Arity: 3, First: 1, Last: 2, Write: true, level1: true, run: (*Call).lmove},
}

// list is a deque of two slices. front is stored in reverse, so both ends grow in amortized
// constant time.
type list struct {
	front []string // the first element last
	back  []string
	bytes int64
}

func (l *list) kind() kind    { return listKind }
func (l *list) len() int      { return len(l.front) + len(l.back) }
func (l *list) weight() int64 { return l.bytes + int64(l.len())*24 }

func (l *list) at(i int) *string {
	if i < len(l.front) {
		return &l.front[len(l.front)-1-i]
	}
	return &l.back[i-len(l.front)]
}

func (l *list) push(s string, front bool) {
	l.bytes += int64(len(s))
	if front {
		l.front = append(l.front, s)
	} else {
		l.back = append(l.back, s)
	}
}

// pop removes an element from one end of a non-empty list. If that end's slice is empty, it takes
// half of the other.
func (l *list) pop(front bool) string {
	near, far := &l.back, &l.front
	if front {
		near, far = far, near
	}
	if len(*near) == 0 {
		n := (len(*far) + 1) / 2
		*near = slices.Clone((*far)[:n])
		slices.Reverse(*near)
		*far = slices.Clone((*far)[n:])
	}
	last := len(*near) - 1
	s := (*near)[last]
	(*near)[last] = ""
	*near = (*near)[:last]
	l.bytes -= int64(len(s))
	return s
}

// reset replaces the contents of l with items.
func (l *list) reset(items []string) {
	*l = list{back: items}
	for _, s := range items {
		l.bytes += int64(len(s))
	}
}

func (l *list) items(from, to int) []string {
	items := make([]string, 0, to-from)
	for i := from; i < to; i++ {
		items = append(items, *l.at(i))
	}
	return items
}

func (c *Call) push(front, onlyThere bool) {
	l, p, ok := objectAt[*list](c, c.Args[1], listKind)
	if !ok {
		return
	}
	for _, a := range c.Args[2:] {
		if !c.fits(nil, len(a)) {
			return
		}
	}
	if l == nil {
		if onlyThere {
			c.int(0)
			return
		}
		l = &list{}
		if !c.create(&p, c.Args[1], l) {
			return
		}
	}
	before := l.weight()
	for _, a := range c.Args[2:] {
		l.push(string(a), front)
	}
	c.changed(p, c.Args[1], l, before, onList, atEnd(front, "lpush", "rpush"))
	c.s.ready(c.DB, c.Args[1])
	c.int(int64(l.len()))
}

func (s *Space) ready(db int, key []byte) {
	if s.hooks.Ready != nil {
		s.hooks.Ready(db, key)
	}
}

func (c *Call) pop(front bool) {
	count, counted := int64(1), len(c.Args) == 3
	if len(c.Args) > 3 {
		c.fail("ERR wrong number of arguments for '" + c.name() + "' command")
		return
	}
	if counted {
		n, ok := parseInt(c.Args[2])
		if !ok || n < 0 {
			c.fail("ERR value is out of range, must be positive")
			return
		}
		count = n
	}
	l, p, ok := objectAt[*list](c, c.Args[1], listKind)
	switch {
	case !ok:
		return
	case l == nil && counted:
		c.Out = resp.AppendNullArray(c.Out, c.Proto)
		return
	case l == nil:
		c.null()
		return
	}
	before := l.weight()
	count = min(count, int64(l.len()))
	if counted {
		c.array(int(count))
	}
	for range count {
		c.Out = resp.AppendBulk(c.Out, l.pop(front))
	}
	if count > 0 {
		c.changed(p, c.Args[1], l, before, onList, atEnd(front, "lpop", "rpop"))
	}
}

func (c *Call) lindex() {
	i, ok := c.number(2)
	if !ok {
		return
	}
	l, _, ok := objectAt[*list](c, c.Args[1], listKind)
	if !ok {
		return
	}
	if l != nil {
		if i < 0 {
			i += int64(l.len())
		}
		if i >= 0 && i < int64(l.len()) {
			c.Out = resp.AppendBulk(c.Out, *l.at(int(i)))
			return
		}
	}
	c.null()
}

// listSpan returns the list and the range given by arguments 2 and 3.
func (c *Call) listSpan() (l *list, p place, from, to int, ok bool) {
	a, ok := c.number(2)
	if !ok {
		return
	}
	b, ok := c.number(3)
	if !ok {
		return
	}
	if l, p, ok = objectAt[*list](c, c.Args[1], listKind); l != nil {
		from, to = span(a, b, l.len())
	}
	return
}

func (c *Call) lrange() {
	l, _, from, to, ok := c.listSpan()
	if !ok {
		return
	}
	c.array(to - from)
	for i := from; i < to; i++ {
		c.Out = resp.AppendBulk(c.Out, *l.at(i))
	}
}

func (c *Call) ltrim() {
	l, p, from, to, ok := c.listSpan()
	if !ok {
		return
	}
	if l != nil {
		before := l.weight()
		for l.len() > to {
			l.pop(false)
		}
		for range from {
			l.pop(true)
		}
		c.changed(p, c.Args[1], l, before, onList, "ltrim")
	}
	c.ok()
}

func (c *Call) lrem() {
	count, ok := c.number(2)
	if !ok {
		return
	}
	l, p, ok := objectAt[*list](c, c.Args[1], listKind)
	if !ok {
		return
	}
	if l == nil {
		c.int(0)
		return
	}
	before, items := l.weight(), l.items(0, l.len())
	if count < 0 {
		slices.Reverse(items)
	}
	limit, n := count, int64(0)
	if limit < 0 {
		limit = -limit
	}
	items = slices.DeleteFunc(items, func(s string) bool {
		c.s.visit(min(len(s), len(c.Args[3])))
		gone := s == string(c.Args[3]) && (limit == 0 || n < limit)
		if gone {
			n++
		}
		return gone
	})
	if count < 0 {
		slices.Reverse(items)
	}
	if n > 0 {
		l.reset(items)
		c.changed(p, c.Args[1], l, before, onList, "lrem")
	}
	c.int(n)
}

func (c *Call) lset() {
	i, ok := c.number(2)
	if !ok {
		return
	}
	l, p, ok := objectAt[*list](c, c.Args[1], listKind)
	switch {
	case !ok:
		return
	case l == nil:
		c.fail(errNoKey)
		return
	}
	if i < 0 {
		i += int64(l.len())
	}
	if i < 0 || i >= int64(l.len()) {
		c.fail("ERR index out of range")
		return
	}
	before, at := l.weight(), l.at(int(i))
	l.bytes += int64(len(c.Args[3]) - len(*at))
	*at = string(c.Args[3])
	c.changed(p, c.Args[1], l, before, onList, "lset")
	c.ok()
}

// atEnd chooses between what applies to the front and to the back.
func atEnd[T any](front bool, first, last T) T {
	if front {
		return first
	}
	return last
}

// moveEnds reports whether a move takes from the front, and whether it adds to the front.
func moveEnds(args [][]byte) (from, to, ok bool) {
	if len(args) < 5 { // RPOPLPUSH
		return false, true, true
	}
	from, to = is(args[3], "LEFT"), is(args[4], "LEFT")
	return from, to, (from || is(args[3], "RIGHT")) && (to || is(args[4], "RIGHT"))
}

func (c *Call) lmove() {
	fromFront, toFront, ok := moveEnds(c.Args)
	if !ok {
		c.fail(errSyntax)
		return
	}
	source, target := c.Args[1], c.Args[2]
	from, _, ok := objectAt[*list](c, source, listKind)
	if !ok {
		return
	}
	if from == nil {
		c.null()
		return
	}
	to, p, ok := objectAt[*list](c, target, listKind)
	if ok && to == nil {
		to = &list{}
		ok = c.create(&p, target, to)
	}
	if !ok {
		return
	}
	// Push first, so that a list that is rotated is never empty and keeps its expiry.
	element, before := *from.at(atEnd(fromFront, 0, from.len()-1)), to.weight()
	to.push(element, toFront)
	c.changed(p, target, to, before, onList, atEnd(toFront, "lpush", "rpush"))
	p, before = c.find(source), from.weight() // the target may have displaced it
	from.pop(fromFront)
	c.changed(p, source, from, before, onList, atEnd(fromFront, "lpop", "rpop"))
	c.s.ready(c.DB, target)
	c.bulk(bytesOf(element))
}

// search holds the options of LPOS. count is -1 if it was not given.
type search struct{ rank, count, maxLen int64 }

func parseSearch(args [][]byte) (o search, fault string) {
	o = search{rank: 1, count: -1}
	for ; len(args) > 1; args = args[2:] {
		switch n, ok := parseInt(args[1]); {
		case is(args[0], "COUNT"):
			if o.count = n; !ok || n < 0 {
				return o, "ERR COUNT can't be negative"
			}
		case is(args[0], "MAXLEN"):
			if o.maxLen = n; !ok || n < 0 {
				return o, "ERR MAXLEN can't be negative"
			}
		case !is(args[0], "RANK"):
			return o, errSyntax
		case !ok:
			return o, errNotInt
		case n == math.MinInt64:
			return o, "ERR value is out of range"
		case n == 0:
			return o, "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list"
		default:
			o.rank = n
		}
	}
	if len(args) > 0 {
		return o, errSyntax
	}
	return o, ""
}

func (c *Call) lpos() {
	o, fault := parseSearch(c.Args[3:])
	if fault != "" {
		c.fail(fault)
		return
	}
	l, _, ok := objectAt[*list](c, c.Args[1], listKind)
	if !ok {
		return
	}
	var found []int
	skip := max(o.rank, -o.rank) - 1
	for n := 0; l != nil && n < l.len() && (o.maxLen == 0 || int64(n) < o.maxLen) && (o.count == 0 || int64(len(found)) < max(o.count, 1)); n++ {
		c.s.visit(len(c.Args[2]))
		if i := atEnd(o.rank > 0, n, l.len()-1-n); *l.at(i) == string(c.Args[2]) {
			if skip--; skip < 0 {
				found = append(found, i)
			}
		}
	}
	if o.count >= 0 {
		c.array(len(found))
	} else if len(found) == 0 {
		c.null()
	}
	for _, i := range found {
		c.int(int64(i))
	}
}
