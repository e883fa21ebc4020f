package keyspace

import (
	"bytes"
	"math"
	"slices"
	"sort"
	"strconv"

	"github.com/holdfast/holdfast/internal/session/resp"
)

var streamCommands = []Command{
	{Name: "XADD", Arity: -5, First: 1, Write: true, grows: true, run: (*Call).xadd},
	{Name: "XLEN", Arity: 2, First: 1, run: func(c *Call) { c.length(streamKind) }},
	{Name: "XRANGE", Arity: -4, First: 1, run: func(c *Call) { c.xrange(false) }},
	{Name: "XREVRANGE", Arity: -4, First: 1, run: func(c *Call) { c.xrange(true) }},
	{Name: "XREAD", Arity: -4, awaits: streamKind, run: (*Call).xread},
	{Name: "XDEL", Arity: -3, First: 1, Write: true, run: (*Call).xdel},
	{Name: "XTRIM", Arity: -4, First: 1, Write: true, run: (*Call).xtrim},
}

// id of a stream's entry.
type id struct{ ms, seq uint64 }

var maxID = id{math.MaxUint64, math.MaxUint64}

func (a id) less(b id) bool { return a.ms < b.ms || a.ms == b.ms && a.seq < b.seq }

func (a id) next() id {
	if a.seq++; a.seq == 0 {
		a.ms++
	}
	return a
}

func (a id) append(out []byte) []byte {
	return strconv.AppendUint(append(strconv.AppendUint(out, a.ms, 10), '-'), a.seq, 10)
}

// parseID parses an ID. seq is the default for a missing sequence number.
func parseID(b []byte, seq uint64) (id, bool) {
	ms, rest, full := bytes.Cut(b, []byte("-"))
	a := id{seq: seq}
	var err, err2 error
	a.ms, err = strconv.ParseUint(string(ms), 10, 64)
	if full {
		a.seq, err2 = strconv.ParseUint(string(rest), 10, 64)
	}
	return a, err == nil && err2 == nil
}

type entry struct {
	id     id
	fields []string
}

// stream is a log of entries in the order of their IDs.
type stream struct {
	entries []entry
	last    id
	bytes   int64
}

func (s *stream) kind() kind    { return streamKind }
func (s *stream) len() int      { return len(s.entries) }
func (s *stream) weight() int64 { return s.bytes + 64 }

func (e *entry) weight() int64 {
	n := int64(48)
	for _, f := range e.fields {
		n += int64(len(f)) + 16
	}
	return n
}

// from is the index of the first entry that is not before a.
func (s *stream) from(a id) int {
	return sort.Search(len(s.entries), func(i int) bool { return !s.entries[i].id.less(a) })
}

// trim cuts the first n entries off.
func (s *stream) trim(n int) {
	for i := range n {
		s.bytes -= s.entries[i].weight()
		s.entries[i] = entry{}
	}
	s.entries = s.entries[n:]
}

// newID returns the ID for a new entry, given XADD's ID argument.
func (c *Call) newID(s *stream, arg []byte) (id, bool) {
	const small = "ERR The ID specified in XADD is equal or smaller than the target stream top item"
	ms, seq, _ := bytes.Cut(arg, []byte("-"))
	switch {
	case s.last == maxID:
		c.fail("ERR The stream has exhausted the last possible ID, unable to add more items")
		return id{}, false
	case string(arg) == "*":
		if a := (id{ms: uint64(c.Now + c.s.skew)}); s.last.less(a) {
			return a, true
		}
		return s.last.next(), true
	case string(seq) == "*":
		n, err := strconv.ParseUint(string(ms), 10, 64)
		switch {
		case err != nil:
			c.fail("ERR Invalid stream ID specified as stream command argument")
			return id{}, false
		case n < s.last.ms:
			c.fail(small)
			return id{}, false
		case n == s.last.ms && s.last.seq == math.MaxUint64:
			c.fail("ERR Elements are too large to be stored") // same message as Redis
			return id{}, false
		case n == s.last.ms && (s.last != id{} || s.len() > 0):
			return s.last.next(), true
		case n == 0:
			return id{0, 1}, true
		}
		return id{ms: n}, true
	}
	a, ok := parseID(arg, 0)
	switch {
	case !ok:
		c.fail("ERR Invalid stream ID specified as stream command argument")
	case !s.last.less(a):
		c.fail(small)
	default:
		return a, true
	}
	return a, false
}

