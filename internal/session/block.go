package session

import (
	"bytes"
	"time"

	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/resp"
)

// blocked is a blocked XREAD.
type blocked struct {
	args  [][]byte // with $ resolved at the time of the call
	names []string // in service.waiting
	timer *time.Timer
}

// block makes c wait for one of the streams of an XREAD. The caller holds the keyspace's lock.
func (l *loop) block(c *conn, args [][]byte, r keyspace.Reading) {
	b := &blocked{}
	for _, a := range args {
		b.args = append(b.args, bytes.Clone(a))
	}
	n := (len(args) - r.Keys) / 2
	v := c.service
	for i := range n {
		key, after := b.args[r.Keys+i], &b.args[r.Keys+n+i]
		if string(*after) == "$" {
			*after = v.space.LastID(c.db, key, l.clock(c.service))
		}
		b.names = append(b.names, waitKey(c.db, key))
	}
	c.blocked = b
	l.wait(c)
	if r.Block > 0 {
		gen := c.gen
		b.timer = time.AfterFunc(time.Duration(r.Block)*time.Millisecond, func() {
			l.post(func() { l.timeout(c, gen, b) })
		})
	}
}

// wait registers c for the keys that it is blocked for.
func (l *loop) wait(c *conn) {
	for _, name := range c.blocked.names {
		c.service.waiting[name] = append(c.service.waiting[name], waiter{c, c.gen})
	}
}

func (l *loop) unblock(c *conn) {
	b := c.blocked
	if b == nil {
		return
	}
	c.blocked = nil
	if b.timer != nil {
		b.timer.Stop()
	}
	l.lock(c.service.space)
	l.unwait(c, b)
	l.unlock()
}

func (l *loop) unwait(c *conn, b *blocked) {
	for _, name := range b.names {
		waiting := c.service.waiting[name]
		for i := 0; i < len(waiting); i++ {
			if waiting[i].conn == c {
				waiting = append(waiting[:i], waiting[i+1:]...)
				i--
			}
		}
		if len(waiting) == 0 {
			delete(c.service.waiting, name)
		} else {
			c.service.waiting[name] = waiting
		}
	}
}

// blocked returns the number of blocked clients. The caller holds the keyspace's lock.
func (v *service) blocked() int {
	clients := map[*conn]bool{}
	for _, waiting := range v.waiting {
		for _, w := range waiting {
			clients[w.conn] = true
		}
	}
	return len(clients)
}

// retry runs c's blocked XREAD again.
func (l *loop) retry(c *conn, gen uint32) {
	if c.gen != gen || c.blocked == nil {
		return
	}
	l.out = l.out[:0]
	l.lock(c.service.space)
	l.call.Args, l.call.DB, l.call.Now, l.call.Proto, l.call.Out = c.blocked.args, c.db, l.clock(c.service), c.proto, nil
	c.service.space.Execute(keyspace.Lookup([]byte("XREAD")), &l.call)
	nothing := bytes.Equal(l.call.Out, resp.AppendNullArray(nil, c.proto))
	if nothing || l.call.Out[0] == '-' { // the key now has another type, but may become a stream later
		l.unwait(c, c.blocked)
		l.wait(c)
		l.unlock()
		return
	}
	l.unlock()
	l.unblock(c)
	l.out = append(l.out[:0], l.call.Out...)
	l.send(c)
	if c.gen == gen {
		l.resume(c)
	}
}

func (l *loop) timeout(c *conn, gen uint32, b *blocked) {
	if c.gen != gen || c.blocked != b {
		return
	}
	l.unblock(c)
	l.out = resp.AppendNullArray(l.out[:0], c.proto)
	l.send(c)
	if c.gen == gen {
		l.resume(c)
	}
}
