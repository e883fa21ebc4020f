package lua

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// Codecs returns the libraries cjson and cmsgpack, for one run. They encode a table's keys in
// insertion order, and pass bytes that are not UTF-8 unchanged.
func Codecs() []Global {
	return []Global{{"cjson", &Table{base: jsonLibrary}}, {"cmsgpack", &Table{base: msgpackLibrary}}}
}

// null is the type of cjson.null.
type null struct{}

const (
	maxNesting = 1000 // of encoded data
	valueSteps = 3    // to encode or decode one value
)

var jsonLibrary = func() *Table {
	t := library(map[string]func(*Call) []Value{
		"encode": func(c *Call) []Value { return []Value{string(c.appendJSON(nil, c.any(0), 1))} },
		"decode": decodeJSON,
	}, "encode decode")
	t.Set("null", null{})
	return t
}()

// contents returns the entries of t. If all their keys are positive integers, last is the highest.
// Otherwise it is -1.
func (c *Call) contents(t *Table) (all []entry, last int) {
	t.own()
	c.use(len(t.list) + len(t.entries))
	all = make([]entry, 0, len(t.list)+len(t.entries))
	for i, v := range t.list {
		if v != nil {
			all = append(all, entry{float64(i + 1), v})
		}
	}
	last = len(t.list)
	for _, e := range t.entries {
		if e.value == nil {
			continue
		}
		all = append(all, e)
		if i, ok := index(e.key); ok && last >= 0 {
			last = max(last, i+1)
		} else {
			last = -1
		}
	}
	return all, last
}

func (c *Call) appendJSON(out []byte, v Value, depth int) []byte {
	c.use(valueSteps)
	switch v := v.(type) {
	case nil, null:
		return append(out, "null"...)
	case bool:
		return strconv.AppendBool(out, v)
	case float64:
		if math.IsNaN(v) || math.IsInf(v, 0) {
			c.Fail("Cannot serialise number: must not be NaN or Inf")
		}
		return append(out, formatNumber(v)...)
	case string:
		return c.appendJSONString(out, v)
	case *Table:
		return c.appendJSONTable(out, v, depth)
	}
	c.Fail("Cannot serialise %s: type not supported", typeOf(v))
	return nil
}

// The bytes that have a short escape sequence, and the letters of those.
const (
	jsonEscaped = "\"\\/\b\f\n\r\t"
	jsonEscapes = `"\/bfnrt`
)

func (c *Call) appendJSONString(out []byte, s string) []byte {
	c.Touch(4 * len(s)) // out is copied as it grows
	out = append(out, '"')
	for _, b := range []byte(s) {
		if i := strings.IndexByte(jsonEscaped, b); i >= 0 {
			out = append(out, '\\', jsonEscapes[i])
		} else if b < ' ' || b == 0x7f {
			c.use(1)
			out = fmt.Appendf(out, `\u%04x`, b)
		} else {
			out = append(out, b)
		}
	}
	return append(out, '"')
}

func (c *Call) appendJSONTable(out []byte, t *Table, depth int) []byte {
	all, last := c.contents(t)
	switch {
	case depth > maxNesting:
		c.Fail("Cannot serialise, excessive nesting (%d)", depth)
	case last > 10 && last > 2*len(all):
		c.Fail("Cannot serialise table: excessively sparse array")
	case last == 0:
		return append(out, "{}"...)
	case last > 0:
		out = append(out, '[')
		for i := range last {
			out = append(c.appendJSON(out, t.Get(float64(i+1)), depth+1), ',')
		}
		return append(out[:len(out)-1], ']')
	}
	out = append(out, '{')
	for _, e := range all {
		key, ok := stringOf(e.key)
		if !ok {
			c.Fail("Cannot serialise %s: table key must be a number or string", typeOf(e.key))
		}
		out = append(c.appendJSONString(out, key), ':')
		out = append(c.appendJSON(out, e.value, depth+1), ',')
	}
	return append(out[:len(out)-1], '}')
}

type jsonDecoder struct {
	*Call
	in string // the rest
}

func decodeJSON(c *Call) []Value {
	d := jsonDecoder{c, c.String(0)}
	c.Touch(4 * len(d.in))
	v := d.value(1)
	d.skipSpace()
	d.expect(d.in == "", "the end")
	return []Value{v}
}

func (d *jsonDecoder) expect(ok bool, what string) {
	if !ok {
		d.Fail("Expected %s but found invalid token at character %d", what, len(d.String(0))-len(d.in)+1)
	}
}

func (d *jsonDecoder) skipSpace() { d.in = strings.TrimLeft(d.in, " \t\r\n") }

// accept consumes token if it is next.
func (d *jsonDecoder) accept(token string) (ok bool) {
	d.skipSpace()
	d.in, ok = strings.CutPrefix(d.in, token)
	return ok
}

func (d *jsonDecoder) value(depth int) Value {
	d.use(valueSteps)
	switch {
	case d.accept(`"`):
		return d.quoted()
	case d.accept("{"):
		return d.table("}", depth)
	case d.accept("["):
		return d.table("]", depth)
	case d.accept("true"):
		return true
	case d.accept("false"):
		return false
	case d.accept("null"):
		return null{}
	}
	rest := strings.TrimLeft(d.in, "0123456789+-.eE")
	n, ok := d.parseNumber(d.in[:len(d.in)-len(rest)])
	d.expect(ok, "value")
	d.in = rest
	return n
}

// table reads the rest of an object or array.
func (d *jsonDecoder) table(end string, depth int) *Table {
	if depth > maxNesting {
		d.Fail("Found too many nested data structures (%d)", depth)
	}
	t := &Table{}
	for n := 1; !d.accept(end); n++ {
		d.expect(n == 1 || d.accept(","), "comma or "+end)
		var key Value = float64(n)
		if end == "}" {
			d.use(valueSteps)
			d.expect(d.accept(`"`), "object key string")
			key = d.quoted()
			d.expect(d.accept(":"), "colon")
		}
		t.Set(key, d.value(depth+1))
	}
	return t
}

// quoted reads the rest of a string.
func (d *jsonDecoder) quoted() string {
	var out []byte
	for {
		i := strings.IndexAny(d.in, `"\`)
		d.expect(i >= 0, "string end")
		if out, d.in = append(out, d.in[:i]...), d.in[i:]; d.accept(`"`) {
			return string(out)
		}
		d.expect(len(d.in) > 1, "escape code")
		if i := strings.IndexByte(jsonEscapes, d.in[1]); i >= 0 {
			out, d.in = append(out, jsonEscaped[i]), d.in[2:]
			continue
		}
		r := d.codeUnit()
		if utf16.IsSurrogate(r) {
			r = utf16.DecodeRune(r, d.codeUnit())
			d.expect(r != utf8.RuneError, "surrogate pair")
		}
		out = utf8.AppendRune(out, r)
	}
}

// codeUnit reads \uXXXX.
func (d *jsonDecoder) codeUnit() rune {
	d.expect(len(d.in) >= 6 && d.in[:2] == `\u`, "escape code")
	n, err := strconv.ParseUint(d.in[2:6], 16, 16)
	d.expect(err == nil, "escape code")
	d.in = d.in[6:]
	return rune(n)
}
