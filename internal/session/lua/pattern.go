package lua

import "bytes"

// pattern is a parsed Lua pattern: a sequence of items with quantifiers.
type pattern struct {
	items    []item
	anchored bool // ^
	captures int
}

type item struct {
	kind  itemKind
	set   *set
	times byte // 0: once; or one of * + - ?
	a, b  byte // of balanced
	n     int  // of a capture
}

type itemKind int

const (
	oneOf       itemKind = iota
	opens                // (
	closes               // )
	position             // ()
	balanced             // %bxy
	frontier             // %f[set]
	backref              // %1
	endAnchor            // $
	maxCaptures = 32
	// maxItems limits the matcher's recursion depth, because a Go stack overflow is fatal.
	maxItems = 10_000
)

// set is a set of bytes.
type set [4]uint64

func (s *set) add(b byte)      { s[b/64] |= 1 << (b % 64) }
func (s *set) has(b byte) bool { return s[b/64]&(1<<(b%64)) != 0 }

// classes holds the bytes that % and a byte stand for.
var classes = func() (all [256]set) {
	for letter := range 256 {
		has := class(byte(letter))
		for b := range 256 {
			if has == nil && b == letter || has != nil && has(byte(b)) {
				all[letter].add(byte(b))
			}
		}
	}
	return all
}()

func within(b, from, to byte) bool { return from <= b && b <= to }

// class returns the predicate for the character class %letter, or nil if the letter is a literal.
func class(letter byte) func(b byte) bool {
	isLower := func(b byte) bool { return within(b, 'a', 'z') }
	isUpper := func(b byte) bool { return within(b, 'A', 'Z') }
	isDigit := func(b byte) bool { return within(b, '0', '9') }
	isLetter := func(b byte) bool { return isLower(b) || isUpper(b) }
	var has func(b byte) bool
	switch letter | 0x20 {
	case 'a':
		has = isLetter
	case 'd':
		has = isDigit
	case 'l':
		has = isLower
	case 'u':
		has = isUpper
	case 'w':
		has = func(b byte) bool { return isLetter(b) || isDigit(b) }
	case 's':
		has = func(b byte) bool { return b == ' ' || within(b, '\t', '\r') }
	case 'c':
		has = func(b byte) bool { return b < ' ' || b == 0x7f }
	case 'p':
		has = func(b byte) bool { return within(b, '!', '~') && !isLetter(b) && !isDigit(b) }
	case 'x':
		has = func(b byte) bool { return isDigit(b) || within(b|0x20, 'a', 'f') }
	case 'z':
		has = func(b byte) bool { return b == 0 }
	default:
		return nil
	}
	if isUpper(letter) {
		return func(b byte) bool { return !has(b) }
	}
	if !isLower(letter) {
		return nil
	}
	return has
}

// patternOf reads a pattern.
func (c *Call) patternOf(text string) *pattern {
	c.Touch(8 * len(text))
	p := &pattern{}
	if p.anchored = text != "" && text[0] == '^'; p.anchored {
		text = text[1:]
	}
	var open []int
	for i := 0; i < len(text); {
		it := item{}
		switch {
		case text[i] == '(':
			if p.captures == maxCaptures {
				c.Fail("too many captures")
			}
			it.kind, it.n = opens, p.captures
			p.captures++
			if i++; i < len(text) && text[i] == ')' {
				it.kind = position
				i++
			} else {
				open = append(open, it.n)
			}
		case text[i] == ')':
			if len(open) == 0 {
				c.Fail("invalid pattern capture")
			}
			it.kind, it.n = closes, open[len(open)-1]
			open = open[:len(open)-1]
			i++
		case text[i] == '$' && i == len(text)-1:
			it.kind = endAnchor
			i++
		default:
			i = c.single(text, i, &it, p.captures, open)
		}
		if p.items = append(p.items, it); len(p.items) > maxItems {
			c.Fail("pattern too complex")
		}
	}
	if len(open) > 0 {
		c.Fail("unfinished capture")
	}
	return p
}

// single parses a single-byte item with its quantifier, or an item that starts with %. It returns
// the end offset.
func (c *Call) single(text string, i int, it *item, captures int, open []int) int {
	if text[i] == '%' && i+1 < len(text) {
		switch next := text[i+1]; {
		case next == 'b':
			if i+3 >= len(text) {
				c.Fail("unbalanced pattern")
			}
			it.kind, it.a, it.b = balanced, text[i+2], text[i+3]
			return i + 4
		case next == 'f':
			if i+2 >= len(text) || text[i+2] != '[' {
				c.Fail("missing '[' after '%%f' in pattern")
			}
			it.kind = frontier
			it.set, i = c.setOf(text, i+2)
			return i
		case within(next, '0', '9'):
			n := int(next) - '1'
			if n < 0 || n >= captures || bytes.IndexByte(asBytes(open), byte(n)) >= 0 {
				c.Fail("invalid capture index")
			}
			it.kind, it.n = backref, n
			return i + 2
		}
	}
	if it.set, i = c.setOf(text, i); i < len(text) && bytes.IndexByte([]byte("*+-?"), text[i]) >= 0 {
		it.times = text[i]
		i++
	}
	return i
}

func asBytes(all []int) []byte {
	out := make([]byte, len(all))
	for i, n := range all {
		out[i] = byte(n)
	}
	return out
}

