package keyspace

import (
	"bytes"
	"strconv"

	"github.com/holdfast/holdfast/internal/session/resp"
)

var keyCommands = []Command{
	{Name: "DEL", Arity: -2, First: 1, Last: -1, Step: 1, Write: true, run: (*Call).del},
	{Name: "UNLINK", Arity: -2, First: 1, Last: -1, Step: 1, Write: true, run: (*Call).del},
	{Name: "DELEX", Arity: -2, First: 1, Write: true, run: (*Call).delEx},
	{Name: "DELIFEQ", Arity: 3, First: 1, Write: true, run: func(c *Call) { c.delIf(c.Args[2], true) }},
	{Name: "EXISTS", Arity: -2, First: 1, Last: -1, Step: 1, run: (*Call).exists},
	{Name: "TOUCH", Arity: -2, First: 1, Last: -1, Step: 1, run: (*Call).exists},
	{Name: "TYPE", Arity: 2, First: 1, run: (*Call).kindOf},
	{Name: "RENAME", Arity: 3, First: 1, Last: 2, Step: 1, Write: true, run: func(c *Call) { c.rename(false) }},
	{Name: "RENAMENX", Arity: 3, First: 1, Last: 2, Step: 1, Write: true, run: func(c *Call) { c.rename(true) }},
}

var serverCommands = []Command{
	{Name: "DBSIZE", Arity: 1, run: (*Call).dbSize},
	{Name: "FLUSHDB", Arity: -1, Write: true, run: (*Call).flushDB},
	{Name: "FLUSHALL", Arity: -1, Write: true, run: (*Call).flushAll},
	{Name: "HOLDFAST.NOTIFY", Arity: 2, Write: true, Internal: true, run: (*Call).setEvents},
	{Name: "HOLDFAST.LIMITS", Arity: 5, Write: true, Internal: true, run: (*Call).setLimits},
	{Name: "HOLDFAST.SKEW", Arity: 2, Write: true, Internal: true, run: (*Call).setSkew},
	{Name: "HOLDFAST.SWEEP", Arity: 3, Write: true, Internal: true, run: (*Call).sweep},
}

func (c *Call) del() {
	n := int64(0)
	for _, key := range c.Args[1:] {
		if p := c.find(key); p.rec != nil {
			c.s.remove(c.db, p)
			c.s.notify(c.DB, onGeneric, "del", key)
			n++
		}
	}
	c.int(n)
}

// delEx is DELEX key [IFEQ value | IFNE value].
func (c *Call) delEx() {
	switch {
	case len(c.Args) == 2:
		c.del()
	case len(c.Args) == 4 && is(c.Args[2], "IFEQ"):
		c.delIf(c.Args[3], true)
	case len(c.Args) == 4 && is(c.Args[2], "IFNE"):
		c.delIf(c.Args[3], false)
	default:
		c.fail(errSyntax)
	}
}

func (c *Call) delIf(value []byte, equal bool) {
	p, ok := c.findKind(c.Args[1], stringKind)
	switch {
	case !ok:
	case p.rec == nil || bytes.Equal(p.rec.str(), value) != equal:
		c.int(0)
	default:
		c.s.remove(c.db, p)
		c.s.notify(c.DB, onGeneric, "del", c.Args[1])
		c.int(1)
	}
}

func (c *Call) exists() {
	n := int64(0)
	for _, key := range c.Args[1:] {
		if c.get(key) != nil {
			n++
		}
	}
	c.int(n)
}

func (c *Call) kindOf() {
	k := none
	if r := c.get(c.Args[1]); r != nil {
		k = r.kind()
	}
	c.Out = resp.AppendSimple(c.Out, kindNames[k])
}

func (c *Call) rename(onlyNew bool) {
	from, to := c.Args[1], c.Args[2]
	p := c.find(from)
	if p.rec == nil {
		c.fail(errNoKey)
		return
	}
	if !c.fits(to, 0) {
		return
	}
	target := c.find(to)
	switch {
	case onlyNew && target.rec != nil:
		c.int(0)
		return
	case !bytes.Equal(from, to):
		c.move(from, to, target)
	}
	if onlyNew {
		c.int(1)
	} else {
		c.ok()
	}
}

// move renames from to to. target is the result of looking up to.
func (c *Call) move(from, to []byte, target place) {
	if target.rec != nil {
		c.s.remove(c.db, target)
	}
	p, target := c.find(from), c.find(to)
	old, expiry := p.rec, p.rec.expiry()
	k, n := old.kind(), old.size()
	r := c.s.write(c.db, &target, to, k, n)
	if k == stringKind {
		copy(r.str(), old.str())
	} else {
		old[18] = byte(stringKind) // the new record now owns the object
	}
	c.s.setExpiry(target, expiry)
	c.s.remove(c.db, c.s.find(c.db, from))
	c.s.notify(c.DB, onGeneric, "rename_from", from)
	c.s.notify(c.DB, onGeneric, "rename_to", to)
	c.s.ready(c.DB, to)
}

func (c *Call) dbSize() {
	if c.db == nil {
		c.int(0)
		return
	}
	c.int(int64(c.db.keys))
}

// flushMode validates the ASYNC or SYNC option of FLUSHDB and FLUSHALL. Both behave the same.
func (c *Call) flushMode() bool {
	ok := len(c.Args) == 1 || len(c.Args) == 2 && (is(c.Args[1], "ASYNC") || is(c.Args[1], "SYNC"))
	if !ok {
		c.fail(errSyntax)
	}
	c.s.work += 4 * first // the next write allocates a database and a chunk
	return ok
}

func (c *Call) flushDB() {
	if c.flushMode() {
		c.s.flush(c.DB)
		c.ok()
	}
}

func (c *Call) flushAll() {
	if c.flushMode() {
		for i := range Databases {
			c.s.flush(i)
		}
		c.ok()
	}
}

// sweep deletes the expired records of one shard. The leader submits this command.
func (c *Call) sweep() {
	shard, err := strconv.Atoi(string(c.Args[2]))
	number, err2 := strconv.Atoi(string(c.Args[1]))
	if err != nil || err2 != nil || shard < 0 || shard >= shards || number < 0 || number >= Databases {
		c.fail(errSyntax)
		return
	}
	c.int(int64(c.s.sweep(number, shard, c.Now)))
}
