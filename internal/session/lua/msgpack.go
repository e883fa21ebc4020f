package lua

import "math"

// msgpackLibrary implements https://github.com/msgpack/msgpack/blob/master/spec.md. As in Redis, it
// has no binary and extension types.
var msgpackLibrary = library(map[string]func(*Call) []Value{"pack": packAll, "unpack": unpackAll}, "pack unpack")

// maxPackDepth is the depth at which Redis packs a table as nil.
const maxPackDepth = 16

func packAll(c *Call) []Value {
	c.any(0)
	var out []byte
	for _, v := range c.Args {
		out = c.pack(out, v, 0)
	}
	return []Value{string(out)}
}

func (c *Call) pack(out []byte, v Value, depth int) []byte {
	c.use(valueSteps)
	switch v := v.(type) {
	case bool:
		if v {
			return append(out, 0xc3)
		}
		return append(out, 0xc2)
	case float64:
		return packNumber(out, v)
	case string:
		c.Touch(4 * len(v)) // out is copied as it grows
		if len(v) < 32 {
			return append(append(out, 0xa0|byte(len(v))), v...)
		}
		return append(packSized(out, 0xd9, 1, uint64(len(v)), uint64(len(v))), v...)
	case *Table:
		if depth < maxPackDepth {
			return c.packTable(out, v, depth+1)
		}
	}
	return append(out, 0xc0)
}

// packSized appends n in the smallest format that can hold magnitude. The format tag has size
// bytes, and each following one twice as many.
func packSized(out []byte, tag byte, size int, n, magnitude uint64) []byte {
	for magnitude>>(8*size) != 0 {
		tag, size = tag+1, 2*size
	}
	for out = append(out, tag); size > 0; size-- {
		out = append(out, byte(n>>(8*(size-1))))
	}
	return out
}

func packNumber(out []byte, f float64) []byte {
	whole := f == math.Trunc(f) && f >= math.MinInt64 && f < math.MaxInt64
	switch n := toInt(f); {
	case whole && n >= -32 && n < 128:
		return append(out, byte(n))
	case whole && n > 0:
		return packSized(out, 0xcc, 1, uint64(n), uint64(n))
	case whole:
		return packSized(out, 0xd0, 1, uint64(n), uint64(^n)<<1)
	case float64(float32(f)) == f:
		return packSized(out, 0xca, 4, uint64(math.Float32bits(float32(f))), 0)
	case math.IsNaN(f):
		f = math.NaN() // the bits of a computed NaN differ between machines
	}
	return packSized(out, 0xcb, 8, math.Float64bits(f), 0)
}

func (c *Call) packTable(out []byte, t *Table, depth int) []byte {
	all, last := c.contents(t)
	array, short, long := last == len(all), byte(0x80), byte(0xde)
	if array {
		short, long = 0x90, 0xdc
	}
	if n := uint64(len(all)); n < 16 {
		out = append(out, short|byte(n))
	} else {
		out = packSized(out, long, 2, n, n)
	}
	for i, e := range all {
		if array {
			out = c.pack(out, t.Get(float64(i+1)), depth)
		} else {
			out = c.pack(c.pack(out, e.key, depth), e.value, depth)
		}
	}
	return out
}

type unpacker struct {
	*Call
	in string // the rest
}

func unpackAll(c *Call) (all []Value) {
	u := unpacker{c, c.String(0)}
	for c.Touch(len(u.in)); u.in != ""; {
		all = append(all, u.value(1))
	}
	return all
}

func (u *unpacker) take(n uint64) (s string) {
	if n > uint64(len(u.in)) {
		u.Fail("Missing bytes in input.")
	}
	s, u.in = u.in[:n], u.in[n:]
	return s
}

func (u *unpacker) uint(size uint64) (n uint64) {
	for _, b := range []byte(u.take(size)) {
		n = n<<8 | uint64(b)
	}
	return n
}

func (u *unpacker) value(depth int) Value {
	u.use(valueSteps)
	switch tag := u.uint(1); {
	case depth > maxNesting:
	case tag < 0x80 || tag >= 0xe0:
		return float64(int8(tag))
	case tag < 0xa0:
		return u.table(tag&15, tag < 0x90, depth)
	case tag < 0xc0:
		return u.take(tag & 31)
	case tag == 0xc0:
		return nil
	case tag == 0xc2 || tag == 0xc3:
		return tag == 0xc3
	case tag == 0xca:
		return float64(math.Float32frombits(uint32(u.uint(4))))
	case tag == 0xcb:
		return math.Float64frombits(u.uint(8))
	case tag >= 0xcc && tag <= 0xcf:
		return float64(u.uint(1 << (tag - 0xcc)))
	case tag >= 0xd0 && tag <= 0xd3:
		size := uint64(1) << (tag - 0xd0)
		return float64(int64(u.uint(size)<<(64-8*size)) >> (64 - 8*size))
	case tag >= 0xd9 && tag <= 0xdb:
		return u.take(u.uint(1 << (tag - 0xd9)))
	case tag >= 0xdc:
		return u.table(u.uint(2<<(tag&1)), tag >= 0xde, depth)
	}
	u.Fail("Bad data format in input.")
	return nil
}

// table reads the n elements of an array or, if keyed, of a map.
func (u *unpacker) table(n uint64, keyed bool, depth int) *Table {
	t := &Table{}
	for range n {
		if v := u.value(depth + 1); keyed {
			u.setRaw(t, v, u.value(depth+1), 0)
		} else {
			t.list = append(t.list, v)
		}
	}
	t.trim()
	return t
}