// setOf parses a literal, a class or a bracketed set, and returns the end offset.
func (c *Call) setOf(text string, i int) (*set, int) {
	s := &set{}
	switch text[i] {
	case '.':
		const all = ^uint64(0)
		return &set{all, all, all, all}, i + 1
	case '%':
		return s, c.escaped(s, text, i)
	case '[':
	default:
		s.add(text[i])
		return s, i + 1
	}
	i++
	not := i < len(text) && text[i] == '^'
	if not {
		i++
	}
	for first := true; first || i < len(text) && text[i] != ']'; first = false {
		switch {
		case i >= len(text):
			c.Fail("malformed pattern (missing ']')")
		case text[i] == '%':
			i = c.escaped(s, text, i)
		case i+2 < len(text) && text[i+1] == '-' && text[i+2] != ']':
			from, to := int(text[i]), int(text[i+2])
			c.use(max(to-from, 0) / 32)
			for b := from; b <= to; b++ {
				s.add(byte(b))
			}
			i += 3
		default:
			s.add(text[i])
			i++
		}
	}
	if i >= len(text) {
		c.Fail("malformed pattern (missing ']')")
	}
	if not {
		for n := range s {
			s[n] = ^s[n]
		}
	}
	return s, i + 1
}

func (c *Call) escaped(s *set, text string, i int) int {
	if i+1 >= len(text) {
		c.Fail("malformed pattern (ends with '%%')")
	}
	for n, bits := range classes[text[i+1]] {
		s[n] |= bits
	}
	return i + 2
}

// matcher looks for a pattern in a text.
type matcher struct {
	*Call
	*pattern
	text  string
	spans [maxCaptures][2]int // start and end; the end is isPosition for (), and unset while open
}

const (
	unset      = -1
	isPosition = -2
)

// find returns the first match at or after at, or -1.
func (m *matcher) find(at int) (from, to int) {
	for ; at <= len(m.text); at++ {
		if to := m.match(m.items, at); to >= 0 {
			return at, to
		}
		if m.anchored {
			break
		}
	}
	return -1, -1
}

// match matches items at offset at and returns the end offset, or -1.
func (m *matcher) match(items []item, at int) int {
	for ; len(items) > 0; items = items[1:] {
		m.use(1)
		it := &items[0]
		switch it.kind {
		case opens, closes, position:
			return m.markCapture(it, items[1:], at)
		case balanced:
			at = m.balance(it, at)
		case frontier:
			at = m.onFrontier(it, at)
		case backref:
			at = m.repeated(it, at)
		case endAnchor:
			if at != len(m.text) {
				return -1
			}
		case oneOf:
			if it.times != 0 {
				return m.quantified(it, items[1:], at)
			}
			if at >= len(m.text) || !it.set.has(m.text[at]) {
				return -1
			}
			at++
		}
		if at < 0 {
			return -1
		}
	}
	return at
}

// markCapture records the start or end of a capture, and undoes that if the rest does not match.
func (m *matcher) markCapture(it *item, rest []item, at int) int {
	was := m.spans[it.n]
	switch it.kind {
	case opens:
		m.spans[it.n] = [2]int{at, unset}
	case position:
		m.spans[it.n] = [2]int{at, isPosition}
	default:
		m.spans[it.n][1] = at
	}
	to := m.match(rest, at)
	if to < 0 {
		m.spans[it.n] = was
	}
	return to
}

// quantified matches a quantified item and then the rest. It is greedy, except for the -
// quantifier.
func (m *matcher) quantified(it *item, rest []item, at int) int {
	least, most := 0, len(m.text)-at
	switch it.times {
	case '+':
		least = 1
	case '?':
		most = min(most, 1)
	}
	if it.times == '-' {
		for n := 0; ; n++ {
			if to := m.match(rest, at+n); to >= 0 {
				return to
			}
			if n >= most || !it.set.has(m.text[at+n]) {
				return -1
			}
		}
	}
	n := 0
	for n < most && it.set.has(m.text[at+n]) {
		n++
	}
	for m.Touch(n); n >= least; n-- {
		if to := m.match(rest, at+n); to >= 0 {
			return to
		}
	}
	return -1
}

func (m *matcher) balance(it *item, at int) int {
	if at >= len(m.text) || m.text[at] != it.a {
		return -1
	}
	for i, open := at+1, 1; i < len(m.text); i++ {
		m.use(1)
		switch m.text[i] {
		case it.b:
			if open--; open == 0 {
				return i + 1
			}
		case it.a:
			open++
		}
	}
	return -1
}

func (m *matcher) onFrontier(it *item, at int) int {
	var before, behind byte
	if at > 0 {
		before = m.text[at-1]
	}
	if at < len(m.text) {
		behind = m.text[at]
	}
	if it.set.has(before) || !it.set.has(behind) {
		return -1
	}
	return at
}

func (m *matcher) repeated(it *item, at int) int {
	c := m.spans[it.n]
	if c[1] < 0 {
		return -1
	}
	same := m.text[c[0]:c[1]]
	m.Touch(len(same))
	if len(m.text)-at < len(same) || m.text[at:at+len(same)] != same {
		return -1
	}
	return at + len(same)
}

// values returns the captures, or the whole match if the pattern has none.
func (m *matcher) values(from, to int) []Value {
	if m.captures == 0 {
		return []Value{m.text[from:to]}
	}
	out := make([]Value, m.captures)
	for i := range out {
		out[i] = m.capture(i)
	}
	return out
}

func (m *matcher) capture(i int) Value {
	c := m.spans[i]
	if c[1] == isPosition {
		return float64(c[0] + 1)
	}
	return m.text[c[0]:c[1]]
}
