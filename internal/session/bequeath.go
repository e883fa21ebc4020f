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

// A server that ends can leave its clients' connections to the next process: each as soon as it waits for no reply, with
// what was read and not executed, what was not sent yet, and all that the client has said of itself.

// Bequest is a client's connection on the way from one server to another.
type Bequest struct {
	FD      int    `json:"-"` // the receiver's
	Service string // "": it has not told its password
	ID      uint64
	Client  netip.AddrPort
	Since   time.Time
	Proto   resp.Version
	DB      int
	Name    string
	Library [2]string
	In, Out []byte
	Subs    []BequestSub
	Watched []keyspace.Watch
	Multi   *BequestMulti
}

// BequestSub is a subscription.
type BequestSub struct {
	Kind uint8
	Name string
}

// BequestMulti is a transaction that is being queued.
type BequestMulti struct {
	Queue  []byte
	N, DB  int
	Spoilt bool
}

// maxBequest is how much a connection may have read or to write, each, to be left to another process.
const maxBequest = 32 << 10

// Bequeath stops serving and calls take with each connection, which any loop does. It returns when there is none left, or
// ctx ended: what is left then is closed with the server.
func (s *Server) Bequeath(ctx context.Context, take func(Bequest)) {
	var left sync.WaitGroup
	for _, l := range s.loops {
		left.Add(1)
		l.post(func() { l.heir, l.bequeathed = take, left.Done })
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

// bequeath leaves all connections that can go.
func (l *loop) bequeath() {
	left := 0
	for _, c := range l.conns {
		switch {
		case c == nil:
		case c.writes+c.reads > 0:
			left++
		case c.eof:
			l.close(c)
		default:
			l.leave(c)
		}
	}
	if left == 0 && l.bequeathed != nil {
		l.bequeathed()
		l.bequeathed = nil
	}
}

// leave leaves c to the heir.
func (l *loop) leave(c *conn) {
	in := c.in
	if c.blocked != nil { // it asks again
		in = resp.AppendArray(nil, len(c.blocked.args))
		for _, a := range c.blocked.args {
			in = resp.AppendBulk(in, string(a))
		}
		in = append(in, c.in...)
	}
	b := Bequest{
		FD: int(c.fd), ID: c.id, Client: c.client, Since: c.since, Proto: c.proto, DB: c.db, Name: c.name, Library: c.library,
		In: in, Out: c.out, Watched: c.watched,
	}
	if c.service != nil {
		b.Service = c.service.Name
	}
	for s := range c.subs {
		b.Subs = append(b.Subs, BequestSub{uint8(s.kind), s.name})
	}
	size := len(b.In)
	if m := c.multi; m != nil {
		b.Multi = &BequestMulti{m.queue, m.n, m.db, m.spoilt}
		size += len(m.queue)
	}
	if size <= maxBequest && len(b.Out) <= maxBequest {
		l.heir(b)
	}
	l.close(c)
}

// Adopt serves connections that another server has left. One whose service is not open is closed.
func (s *Server) Adopt(all []Bequest) {
	for i, b := range all {
		l := s.loops[i%len(s.loops)]
		l.post(func() { l.adopt(&b) })
	}
}

func (l *loop) adopt(b *Bequest) {
	l.srv.mu.RLock()
	v := l.srv.services[b.Service]
	l.srv.mu.RUnlock()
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
	c.since, c.proto, c.db, c.name, c.library = b.Since, b.Proto, b.DB, b.Name, b.Library
	c.in, c.out, c.watched = b.In, b.Out, b.Watched
	if m := b.Multi; m != nil {
		c.multi = &transaction{m.Queue, m.N, m.DB, m.Spoilt}
	}
	if v != nil {
		c.enter(v)
	}
	for _, sub := range b.Subs {
		c.subscribe(subscription{channelKind(sub.Kind), sub.Name})
	}
	if l.flush(c) {
		l.resume(c)
	}
}
