package keyspace

import "bytes"

var stringCommands = []Command{
	{Name: "GET", Arity: 2, First: 1, run: (*Call).getString},
	{Name: "SET", Arity: -3, First: 1, Write: true, grows: true, run: (*Call).set},
	{Name: "SETEX", Arity: 4, First: 1, Write: true, grows: true, run: func(c *Call) { c.setExpiring(1000) }},
	{Name: "PSETEX", Arity: 4, First: 1, Write: true, grows: true, run: func(c *Call) { c.setExpiring(1) }},
	{Name: "SETNX", Arity: 3, First: 1, Write: true, grows: true, run: (*Call).setNX},
	{Name: "GETSET", Arity: 3, First: 1, Write: true, grows: true, run: (*Call).getSet},
	{Name: "GETDEL", Arity: 2, First: 1, Write: true, run: (*Call).getDel},
	{Name: "GETEX", Arity: -2, First: 1, Write: true, run: (*Call).getEx},
	{Name: "APPEND", Arity: 3, First: 1, Write: true, grows: true, run: (*Call).appendString},
	{Name: "STRLEN", Arity: 2, First: 1, run: (*Call).strlen},
	{Name: "GETRANGE", Arity: 4, First: 1, run: (*Call).getRange},
	{Name: "SUBSTR", Arity: 4, First: 1, run: (*Call).getRange},
	{Name: "SETRANGE", Arity: 4, First: 1, Write: true, grows: true, run: (*Call).setRange},
	{Name: "MGET", Arity: -2, First: 1, Last: -1, Step: 1, run: (*Call).mget},
	{Name: "MSET", Arity: -3, First: 1, Last: -1, Step: 2, Write: true, grows: true, run: (*Call).mset},
	{Name: "MSETNX", Arity: -3, First: 1, Last: -1, Step: 2, Write: true, grows: true, run: (*Call).msetNX},
}

func (c *Call) getString() {
	r := c.get(c.Args[1])
	switch {
	case r == nil:
		c.null()
	case r.kind() != stringKind:
		c.fail(errWrongType)
	default:
		c.bulk(r.str())
	}
}

func (c *Call) set() {
	key, value := c.Args[1], c.Args[2]
	var o options
	if len(c.Args) > 3 {
		var ok bool
		if o, ok = c.setOptions(); !ok {
			return
		}
	}
	p := c.find(key)
	if (o.get || o.matches) && p.rec != nil && p.rec.kind() != stringKind {
		c.fail(errWrongType)
		return
	}
	if !c.fits(key, len(value)) {
		return
	}
	if o.get {
		c.old(p.rec)
	}
	if o.nx && p.rec != nil || o.xx && p.rec == nil || o.matches && (p.rec == nil || !bytes.Equal(p.rec.str(), o.match)) {
		if !o.get {
			c.null()
		}
		return
	}
	if !c.storeString(p, key, value, o.expiry, o.keep) {
		return
	}
	if !o.get {
		c.ok()
	}
}

func (c *Call) old(r record) {
	if r == nil {
		c.null()
	} else {
		c.bulk(r.str())
	}
}

// storeString performs a SET whose conditions have been checked.
func (c *Call) storeString(p place, key, value []byte, expiry int64, keep bool) bool {
	if !c.setString(&p, key, value) {
		return false
	}
	c.s.notify(c.DB, onString, "set", key)
	switch {
	case expiry != 0:
		c.s.setExpiry(p, expiry)
		c.s.notify(c.DB, onGeneric, "expire", key)
	case !keep:
		p.rec.setExpiry(0)
	}
	return true
}

func (c *Call) setExpiring(unit int64) {
	n, ok := c.number(2)
	if !ok {
		return
	}
	at, ok := c.deadline(n, unit, false)
	if !ok || n <= 0 {
		c.fail("ERR invalid expire time in '" + c.name() + "' command")
		return
	}
	if c.storeString(c.find(c.Args[1]), c.Args[1], c.Args[3], at, false) {
		c.ok()
	}
}

func (c *Call) setNX() {
	p := c.find(c.Args[1])
	if p.rec != nil {
		c.int(0)
	} else if c.storeString(p, c.Args[1], c.Args[2], 0, false) {
		c.int(1)
	}
}

func (c *Call) getSet() {
	p, ok := c.findKind(c.Args[1], stringKind)
	if !ok || !c.fits(c.Args[1], len(c.Args[2])) {
		return
	}
	c.old(p.rec)
	c.storeString(p, c.Args[1], c.Args[2], 0, false)
}

func (c *Call) getDel() {
	p, ok := c.findKind(c.Args[1], stringKind)
	if !ok {
		return
	}
	c.old(p.rec)
	if p.rec != nil {
		c.s.remove(c.db, p)
		c.s.notify(c.DB, onGeneric, "del", c.Args[1])
	}
}

