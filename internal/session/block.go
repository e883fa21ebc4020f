package session

import (
	"bytes"
	"crypto/rand"
	"math"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/resp"
)

// A blocking command starts as a read, and then waits on this node, so an idle client writes
// nothing to the log and a dead node's clients take nothing. When a key has elements, as many
// clients wake, oldest first, and each attempts its pop through the log. A client that loses the
// element to another node's keeps its place. An element whose client has gone is put back.

// blocked is a client's blocking pop or XREAD.
type blocked struct {
	conn  *conn
	cmd   *keyspace.Command
	args  [][]byte // for XREAD, with $ resolved at the time of the call
	keys  []waitKey
	timer *time.Timer

	woken      bool // a retry is posted or in flight; guarded by the keyspace's lock
	attempting bool // its pop is in the log
	expired    bool // it timed out meanwhile
}

type waitKey struct {
	db  int
	key string
}

// executeBlocking executes l.call, which may block c. The caller holds the keyspace's lock.
func (l *loop) executeBlocking(c *conn, cmd *keyspace.Command) {
	space, call := c.service.space, &l.call
	b := &blocked{conn: c, cmd: cmd}
	for _, a := range call.Args {
		b.args = append(b.args, bytes.Clone(a))
	}
	if cmd.Write {
		if pop, fault := space.CheckPop(cmd, call); fault != "" {
			call.Out = resp.AppendError(call.Out, fault)
		} else {
			l.block(b, pop.Keys, pop.Timeout)
		}
		return
	}
	before := len(call.Out)
	space.Execute(cmd, call)
	r, _ := keyspace.ParseRead(b.args)
	if r.Block < 0 || !bytes.Equal(call.Out[before:], resp.AppendNullArray(nil, c.proto)) {
		return
	}
	call.Out = call.Out[:before]
	n := (len(b.args) - r.Keys) / 2
	keys, after := b.args[r.Keys:][:n], b.args[r.Keys+n:]
	for i, key := range keys {
		if string(after[i]) == "$" {
			after[i] = space.LastID(c.db, key, call.Now)
		}
	}
	l.block(b, keys, r.Block)
}

// block makes b wait for keys, for timeout ms unless that is 0. The caller holds the keyspace's lock.
func (l *loop) block(b *blocked, keys [][]byte, timeout int64) {
	c, v := b.conn, b.conn.service
	for _, key := range keys {
		k := waitKey{c.db, string(key)}
		if queue := v.waiting[k]; len(queue) == 0 || queue[len(queue)-1] != b { // a key may be repeated
			b.keys, v.waiting[k] = append(b.keys, k), append(queue, b)
		}
	}
	c.blocked = b
	l.watch(c)
	v.wakeRivals(b)
	if timeout == 0 {
		return
	}
	if c.deadline.IsZero() { // else the client was handed over
		c.deadline = time.Now().Add(time.Duration(min(timeout, math.MaxInt64/int64(time.Second))) * time.Millisecond)
	}
	b.timer = time.AfterFunc(time.Until(c.deadline), func() {
		l.post(func() {
			if b.expired = true; !b.attempting {
				l.answer(b, resp.AppendNullArray(nil, c.proto))
			}
		})
	})
}

func (l *loop) unblock(c *conn) {
	b, v := c.blocked, c.service
	if b == nil {
		return
	}
	c.blocked, c.deadline = nil, time.Time{}
	if b.timer != nil {
		b.timer.Stop()
	}
	l.lock(v)
	for _, k := range b.keys {
		if v.waiting[k] = slices.DeleteFunc(v.waiting[k], func(other *blocked) bool { return other == b }); len(v.waiting[k]) == 0 {
			delete(v.waiting, k)
		}
	}
	v.wakeRivals(b)
	l.unlock()
}

// answer ends b with a reply, unless it has ended.
func (l *loop) answer(b *blocked, reply []byte) {
	c := b.conn
	if c.blocked != b {
		return
	}
	l.unblock(c)
	if c.out = append(c.out, reply...); l.flush(c) {
		l.resume(c)
	}
}

// wake retries the clients that the elements at k can serve. The caller holds the keyspace's lock,
// as for the following methods of service.
func (v *service) wake(k waitKey) {
	claimed, key := 0, []byte(k.key)
	for _, b := range v.waiting[k] {
		if v.space.Available(b.cmd, k.db, key) <= claimed {
			continue
		}
		if b.cmd.Write {
			claimed++
		}
		if l := b.conn.loop; !b.woken {
			b.woken = true
			l.post(func() { l.retry(b) })
		}
	}
}