func (c *Call) xadd() {
	t, i, ok := c.trimming(2)
	if !ok {
		return
	}
	if n := len(c.Args) - i - 1; n < 2 || n%2 != 0 {
		c.fail("ERR wrong number of arguments for 'xadd' command")
		return
	}
	key := c.Args[1]
	if a, ok := parseID(c.Args[i], 0); ok && a == (id{}) {
		c.fail("ERR The ID specified in XADD must be greater than 0-0")
		return
	}
	s, p, ok := objectAt[*stream](c, key, streamKind)
	if !ok {
		return
	}
	fresh := s == nil
	if fresh {
		if t.noMake {
			c.null()
			return
		}
		s = &stream{}
	}
	a, ok := c.newID(s, c.Args[i])
	if !ok || fresh && !c.create(&p, key, s) {
		return
	}
	e := entry{id: a}
	for _, f := range c.Args[i+1:] {
		e.fields = append(e.fields, string(f))
	}
	before := s.weight()
	s.entries, s.last = append(s.entries, e), a
	s.bytes += e.weight()
	s.trim(t.cut(s))
	c.streamChanged(p, key, s, before, "xadd")
	c.s.ready(c.DB, key)
	c.bulk(a.append(nil))
}

// streamChanged is like changed, but keeps an empty stream, which must retain its last ID.
func (c *Call) streamChanged(p place, key []byte, s *stream, before int64, event string) {
	c.s.heap.bytes += s.weight() - before
	c.s.touch(p.rec)
	c.s.notify(c.DB, onStream, event, key)
}

func (c *Call) entry(e *entry) {
	c.array(2)
	c.bulk(e.id.append(nil))
	c.array(len(e.fields))
	for _, f := range e.fields {
		c.Out = resp.AppendBulk(c.Out, f)
	}
}

// rangeID parses one bound of XRANGE.
func (c *Call) rangeID(b []byte, low bool) (id, bool) {
	seq := uint64(math.MaxUint64)
	if low {
		seq = 0
	}
	switch string(b) {
	case "-":
		return id{}, true
	case "+":
		return maxID, true
	}
	rest, open := bytes.CutPrefix(b, []byte("("))
	a, ok := parseID(rest, seq)
	if !ok {
		c.fail("ERR Invalid stream ID specified as stream command argument")
		return a, false
	}
	switch {
	case open && low && a == maxID:
		c.fail("ERR invalid start ID for the interval")
		return a, false
	case open && !low && a == id{}:
		c.fail("ERR invalid end ID for the interval")
		return a, false
	case open && low:
		a = a.next()
	case open && a.seq > 0:
		a.seq--
	case open:
		a = id{a.ms - 1, math.MaxUint64}
	}
	return a, true
}

func (c *Call) xrange(reverse bool) {
	count := int64(math.MaxInt64)
	switch {
	case len(c.Args) == 6 && is(c.Args[4], "COUNT"):
		n, ok := c.number(5)
		if !ok {
			return
		}
		count = max(n, 0)
	case len(c.Args) != 4:
		c.fail(errSyntax)
		return
	}
	lo, hi := c.Args[2], c.Args[3]
	if reverse {
		lo, hi = hi, lo
	}
	from, ok := c.rangeID(lo, true)
	if !ok {
		return
	}
	to, ok := c.rangeID(hi, false)
	if !ok {
		return
	}
	s, _, ok := objectAt[*stream](c, c.Args[1], streamKind)
	if !ok {
		return
	}
	if s == nil || to.less(from) {
		c.array(0)
		return
	}
	end := len(s.entries)
	if to != maxID {
		end = s.from(to.next())
	}
	part := s.entries[s.from(from):end]
	n := int(min(count, int64(len(part))))
	c.array(n)
	for i := range n {
		if reverse {
			i = len(part) - 1 - i
		}
		c.entry(&part[i])
	}
}

func (c *Call) xdel() {
	s, p, ok := objectAt[*stream](c, c.Args[1], streamKind)
	if !ok {
		return
	}
	var ids []id
	for _, b := range c.Args[2:] {
		a, ok := parseID(b, 0)
		if !ok {
			c.fail("ERR Invalid stream ID specified as stream command argument")
			return
		}
		ids = append(ids, a)
	}
	n := int64(0)
	if s != nil {
		before := s.weight()
		from := len(s.entries)
		for _, a := range ids {
			if i := s.from(a); i < len(s.entries) && s.entries[i].id == a && s.entries[i].fields != nil {
				s.bytes -= s.entries[i].weight()
				s.entries[i].fields, from = nil, min(from, i)
				n++
			}
		}
		if n > 0 {
			c.s.work += len(s.entries) - from
			s.entries = s.entries[:from+len(slices.DeleteFunc(s.entries[from:], func(e entry) bool { return e.fields == nil }))]
			c.streamChanged(p, c.Args[1], s, before, "xdel")
		}
	}
	c.int(n)
}
