package keyspace

import (
	"math"
	"strconv"

	"github.com/holdfast/holdfast/internal/session/resp"
)

var hashCommands = []Command{
	{Name: "HSET", Arity: -4, First: 1, Write: true, grows: true, run: (*Call).hset},
	{Name: "HMSET", Arity: -4, First: 1, Write: true, grows: true, run: (*Call).hset},
	{Name: "HSETNX", Arity: 4, First: 1, Write: true, grows: true, run: (*Call).hsetNX},
	{Name: "HGET", Arity: 3, First: 1, run: (*Call).hget},
	{Name: "HMGET", Arity: -3, First: 1, run: (*Call).hmget},
	{Name: "HGETALL", Arity: 2, First: 1, run: func(c *Call) { c.hall(true, true) }},
	{Name: "HKEYS", Arity: 2, First: 1, run: func(c *Call) { c.hall(true, false) }},
	{Name: "HVALS", Arity: 2, First: 1, run: func(c *Call) { c.hall(false, true) }},
	{Name: "HDEL", Arity: -3, First: 1, Write: true, run: (*Call).hdel},
	{Name: "HEXISTS", Arity: 3, First: 1, run: (*Call).hexists},
	{Name: "HLEN", Arity: 2, First: 1, run: func(c *Call) { c.length(hashKind) }},
	{Name: "HSTRLEN", Arity: 3, First: 1, run: (*Call).hstrlen},
	{Name: "HINCRBY", Arity: 4, First: 1, Write: true, grows: true, run: (*Call).hadd},
	{Name: "HINCRBYFLOAT", Arity: 4, First: 1, Write: true, grows: true, run: (*Call).haddFloat},
}

type hash struct{ dict[string] }

func (h *hash) kind() kind    { return hashKind }
func (h *hash) weight() int64 { return h.bytes }

func (h *hash) each(f func(string, []byte), values bool) {
	for i, k := range h.keys {
		var v []byte
		if values {
			if v = bytesOf(h.values[i]); v == nil {
				v = []byte{}
			}
		}
		f(k, v)
	}
}

// set reports whether the field is new.
func (h *hash) set(field []byte, value string) bool {
	if i := h.find(field); i >= 0 {
		h.bytes += int64(len(value) - len(h.values[i]))
		h.values[i] = value
		return false
	}
	h.bytes += int64(len(value))
	return h.put(field, value)
}

func (h *hash) del(field []byte) bool {
	i := h.find(field)
	if i < 0 {
		return false
	}
	h.bytes -= int64(len(h.values[i]))
	h.cut(i)
	return true
}

// length replies with the number of members.
func (c *Call) length(k kind) {
	p, ok := c.findKind(c.Args[1], k)
	switch {
	case !ok:
	case p.rec == nil:
		c.int(0)
	default:
		c.int(int64(c.s.heap.all[p.rec.size()].len()))
	}
}

// editHash finds the hash at key, or makes one.
func (c *Call) editHash(key []byte) (*hash, place, bool) {
	h, p, ok := objectAt[*hash](c, key, hashKind)
	if ok && h == nil {
		h = &hash{}
		ok = c.create(&p, key, h)
	}
	return h, p, ok
}

func (c *Call) hset() {
	if len(c.Args)%2 != 0 {
		c.fail("ERR wrong number of arguments for '" + c.name() + "' command")
		return
	}
	for _, a := range c.Args[2:] {
		if !c.fits(nil, len(a)) {
			return
		}
	}
	h, p, ok := c.editHash(c.Args[1])
	if !ok {
		return
	}
	n, before := int64(0), h.weight()
	for i := 2; i < len(c.Args); i += 2 {
		if h.set(c.Args[i], string(c.Args[i+1])) {
			n++
		}
	}
	c.changed(p, c.Args[1], h, before, onHash, "hset")
	if c.cmd.Name == "HMSET" {
		c.ok()
	} else {
		c.int(n)
	}
}

func (c *Call) hsetNX() {
	h, _, ok := objectAt[*hash](c, c.Args[1], hashKind)
	if !ok || !c.fits(c.Args[1], len(c.Args[3])) {
		return
	}
	if h != nil && h.find(c.Args[2]) >= 0 {
		c.int(0)
		return
	}
	h, p, ok := c.editHash(c.Args[1])
	if !ok {
		return
	}
	before := h.weight()
	h.set(c.Args[2], string(c.Args[3]))
	c.changed(p, c.Args[1], h, before, onHash, "hset")
	c.int(1)
}

