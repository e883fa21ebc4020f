package session

import (
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/session/keyspace"
)

// Services share the event loops and the process's memory. A service that has used its turn in an
// iteration of a loop waits for the next one, so it delays the others by about one command.

// spend counts work that the loop has done for v. See keyspace.TurnWork.
func (l *loop) spend(v *service, work int) {
	const negligible = 256 // the size of the read buffer limits the number of such commands
	if work > negligible {
		l.spent[v] += work
	}
}

// spendSince is spend for work that only a clock can measure.
func (l *loop) spendSince(v *service, began time.Time) {
	const workTime = 4 * time.Nanosecond
	l.spend(v, int(time.Since(began)/workTime))
}

func (l *loop) hadTurn(v *service) bool { return len(l.spent) > 0 && l.spent[v] > keyspace.TurnWork }

// postpone continues with c's commands in the next iteration.
func (l *loop) postpone(c *conn) {
	c.postponed = true
	l.post(func() {
		if c.postponed = false; c.gen != 0 {
			l.resume(c)
		}
	})
}

// postponeReads queues b for the next iteration, if its service has had its turn or has earlier reads
// in the queue.
func (l *loop) postponeReads(b *batch) bool {
	if !l.hadTurn(b.service) && !slices.ContainsFunc(l.lateReads, func(o *batch) bool { return o.service == b.service }) {
		return false
	}
	l.lateReads = append(l.lateReads, b)
	return true
}

// nextTurn begins an iteration.
func (l *loop) nextTurn() {
	clear(l.spent)
	late := l.lateReads
	l.lateReads = nil
	for _, b := range late {
		l.serveReads(b)
	}
}

// maxBuffered limits the bytes that a service's connections hold on one node: unsent replies,
// incomplete commands and open transactions. Beyond it, those with large buffers are closed. It is
// a variable for tests.
var maxBuffered int64 = 512 << 20

// account updates the size of c's buffers.
func (l *loop) account(c *conn) {
	if len(c.watched) == 0 {
		c.watchedBytes = 0
	}
	n := len(c.in) + len(c.out) + c.watchedBytes
	if c.multi != nil {
		n += len(c.multi.queue)
	}
	if n <= readSize || c.gen == 0 {
		n = 0
	}
	if c.payer != nil {
		c.payer.buffered.Add(-int64(c.buffered))
		c.payer = nil
	}
	if n == 0 || c.service == nil {
		return
	}
	c.payer, c.buffered = c.service, n
	if c.payer.buffered.Add(int64(n)) > maxBuffered {
		l.srv.cfg.Log.Warn("a service's connections buffer too much: closing one", "service", c.service.Name, "client", c.client, "bytes", n)
		_ = unix.Shutdown(int(c.fd), unix.SHUT_RDWR) // its next event closes it: the caller may hold the keyspace's lock
		c.out = nil
	}
}
