package session

import (
	"context"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/resp"
)

// A stopping server can hand its client connections over to the next process. Each connection moves
// as soon as it has no pending reply, together with its unprocessed input, unsent output and client
// settings.

// ConnState is the state of a client connection during a handover.
type ConnState struct {
	FD      int    `json:"-"` // valid in the receiving process
	Service string // "" if not authenticated
	Guest   string
	ID      uint64
	Client  netip.AddrPort
	Since   time.Time
	Proto   resp.Version
	DB      int
	Name    string
	Library [2]string
	In, Out []byte
	Subs    []SubscriptionState
	Watched []keyspace.Watch
	Multi   *MultiState

	Deadline time.Time // of the blocking command at the start of In
}

// SubscriptionState is a subscription in a ConnState.
type SubscriptionState struct {
	Kind uint8
	Name string
}

// MultiState is an open transaction in a ConnState.
type MultiState struct {
	Queue  []byte
	N, DB  int
	Spoilt bool
}

// maxHandoverBuffer limits the buffered input and output, separately, of a connection that is
// handed over.
const maxHandoverBuffer = 32 << 10

// Handover stops serving and calls take for each connection, from any loop's goroutine. It returns
// when no connection is left or ctx is done. Remaining connections are closed with the server.
func (s *Server) Handover(ctx context.Context, take func(ConnState)) {
	var left sync.WaitGroup
	for _, l := range s.loops {
		left.Add(1)
		l.post(func() { l.successor, l.handoverDone = take, left.Done })
	}
	gone := make(chan struct{})
	go func() {
		left.Wait()
		close(gone)
	}()
	select {
	case <-gone:
	case <-ctx.Done():
	}
}

// handOverIdle hands over all connections that have no pending commands.
func (l *loop) handOverIdle() {
	left := l.pops
	for _, c := range l.conns {
		switch {
		case c == nil:
		case c.writes+c.reads > 0, c.blocked != nil && c.blocked.attempting:
			left++
		case c.eof:
			l.close(c)
		default:
			l.handOver(c)
		}
	}
	if left == 0 && l.handoverDone != nil {
		l.handoverDone()
		l.handoverDone = nil
	}
}

// handOver passes c to the successor.
func (l *loop) handOver(c *conn) {
	in := c.in
	if c.blocked != nil { // the successor runs the command again
		in = resp.AppendArray(nil, len(c.blocked.args))
		for _, a := range c.blocked.args {
			in = resp.AppendBulk(in, string(a))
		}
		in = append(in, c.in...)
	}
	b := ConnState{
		FD: int(c.fd), ID: c.id, Client: c.client, Since: c.since, Proto: c.proto, DB: c.db, Name: c.name, Library: c.library,
		In: in, Out: c.out, Watched: c.watched, Guest: c.guest, Deadline: c.deadline,
	}
	if c.service != nil {
		b.Service = c.service.Name
	}
	for s := range c.subs {
		b.Subs = append(b.Subs, SubscriptionState{uint8(s.Kind), s.Name})
	}
	size := len(b.In)
	if m := c.multi; m != nil {
		b.Multi = &MultiState{m.queue, m.n, m.db, m.aborted}
		size += len(m.queue)
	}
	if size <= maxHandoverBuffer && len(b.Out) <= maxHandoverBuffer {
		l.successor(b)
	}
	l.close(c)
}

// Adopt serves connections handed over by another server. It closes those whose service is not
// open.
func (s *Server) Adopt(all []ConnState) {
	for i, b := range all {
		l := s.loops[i%len(s.loops)]
		l.post(func() { l.adopt(&b) })
	}
}

func (l *loop) adopt(b *ConnState) {
	v := l.srv.service(b.Service)
	if v == nil && b.Service != "" {
		unix.Close(b.FD)
		return
	}
	for ids := &l.srv.clients; ; {
		if last := ids.Load(); last >= b.ID || ids.CompareAndSwap(last, b.ID) {
			break
		}
	}
	c := l.connected(int32(b.FD), b.Client, b.ID)
	if c == nil {
		return
	}
	c.since, c.proto, c.db, c.deadline, c.library = b.Since, b.Proto, b.DB, b.Deadline, b.Library
	c.in, c.out, c.watched = b.In, b.Out, b.Watched
	if m := b.Multi; m != nil {
		c.multi = &transaction{m.Queue, m.N, m.DB, m.Spoilt}
	}
	if v != nil {
		c.enter(v, b.Guest)
		c.setName(b.Name)
	}
	for _, sub := range b.Subs {
		c.subscribe(keyspace.Topic{Kind: keyspace.TopicKind(sub.Kind), Name: sub.Name})
	}
	l.announce(c)
	if l.flush(c) {
		l.resume(c)
	}
}
