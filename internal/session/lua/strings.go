package lua

import (
	"strings"
)

var stringLibrary = library(map[string]func(*Call) []Value{
	"byte": bytesOf, "char": charsOf, "find": func(c *Call) []Value { return search(c, true) }, "format": format, "gmatch": gmatch, "gsub": gsub,
	"len":     func(c *Call) []Value { return []Value{float64(len(c.String(0)))} },
	"lower":   mapped(lower),
	"match":   func(c *Call) []Value { return search(c, false) },
	"rep":     repeat,
	"reverse": mapped(reversed),
	"sub":     substring,
	"upper":   mapped(upper),
}, "byte char find format gmatch gsub len lower match rep reverse sub upper")

// mapped adapts a string transformation to a Lua function.
func mapped(of func(string) string) func(*Call) []Value {
	return func(c *Call) []Value {
		text := c.String(0)
		c.Touch(2 * len(text))
		return []Value{of(text)}
	}
}

// lower and upper change only ASCII letters, because Lua strings are bytes.

func lower(text string) string { return flipped(text, 'A', 'Z') }
func upper(text string) string { return flipped(text, 'a', 'z') }

// flipped swaps the case of the letters from first to last.
func flipped(text string, first, last byte) string {
	out := []byte(text)
	for i, b := range out {
		if within(b, first, last) {
			out[i] = b ^ 0x20
		}
	}
	return string(out)
}

func reversed(text string) string {
	out := make([]byte, len(text))
	for i := range len(text) {
		out[len(text)-1-i] = text[i]
	}
	return string(out)
}

// from converts a Lua index (1-based, or negative from the end) to an offset.
func from(at, length int) int {
	if at < 0 {
		at += length + 1
	}
	return max(at, 1) - 1
}

// span converts the index arguments of sub and byte to a half-open range.
func (c *Call) span(text string, first, last int) (int, int) {
	if last < 0 {
		last = max(last, -len(text)-1) + len(text) + 1
	}
	begin, end := from(max(first, -len(text)-1), len(text)), min(last, len(text))
	return min(begin, len(text)), max(end, min(begin, len(text)))
}

func substring(c *Call) []Value {
	text := c.String(0)
	i, j := c.span(text, toInt(c.Number(1)), c.Int(2, -1))
	return []Value{text[i:j]}
}

func bytesOf(c *Call) []Value {
	text := c.String(0)
	first := c.Int(1, 1)
	i, j := c.span(text, first, c.Int(2, first))
	if j-i >= 8000 {
		c.Fail("string slice too long")
	}
	c.use((j - i) / 4)
	out := make([]Value, 0, j-i)
	for _, b := range []byte(text[i:j]) {
		out = append(out, float64(b))
	}
	return out
}

func charsOf(c *Call) []Value {
	out := make([]byte, len(c.Args))
	for i := range out {
		n := toInt(c.Number(i))
		if n < 0 || n > 255 {
			c.bad(i, "invalid value")
		}
		out[i] = byte(n)
	}
	return []Value{string(out)}
}

func repeat(c *Call) []Value {
	text, n := c.String(0), toInt(c.Number(1))
	if n <= 0 || text == "" {
		return []Value{""}
	}
	if n > c.steps*bytesPerStep/len(text) {
		c.Exhaust()
	}
	c.Touch(n * len(text))
	return []Value{strings.Repeat(text, n)}
}

// search implements string.find if where is set, and string.match otherwise.
func search(c *Call, where bool) []Value {
	text, pattern := c.String(0), c.String(1)
	at := min(from(max(c.Int(2, 1), -len(text)-1), len(text)), len(text))
	if where && (truth(c.Arg(3)) || !strings.ContainsAny(pattern, "^$*+?.([%-")) {
		c.Touch((len(text)-at)*(1+len(pattern)/256) + len(pattern)) // a long pattern may be compared at each offset
		i := strings.Index(text[at:], pattern)
		if i < 0 {
			return []Value{nil}
		}
		return []Value{float64(at + i + 1), float64(at + i + len(pattern))}
	}
	m := &matcher{Call: c, pattern: c.patternOf(pattern), text: text}
	i, j := m.find(at)
	switch {
	case i < 0:
		return []Value{nil}
	case !where:
		return m.values(i, j)
	}
	out := []Value{float64(i + 1), float64(j)}
	if m.captures > 0 {
		out = append(out, m.values(i, j)...)
	}
	return out
}

func gmatch(c *Call) []Value {
	m := &matcher{pattern: c.patternOf(c.String(1)), text: c.String(0)}
	if m.anchored { // ^ is a literal in gmatch
		m.anchored = false
		m.items = append([]item{{set: func() *set { s := &set{}; s.add('^'); return s }()}}, m.items...)
	}
	at := 0
	c.Touch(16 * maxCaptures) // the iterator keeps the matcher
	return []Value{NewFunction("gmatch", func(c *Call) []Value {
		m.Call = c
		i, j := m.find(at)
		if i < 0 {
			at = len(m.text) + 1
			return []Value{nil}
		}
		if at = j; i == j {
			at++
		}
		return m.values(i, j)
	})}
}

func gsub(c *Call) []Value {
	text, most := c.String(0), c.Int(3, len(c.String(0))+1)
	m := &matcher{Call: c, pattern: c.patternOf(c.String(1)), text: text}
	by := c.Arg(2)
	switch by.(type) {
	case string, float64, *Table, *Function:
	default:
		c.mistyped(2, "string/function/table")
	}
	var out strings.Builder
	write := func(s string) { c.Touch(2 * len(s)); out.WriteString(s) }
	at, n := 0, 0
	for n < most {
		to := m.match(m.items, at)
		if to >= 0 {
			n++
			write(m.replacement(by, at, to))
		}
		switch {
		case to > at:
			at = to
		case at < len(text):
			write(text[at : at+1])
			at++
		default:
			at++
		}
		if at > len(text) || m.anchored {
			break
		}
	}
	write(text[min(at, len(text)):])
	return []Value{out.String(), float64(n)}
}

// replacement returns the replacement text for a match.
func (m *matcher) replacement(by Value, from, to int) string {
	var v Value
	switch by := by.(type) {
	case *Table:
		v = m.field(by, m.values(from, to)[0], 0, "a %s value")
	case *Function:
		v = at(m.call(by, m.values(from, to), 0), 0)
	default:
		text, _ := stringOf(by)
		return m.fill(text, from, to)
	}
	if !truth(v) {
		return m.text[from:to]
	}
	text, ok := stringOf(v)
	if !ok {
		m.Fail("invalid replacement value (a %s)", typeOf(v))
	}
	return text
}

// fill substitutes captures for %0 to %9.
func (m *matcher) fill(text string, from, to int) string {
	if !strings.Contains(text, "%") {
		return text
	}
	var out strings.Builder
	for i := 0; i < len(text); i++ {
		if text[i] != '%' || i+1 == len(text) {
			out.WriteByte(text[i])
			continue
		}
		i++
		n := int(text[i]) - '1'
		switch {
		case !within(text[i], '0', '9'):
			out.WriteByte(text[i])
			continue
		case n < 0 || n == 0 && m.captures == 0:
			m.Touch(to - from)
			out.WriteString(m.text[from:to])
			continue
		case n >= m.captures:
			m.Fail("invalid capture index")
		}
		caught, _ := stringOf(m.capture(n))
		m.Touch(len(caught))
		out.WriteString(caught)
	}
	return out.String()
}
