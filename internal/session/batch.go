package session

import (
	"time"

	"github.com/holdfast/holdfast/internal/session/keyspace"
)

// batch holds one loop iteration's commands for a service: either writes for its log, or reads that
// wait for Log.Read.
type batch struct {
	service *service
	read    bool
	data    []byte
	from    []waiter // the sender of each command

	// The progress of reads.
	err    error  // of Log.Read
	served int    // commands
	rest   []byte // the end of data
}

func (b *batch) add(c *conn, args [][]byte) {
	at := len(b.data)
	b.data = keyspace.AppendCommand(b.data, c.db, c.proto, args)
	if b.service.legacy.Load() {
		keyspace.MarkLegacy(b.data[at:])
	}
	b.from = append(b.from, waiter{c, c.gen})
}

// batchSize is the size in bytes at which a new batch is started.
const batchSize = 256 << 10

// batch returns the current iteration's batch for v.
func (l *loop) batch(v *service, read bool) *batch {
	for _, b := range l.open {
		if b.service == v && b.read == read && len(b.data) < batchSize {
			return b
		}
	}
	b := &batch{}
	if n := len(l.spare); n > 0 {
		b, l.spare = l.spare[n-1], l.spare[:n-1]
	}
	b.service, b.read = v, read
	if b.data, b.from = b.data[:0], b.from[:0]; b.data == nil {
		b.data = make([]byte, 0, l.batchHint)
	}
	if !read {
		b.data = keyspace.AppendBatch(b.data, 0, 0)
	}
	l.open = append(l.open, b)
	return b
}

// submit submits the current iteration's batches.
func (l *loop) submit() {
	for i, b := range l.open {
		if b.read {
			b.service.log.Read(func(err error) {
				b.err, b.served, b.rest = err, 0, b.data
				l.post(func() { l.serveReads(b) })
			})
		} else {
			l.batchHint = max(len(b.data)+len(b.data)/4, l.batchHint-l.batchHint/16)
			b.service.log.Submit(b.data, func(replies [][]byte, err error) {
				l.post(func() { l.applied(b, replies, err) })
			})
			b.data = nil // now owned by the log
		}
		l.open[i] = nil
	}
	l.open = l.open[:0]
}

// applied replies to the commands of a batch that the log has applied.
func (l *loop) applied(b *batch, replies [][]byte, err error) {
	for i, w := range b.from {
		c := w.conn
		if c.gen != w.gen {
			continue
		}
		c.writes--
		if err != nil {
			l.out = append(l.out[:0], errorReply(err)...)
			c.out = append(c.out, l.out...)
			l.out = l.out[:0]
			continue
		}
		c.out = append(c.out, replies[i]...)
		l.account(c)
		l.checkScriptReply(c, replies[i])
		if c.before >= 0 && c.writes == 0 {
			c.executed(replies[i])
		}
	}
	l.finish(b)
}

func errorReply(err error) []byte { return []byte("-" + err.Error() + "\r\n") }

// serveReads executes the reads of a batch.
func (l *loop) serveReads(b *batch) {
	l.now = time.Now() // must not predate the log's confirmation
	for ; b.served < len(b.from); b.served++ {
		if l.postponeReads(b) {
			l.unlock()
			l.out = l.out[:0]
			return
		}
		w := b.from[b.served]
		c := w.conn
		var call keyspace.Call
		b.rest = call.Decode(b.rest)
		if c.gen != w.gen {
			continue
		}
		c.reads--
		c.last = c.last && c.reads > 0
		l.out = l.out[:0]
		if b.err != nil {
			l.out = append(l.out, errorReply(b.err)...)
		} else {
			l.execute(c, keyspace.Lookup(call.Args[0]), call.Args)
		}
		c.out = append(c.out, l.out...)
		l.account(c)
	}
	l.unlock()
	l.out = l.out[:0]
	l.finish(b)
}

// finish flushes the replies to b's connections and resumes their buffered commands.
func (l *loop) finish(b *batch) {
	for _, w := range b.from {
		if c := w.conn; c.gen == w.gen && len(c.out) > 0 && l.flush(c) {
			l.resume(c)
		}
	}
	clear(b.from)
	l.spare = append(l.spare, b)
}
