package session

import (
	"bytes"

	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/resp"
)

// transaction is what a client has queued since MULTI.
type transaction struct {
	queue   []byte // as keyspace.AppendCommand writes it
	n       int
	db      int  // selected before MULTI
	aborted bool // a command could not be queued, so EXEC will fail
}

func (c *conn) queued() int {
	if c.multi == nil {
		return -1
	}
	return c.multi.n
}

// abortMulti makes EXEC fail, if a transaction is open.
func (c *conn) abortMulti() {
	if c.multi != nil {
		c.multi.aborted = true
	}
}

func (l *loop) multi(c *conn, _ [][]byte) {
	if c.multi != nil {
		l.fail("ERR MULTI calls can not be nested")
		return
	}
	c.multi = &transaction{db: c.db}
	l.out = resp.AppendOK(l.out)
}

// queue adds a command to the transaction. A local command runs immediately, and its reply is
// queued instead.
func (l *loop) queue(c *conn, local *local, args [][]byte) {
	switch {
	case local != nil && !local.plain:
		c.abortMulti()
		l.fail("ERR Command not allowed inside a transaction")
		return
	case local != nil:
		before := len(l.out)
		local.run(l, c, args)
		args = keyspace.Echo(bytes.Clone(l.out[before:]))
		l.out = l.out[:before]
	}
	if limit := c.limits.Bulk; len(c.multi.queue) > limit {
		c.abortMulti()
		l.fail("ERR transaction is too large")
		return
	}
	c.multi.queue = keyspace.AppendCommand(c.multi.queue, c.db, c.proto, args)
	c.multi.n++
	l.out = resp.AppendSimple(l.out, "QUEUED")
}

func (l *loop) exec(c *conn, _ [][]byte) {
	t, watched := c.multi, c.watched
	if t == nil {
		l.fail("ERR EXEC without MULTI")
		return
	}
	c.multi, c.watched = nil, nil
	switch {
	case t.aborted:
		c.db = t.db
		l.fail("EXECABORT Transaction discarded because of previous errors.")
	case t.n == 0:
		l.out = resp.AppendArray(l.out, 0)
	default:
		args := keyspace.Transaction(watched, t.queue)
		before := len(l.out)
		if t.db != c.db {
			c.before = t.db
		}
		if l.keyed(c, keyspace.Lookup(args[0]), args); c.writes == 0 {
			c.executed(l.out[before:])
		}
	}
}

// executed undoes a SELECT of a transaction that was not executed.
func (c *conn) executed(reply []byte) {
	if c.before >= 0 && bytes.Equal(reply, resp.AppendNullArray(nil, c.proto)) {
		c.db = c.before
	}
	c.before = -1
}

func (l *loop) discard(c *conn, _ [][]byte) {
	if c.multi == nil {
		l.fail("ERR DISCARD without MULTI")
		return
	}
	c.db = c.multi.db
	c.multi, c.watched = nil, nil
	l.out = resp.AppendOK(l.out)
}

// watchKeys implements WATCH. It may read stale state, which can abort a transaction needlessly but
// never lets one succeed wrongly.
func (l *loop) watchKeys(c *conn, args [][]byte) {
	if c.multi != nil {
		l.fail("ERR WATCH inside MULTI is not allowed")
		return
	}
	l.lock(c.service)
	if len(c.watched) == 0 {
		c.watchedBytes = 0
	}
	for _, key := range args[1:] {
		c.watchedBytes += len(key) + 64
		version := c.service.space.Version(c.db, key, l.clock(c.service))
		c.watched = append(c.watched, keyspace.Watch{DB: c.db, Key: append([]byte(nil), key...), Version: version})
	}
	l.unlock()
	l.out = resp.AppendOK(l.out)
}

func (l *loop) unwatch(c *conn, _ [][]byte) {
	c.watched = nil
	l.out = resp.AppendOK(l.out)
}