func (c *Call) getEx() {
	var expiry int64
	persist := false
	if len(c.Args) > 2 {
		at, taken, ok := c.expiryOption(2)
		persist = is(c.Args[2], "PERSIST")
		switch {
		case !ok:
			return
		case taken && len(c.Args) != 4 || persist && len(c.Args) != 3 || !taken && !persist:
			c.fail(errSyntax)
			return
		}
		expiry = at
	}
	p, ok := c.findKind(c.Args[1], stringKind)
	if !ok {
		return
	}
	c.old(p.rec)
	switch {
	case p.rec == nil:
	case expiry != 0:
		c.expireAt(p, c.Args[1], expiry)
	case persist && p.rec.expiry() != 0:
		c.s.touch(p.rec)
		p.rec.setExpiry(0)
		c.s.notify(c.DB, onGeneric, "persist", c.Args[1])
	}
}

func (c *Call) appendString() {
	key, more := c.Args[1], c.Args[2]
	p, ok := c.findKind(key, stringKind)
	if !ok {
		return
	}
	var old []byte
	if p.rec != nil {
		old = p.rec.str()
	}
	if !c.fits(key, len(old)+len(more)) {
		return
	}
	r := c.s.write(c.db, &p, key, stringKind, len(old)+len(more))
	if r == nil {
		c.fail("OOM out of addresses")
		return
	}
	copy(r.str(), old) // old is still intact: its freed slot has not been reused
	copy(r.str()[len(old):], more)
	c.s.notify(c.DB, onString, "append", key)
	c.int(int64(r.size()))
}

func (c *Call) strlen() {
	p, ok := c.findKind(c.Args[1], stringKind)
	switch {
	case !ok:
	case p.rec == nil:
		c.int(0)
	default:
		c.int(int64(p.rec.size()))
	}
}

// span converts inclusive indexes, where negative ones count from the end, to a half-open range
// within n.
func span(from, to int64, n int) (int, int) {
	if from < 0 {
		from = max(from+int64(n), 0)
	}
	if to < 0 {
		to += int64(n)
	}
	to = min(to, int64(n)-1)
	if from > to {
		return 0, 0
	}
	return int(from), int(to) + 1
}

func (c *Call) getRange() {
	from, ok := c.number(2)
	if !ok {
		return
	}
	to, ok := c.number(3)
	if !ok {
		return
	}
	p, ok := c.findKind(c.Args[1], stringKind)
	switch {
	case !ok:
	case p.rec == nil:
		c.bulk(nil)
	default:
		if n := int64(p.rec.size()); to < -n && (from >= 0 || from <= to) {
			to = -n // for strings, unlike lists, the end is clamped to the first byte
		}
		i, j := span(from, to, p.rec.size())
		c.bulk(p.rec.str()[i:j])
	}
}

func (c *Call) setRange() {
	at, ok := c.number(2)
	if !ok {
		return
	}
	if at < 0 {
		c.fail("ERR offset is out of range")
		return
	}
	key, part := c.Args[1], c.Args[3]
	p, ok := c.findKind(key, stringKind)
	if !ok {
		return
	}
	var old []byte
	if p.rec != nil {
		old = p.rec.str()
	}
	if len(part) == 0 {
		c.int(int64(len(old)))
		return
	}
	if at > int64(c.s.limits.Value) {
		c.fail("ERR string exceeds maximum allowed size (proto-max-bulk-len)")
		return
	}
	c.s.work += max(int(at)-len(old), 0)
	whole := append(make([]byte, 0, max(len(old), int(at)+len(part))), old...)
	whole = whole[:cap(whole)]
	copy(whole[at:], part)
	if c.setString(&p, key, whole) {
		c.s.notify(c.DB, onString, "setrange", key)
		c.int(int64(len(whole)))
	}
}

func (c *Call) mget() {
	c.array(len(c.Args) - 1)
	for _, key := range c.Args[1:] {
		if r := c.get(key); r != nil && r.kind() == stringKind && !c.exhausted() {
			c.bulk(r.str())
		} else {
			c.null()
		}
	}
}

// pairs checks that keys and values alternate, and their sizes.
func (c *Call) pairs() bool {
	if len(c.Args)%2 == 0 {
		c.fail("ERR wrong number of arguments for '" + c.name() + "' command")
		return false
	}
	for i := 1; i < len(c.Args); i += 2 {
		if !c.fits(c.Args[i], len(c.Args[i+1])) {
			return false
		}
	}
	return true
}

func (c *Call) storePairs() {
	for i := 1; i < len(c.Args); i += 2 {
		c.storeString(c.find(c.Args[i]), c.Args[i], c.Args[i+1], 0, false)
	}
}

func (c *Call) mset() {
	if c.pairs() {
		c.storePairs()
		c.ok()
	}
}

func (c *Call) msetNX() {
	if !c.pairs() {
		return
	}
	for i := 1; i < len(c.Args); i += 2 {
		if c.find(c.Args[i]).rec != nil {
			c.int(0)
			return
		}
	}
	c.storePairs()
	c.int(1)
}
