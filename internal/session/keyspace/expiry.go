package keyspace

import "math"

var expiryCommands = []Command{
	{Name: "EXPIRE", Arity: -3, First: 1, Write: true, run: func(c *Call) { c.expire(1000, false) }},
	{Name: "PEXPIRE", Arity: -3, First: 1, Write: true, run: func(c *Call) { c.expire(1, false) }},
	{Name: "EXPIREAT", Arity: -3, First: 1, Write: true, run: func(c *Call) { c.expire(1000, true) }},
	{Name: "PEXPIREAT", Arity: -3, First: 1, Write: true, run: func(c *Call) { c.expire(1, true) }},
	{Name: "PERSIST", Arity: 2, First: 1, Write: true, run: (*Call).persist},
	{Name: "TTL", Arity: 2, First: 1, run: func(c *Call) { c.ttl(1000, false) }},
	{Name: "PTTL", Arity: 2, First: 1, run: func(c *Call) { c.ttl(1, false) }},
	{Name: "EXPIRETIME", Arity: 2, First: 1, run: func(c *Call) { c.ttl(1000, true) }},
	{Name: "PEXPIRETIME", Arity: 2, First: 1, run: func(c *Call) { c.ttl(1, true) }},
}

// condition holds the options of the EXPIRE commands.
type condition struct{ nx, xx, gt, lt bool }

func (c *Call) condition() (o condition, ok bool) {
	for _, a := range c.Args[3:] {
		switch {
		case is(a, "NX"):
			o.nx = true
		case is(a, "XX"):
			o.xx = true
		case is(a, "GT"):
			o.gt = true
		case is(a, "LT"):
			o.lt = true
		default:
			c.fail("ERR Unsupported option " + string(a))
			return o, false
		}
	}
	switch {
	case o.nx && (o.xx || o.gt || o.lt):
		c.fail("ERR NX and XX, GT or LT options at the same time are not compatible")
	case o.gt && o.lt:
		c.fail("ERR GT and LT options at the same time are not compatible")
	default:
		return o, true
	}
	return o, false
}

// allows reports whether the expiry may change from old to at; 0 is never.
func (o condition) allows(old, at int64) bool {
	last := old
	if old == 0 {
		last = math.MaxInt64
	}
	return !(o.nx && old != 0 || o.xx && old == 0 || o.gt && at <= last || o.lt && at >= last)
}

func (c *Call) expire(unit int64, absolute bool) {
	n, ok := c.number(2)
	if !ok {
		return
	}
	o, ok := c.condition()
	if !ok {
		return
	}
	at, ok := c.deadline(n, unit, absolute)
	if !ok {
		c.fail("ERR invalid expire time in '" + c.name() + "' command")
		return
	}
	p := c.find(c.Args[1])
	if p.rec == nil || !o.allows(p.rec.expiry(), at) {
		c.int(0)
		return
	}
	c.expireAt(p, c.Args[1], at)
	c.int(1)
}

// expireAt sets the expiry of the record at p. A time in the past deletes it.
func (c *Call) expireAt(p place, key []byte, at int64) {
	if at <= c.Now {
		c.s.remove(c.db, p)
		c.s.notify(c.DB, onGeneric, "del", key)
		return
	}
	c.s.touch(p.rec)
	c.s.setExpiry(p, at)
	c.s.notify(c.DB, onGeneric, "expire", key)
}

func (c *Call) persist() {
	p := c.find(c.Args[1])
	if p.rec == nil || p.rec.expiry() == 0 {
		c.int(0)
		return
	}
	c.s.touch(p.rec)
	p.rec.setExpiry(0)
	c.s.notify(c.DB, onGeneric, "persist", c.Args[1])
	c.int(1)
}

// ttl replies with a key's remaining lifetime or its expiry time.
func (c *Call) ttl(unit int64, absolute bool) {
	r := c.get(c.Args[1])
	switch {
	case r == nil:
		c.int(-2)
	case r.expiry() == 0:
		c.int(-1)
	case absolute:
		c.int((shift(r.expiry(), c.s.skew) + unit/2) / unit)
	default:
		c.int((r.expiry() - c.Now + unit/2) / unit)
	}
}

// Due calls yield for each shard that may hold expired records. from is a shard index across all
// databases, and Due returns the index at which to resume. It changes nothing: the leader sweeps
// each shard with a replicated command.
func (s *Space) Due(now int64, from int, yield func(db, shard int) bool) int {
	for range Databases * shards {
		number, shard := from/shards, from%shards
		d := s.dbs[number]
		if d == nil {
			from = (number + 1) % Databases * shards
			if from == 0 {
				return from
			}
			continue
		}
		if d.shards[shard].next <= now && !yield(number, shard) {
			return from
		}
		if from = (from + 1) % (Databases * shards); from == 0 {
			return from
		}
	}
	return from
}

// sweep deletes a shard's expired records and returns their number.
func (s *Space) sweep(number, shard int, now int64) int {
	d := s.dbs[number]
	if d == nil {
		return 0
	}
	t := &d.shards[shard]
	n, next := 0, never
	for i := 0; i < len(t.slots); {
		if t.slots[i].ref == 0 {
			i++
			continue
		}
		r := record(s.slab.at(t.slots[i].ref))
		if expired(r, now) {
			if s.snap != nil {
				s.snap.before(d, t.slots[i].ref)
			}
			s.expire(d, place{t: t, shard: shard, i: uint32(i), rec: r})
			n++
			continue // another record may have moved into this slot
		}
		if at := r.expiry(); at != 0 {
			next = min(next, at)
		}
		i++
	}
	t.next = next
	return n
}