func (c *Call) field(h *hash, name []byte) {
	if h != nil && !c.exhausted() {
		if i := h.find(name); i >= 0 {
			c.Out = resp.AppendBulk(c.Out, h.values[i])
			return
		}
	}
	c.null()
}

func (c *Call) hget() {
	if h, _, ok := objectAt[*hash](c, c.Args[1], hashKind); ok {
		c.field(h, c.Args[2])
	}
}

func (c *Call) hmget() {
	h, _, ok := objectAt[*hash](c, c.Args[1], hashKind)
	if !ok {
		return
	}
	c.array(len(c.Args) - 2)
	for _, name := range c.Args[2:] {
		c.field(h, name)
	}
}

func (c *Call) hall(keys, values bool) {
	h, _, ok := objectAt[*hash](c, c.Args[1], hashKind)
	if !ok {
		return
	}
	if h == nil {
		h = &hash{}
	}
	if keys && values {
		c.Out = resp.AppendMap(c.Out, c.Proto, h.len())
	} else {
		c.array(h.len())
	}
	for i := range h.keys {
		if keys {
			c.Out = resp.AppendBulk(c.Out, h.keys[i])
		}
		if values {
			c.Out = resp.AppendBulk(c.Out, h.values[i])
		}
	}
}

func (c *Call) hdel() {
	h, p, ok := objectAt[*hash](c, c.Args[1], hashKind)
	if !ok {
		return
	}
	if h == nil {
		c.int(0)
		return
	}
	n, before := int64(0), h.weight()
	for _, name := range c.Args[2:] {
		if h.del(name) {
			n++
		}
	}
	if n > 0 {
		c.changed(p, c.Args[1], h, before, onHash, "hdel")
	}
	c.int(n)
}

func (c *Call) hexists() {
	if h, _, ok := objectAt[*hash](c, c.Args[1], hashKind); ok {
		c.flag(h != nil && h.find(c.Args[2]) >= 0)
	}
}

func (c *Call) hstrlen() {
	h, _, ok := objectAt[*hash](c, c.Args[1], hashKind)
	if !ok {
		return
	}
	if h != nil {
		if i := h.find(c.Args[2]); i >= 0 {
			c.int(int64(len(h.values[i])))
			return
		}
	}
	c.int(0)
}

// current returns the value of a field to increment, or "0" if it does not exist.
func (h *hash) current(name []byte) []byte {
	if h != nil {
		if i := h.find(name); i >= 0 {
			return bytesOf(h.values[i])
		}
	}
	return []byte("0")
}

func (c *Call) hadd() {
	by, ok := c.number(3)
	if !ok {
		return
	}
	h, _, ok := objectAt[*hash](c, c.Args[1], hashKind)
	if !ok {
		return
	}
	n, ok := parseInt(h.current(c.Args[2]))
	switch {
	case !ok:
		c.fail("ERR hash value is not an integer")
	case by > 0 && n > math.MaxInt64-by || by < 0 && n < math.MinInt64-by:
		c.fail("ERR increment or decrement would overflow")
	case c.store(c.Args[1], c.Args[2], strconv.FormatInt(n+by, 10), "hincrby"):
		c.int(n + by)
	}
}

func (c *Call) haddFloat() {
	by, ok := parseFloat(c.Args[3])
	if !ok {
		c.fail(errNotFloat)
		return
	}
	if math.IsInf(by, 0) {
		c.fail("ERR value is NaN or Infinity")
		return
	}
	h, _, ok := objectAt[*hash](c, c.Args[1], hashKind)
	if !ok {
		return
	}
	old := h.current(c.Args[2])
	c.s.work += len(old)
	n, ok := parseFloat(old)
	if !ok {
		c.fail("ERR hash value is not a float")
		return
	}
	if n += by; math.IsNaN(n) || math.IsInf(n, 0) {
		c.fail("ERR increment would produce NaN or Infinity")
		return
	}
	text := formatSum(n)
	if c.store(c.Args[1], c.Args[2], string(text), "hincrbyfloat") {
		c.bulk(text)
	}
}

func (c *Call) store(key, field []byte, value, event string) bool {
	h, p, ok := c.editHash(key)
	if !ok {
		return false
	}
	before := h.weight()
	h.set(field, value)
	c.changed(p, key, h, before, onHash, event)
	return true
}
