package lua

import (
	"math"
	"strings"
)

// library returns a read-only table of functions. See Table.base.
func library(all map[string]func(*Call) []Value, order string) *Table {
	t := &Table{}
	for name := range strings.FieldsSeq(order) {
		t.Set(name, NewFunction(name, all[name]))
	}
	return t
}

var baseLibrary = func() *Table {
	t := library(map[string]func(*Call) []Value{
		"assert": assert, "error": raise, "getmetatable": getMeta, "ipairs": ipairs, "next": next, "pairs": pairs, "pcall": pcall,
		"rawequal": func(c *Call) []Value { c.chargeRead(c.Arg(0)); return []Value{c.Arg(0) == c.Arg(1)} },
		"rawget":   func(c *Call) []Value { c.chargeRead(c.Arg(1)); return []Value{c.Table(0).Get(c.Arg(1))} },
		"rawset":   rawSet, "select": luaSelect, "setmetatable": setMeta, "tonumber": toNumber,
		"tostring": func(c *Call) []Value { return []Value{c.text(c.any(0))} },
		"type":     kind, "unpack": unpack, "xpcall": xpcall,
	}, "assert error getmetatable ipairs next pairs pcall rawequal rawget rawset select setmetatable tonumber tostring type unpack xpcall")
	t.Set("_VERSION", "Lua 5.1")
	return t
}()

func assert(c *Call) []Value {
	if truth(c.any(0)) {
		return c.Args
	}
	if len(c.Args) < 2 {
		c.Raise("assertion failed!")
	}
	c.Raise(c.Args[1])
	return nil
}

func raise(c *Call) []Value {
	text, is := c.Arg(0).(string)
	if level := c.Int(1, 1); is && level > 0 {
		c.fail(level, text)
	}
	c.Raise(c.Arg(0))
	return nil
}

func getMeta(c *Call) []Value {
	t, ok := c.Arg(0).(*Table)
	if !ok || t.meta == nil {
		return []Value{nil}
	}
	if hidden := t.meta.Get("__metatable"); hidden != nil {
		return []Value{hidden}
	}
	return []Value{t.meta}
}

func setMeta(c *Call) []Value {
	t := c.Table(0)
	meta, ok := c.Arg(1).(*Table)
	if !ok && (c.Arg(1) != nil || len(c.Args) < 2) {
		c.bad(1, "nil or table expected")
	}
	if t.meta != nil && t.meta.Get("__metatable") != nil {
		c.Fail("cannot change a protected metatable")
	}
	t.meta = meta
	return []Value{t}
}

var (
	nextFunction = NewFunction("next", next)
	stepFunction = NewFunction("ipairs", func(c *Call) []Value {
		i := c.Int(1, 0) + 1
		if v := c.Table(0).Get(float64(i)); v != nil {
			return []Value{float64(i), v}
		}
		return []Value{nil}
	})
)

func next(c *Call) []Value {
	c.chargeRead(c.Arg(1))
	key, value, ok := c.Table(0).next(c.Run, c.Arg(1))
	if !ok {
		c.Fail("invalid key to 'next'")
	}
	if key == nil {
		return []Value{nil}
	}
	return []Value{key, value}
}

func pairs(c *Call) []Value  { return []Value{nextFunction, c.Table(0), nil} }
func ipairs(c *Call) []Value { return []Value{stepFunction, c.Table(0), 0.0} }

// pcall is pcall.
func pcall(c *Call) (out []Value) {
	f := c.any(0)
	return c.guard(func() []Value { return c.apply(f, c.Args[1:], 0, "a %s value") }, func(v Value) Value {
		if t, ok := v.(*Table); ok { // Redis returns only the text of its own errors
			if text, ok := t.Get("err").(string); ok {
				return text
			}
		}
		return v
	})
}

// xpcall is xpcall.
func xpcall(c *Call) []Value {
	return c.guard(func() []Value { return c.apply(c.Arg(0), nil, 0, "a %s value") }, func(v Value) Value {
		return at(c.apply(c.Arg(1), []Value{v}, 0, "a %s value"), 0)
	})
}

// guard returns the results of f, or its error as transformed by handle.
func (c *Call) guard(f func() []Value, handle func(Value) Value) []Value {
	var out []Value
	switch err := c.try(func() { out = f() }).(type) { //nolint:errorlint // Lua errors are never wrapped
	case nil:
		c.use(len(out) / 4)
		return append([]Value{true}, out...)
	case *Error:
		return []Value{false, handle(err.Value)}
	default:
		panic(err)
	}
}

func rawSet(c *Call) []Value {
	t := c.Table(0)
	c.use(2)
	c.setRaw(t, c.Arg(1), c.Arg(2), 0)
	return []Value{t}
}

func luaSelect(c *Call) []Value {
	if c.Arg(0) == "#" {
		return []Value{float64(len(c.Args) - 1)}
	}
	i := toInt(c.Number(0))
	if i < 0 {
		i += len(c.Args)
	}
	if i < 1 {
		c.bad(0, "index out of range")
	}
	return c.Args[min(i, len(c.Args)):]
}

func toNumber(c *Call) []Value {
	base := c.Int(1, 10)
	if base == 10 {
		if n, ok := c.numberOf(c.any(0)); ok {
			return []Value{n}
		}
		return []Value{nil}
	}
	if base < 2 || base > 36 {
		c.bad(1, "base out of range")
	}
	text := c.String(0)
	c.use(1 + len(text)/digitsPerStep)
	text = lower(strings.Trim(text, " \t\n\v\f\r"))
	digits, negative := strings.CutPrefix(text, "-")
	if base == 16 {
		digits = strings.TrimPrefix(digits, "0x")
	}
	n := 0.0
	for _, d := range []byte(digits) {
		i := strings.IndexByte("0123456789abcdefghijklmnopqrstuvwxyz"[:base], d)
		if i < 0 {
			return []Value{nil}
		}
		n = float64(n*float64(base)) + float64(i)
	}
	if digits == "" {
		return []Value{nil}
	}
	if negative {
		n = -n
	}
	return []Value{n}
}

// text implements tostring.
func (r *Run) text(v Value) string {
	if f := r.metamethod(v, "__tostring"); f != nil {
		text, ok := stringOf(at(r.apply(f, []Value{v}, 0, "a %s value"), 0))
		if !ok {
			r.Raise("'tostring' must return a string to 'print'")
		}
		return text
	}
	switch v := v.(type) {
	case nil:
		return "nil"
	case bool:
		if v {
			return "true"
		}
		return "false"
	case null:
		return "userdata: (nil)"
	case *Table:
		return r.nameOf("table", &v.id)
	case *Function:
		if v.run != nil {
			return "function: builtin: " + v.name // shared by all runs, so it has no ID
		}
		return r.nameOf("function", &v.id)
	}
	text, _ := stringOf(v)
	return text
}

func kind(c *Call) []Value { return []Value{typeOf(c.any(0))} }

func unpack(c *Call) []Value {
	t := c.Table(0)
	from, to := c.Int(1, 1), c.Int(2, t.Len())
	if from > to {
		return nil
	}
	if from < math.MinInt32 || to > math.MaxInt32 || to-from >= 8000 {
		c.Fail("too many results to unpack")
	}
	c.use((to - from + 1) / 4)
	out := make([]Value, 0, to-from+1)
	for i := from; i <= to; i++ {
		out = append(out, t.Get(float64(i)))
	}
	return out
}