// wakeRivals offers the elements of a pop's keys again, after it has joined or left their queues.
func (v *service) wakeRivals(b *blocked) {
	if b.cmd.Write {
		for _, k := range b.keys {
			v.wake(k)
		}
	}
}

// ready implements keyspace.Hooks.Ready.
func (v *service) ready(db int, key []byte) {
	if len(v.waiting) > 0 {
		v.wake(waitKey{db, string(key)})
	}
}

// loaded implements keyspace.Hooks.Loaded.
func (v *service) loaded() {
	for k := range v.waiting {
		v.wake(k)
	}
}

// popped implements keyspace.Hooks.Popped.
func (v *service) popped(id string, reply []byte, undo [][]byte) {
	if b := v.attempts[id]; b != nil {
		delete(v.attempts, id)
		b.conn.loop.post(func() { b.conn.loop.popped(v, b, reply, undo) })
	}
}

// blocked returns the number of blocked clients.
func (v *service) blocked() int {
	clients := map[*blocked]bool{}
	for _, queue := range v.waiting {
		for _, b := range queue {
			clients[b] = true
		}
	}
	return len(clients)
}

// retry runs b's command again.
func (l *loop) retry(b *blocked) {
	c := b.conn
	if l.successor != nil || !l.waits(b) {
		return
	}
	if b.cmd.Write {
		l.attempt(b)
		return
	}
	call := keyspace.Call{Args: b.args, DB: c.db, Now: l.clock(c.service), Proto: c.proto}
	l.lock(c.service)
	c.service.space.Execute(b.cmd, &call)
	b.woken = false
	l.unlock()
	if call.Out[0] != '-' && !bytes.Equal(call.Out, resp.AppendNullArray(nil, c.proto)) { // a key of another type may become a stream later
		l.answer(b, call.Out)
	}
}

// waits reports whether b's client still waits. It also notices a disconnect that epoll has not
// reported yet.
func (l *loop) waits(b *blocked) bool {
	c := b.conn
	if c.blocked == b {
		if n, _ := unix.Poll([]unix.PollFd{{Fd: c.fd, Events: unix.POLLRDHUP}}, 0); n > 0 {
			l.close(c)
		}
	}
	return c.blocked == b
}

// attempt submits b's pop.
func (l *loop) attempt(b *blocked) {
	c, v, id := b.conn, b.conn.service, rand.Text()
	b.attempting = true
	l.lock(v)
	v.attempts[id] = b
	l.unlock()
	l.submitPop(v, c.db, c.proto, keyspace.PopCommand(id, b.args), func(err error) {
		if notExecuted(err) {
			l.lock(v)
			delete(v.attempts, id)
			l.unlock()
		}
		l.answer(b, errorReply(err))
	})
}

// submitPop submits a command that a handover must wait for. failed runs on the loop.
func (l *loop) submitPop(v *service, db int, proto resp.Version, args [][]byte, failed func(error)) {
	l.pops++
	v.submit(db, proto, args, func(err error) {
		l.post(func() {
			if l.pops--; err != nil {
				failed(err)
			}
		})
	})
}

func notExecuted(err error) bool { return strings.HasPrefix(err.Error(), "TRYAGAIN") }

// popped handles the result of an attempt.
func (l *loop) popped(v *service, b *blocked, reply []byte, undo [][]byte) {
	b.attempting = false
	switch {
	case !l.waits(b):
		l.putBack(v, b.keys[0].db, undo)
	case reply != nil:
		l.answer(b, reply)
	case b.expired:
		l.answer(b, resp.AppendNullArray(nil, b.conn.proto))
	default:
		l.lock(v)
		b.woken = false
		v.wakeRivals(b)
		l.unlock()
	}
}

// putBack undoes a pop. It retries for as long as the keyspace is open.
func (l *loop) putBack(v *service, db int, undo [][]byte) {
	if undo == nil || l.srv.service(v.Name) != v {
		return
	}
	l.submitPop(v, db, 2, undo, func(err error) {
		if notExecuted(err) { // otherwise the log goes on proposing it
			time.AfterFunc(sweepEvery, func() { l.post(func() { l.putBack(v, db, undo) }) })
		}
	})
}
