package eventloop

import (
	"slices"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/sys/handover"
)

// Bequest is a connection, or the pair of a relay, on its way to the gateway that takes this one's place.
type Bequest struct {
	handover.Message
	Files []int
	// Done is called when the next gateway counts it; nil: nobody counts.
	Done func()
}

// Bequeath has the server's listeners, when Serve's context ends, leave to heir what can be left: clients between two
// requests, at once and whenever a request is answered, and relays. Secured connections stay until they end. heir must not
// block.
func (s *Server) Bequeath(heir func(Bequest)) { s.heir.Store(&heir) }

// Each calls f with the name and the sockets of a listener, which stay the listener's.
func (ln *Listener) Each(f func(name string, files []int)) {
	files := make([]int, len(ln.fds))
	for i, fd := range ln.fds {
		files[i] = int(fd)
	}
	f(ln.name, files)
}

// bequeathSite stops accepting on s, whose socket lives on in the next gateway with all who wait there, and leaves its
// connections.
func (l *loop) bequeathSite(s *site) {
	if l.sites[s.fd] != s {
		return
	}
	l.sendReplies() // while s' socket is there
	l.forgetSite(s)
	s.heir = *l.srv.heir.Load()
	l.eachOf(s, func(c *conn) {
		switch {
		case c.flow != nil:
			l.bequeathFlow(c)
		case c.phase == readHead && !c.blocked() && len(c.in) <= handover.MaxBuffered:
			l.bequeath(c, c.in)
		case c.phase == relaying:
			l.bequeathRelay(c)
		case c.mux != nil:
			l.drainMux(c.mux)
		}
	})
	if s.flows != nil {
		s.heir(Bequest{Message: handover.Message{Kind: handover.Flows, Name: s.name, Socket: s.socket}})
	}
	l.siteDone(s)
}

// bequeath leaves a client's connection, of which data was read and not used.
func (l *loop) bequeath(c *conn, data []byte) {
	s := c.site
	b := Bequest{
		Message: handover.Message{Kind: handover.Client, Name: s.name, Client: c.client, In: slices.Clone(data)},
		Files:   []int{int(c.fd)},
	}
	l.unwatch(c)
	s.heir(b)
	l.left(s) // the last one ends Serve, and whoever sends b with it
}

// bequeathRelay leaves both connections of a relay, unless too much of it is here.
func (l *loop) bequeathRelay(c *conn) {
	b, x, s := c.peer, c.x, c.site
	if x.orphan || !l.emptyPipe(c) || !l.emptyPipe(b) || len(c.out)+len(b.out) > handover.MaxBuffered {
		return
	}
	ep := x.ep
	q := Bequest{
		Message: handover.Message{
			Kind: handover.Relay, Name: s.name, Client: c.client, Replica: ep.Replica.ID, Addr: ep.Addr, Bare: x.bare,
			Out: slices.Clone(c.out[c.outAt:]), ReplicaOut: slices.Clone(b.out[b.outAt:]), ClientEnded: c.eof, ReplicaEnded: b.eof,
		},
		Files: []int{int(c.fd), int(b.fd)}, Done: ep.Done,
	}
	x.back, x.ep = nil, nil // neither closed nor done: they go on
	l.finish(x)
	l.drop(x)
	l.unwatch(b)
	l.unwatch(c)
	s.heir(q)
	l.left(s)
}

// emptyPipe moves what is in c's pipe behind what is to be written to c. It reports false when that is too much.
func (l *loop) emptyPipe(c *conn) bool {
	p := c.pipe
	if p == nil || p.size == 0 {
		return true
	}
	if p.size > handover.MaxBuffered {
		return false
	}
	rest := make([]byte, p.size)
	n, err := unix.Read(int(p.from), rest)
	if n > 0 {
		c.out = append(c.out, rest[:n]...)
		p.size -= n
	}
	return err == nil && p.size == 0
}

// unwatch forgets c and leaves its file open for another process.
func (l *loop) unwatch(c *conn) {
	_ = unix.EpollCtl(l.epoll, unix.EPOLL_CTL_DEL, int(c.fd), nil)
	l.release(c)
}

// Adopt goes on with what a former gateway left. ep, for a relay or flow, counts it already. It waits for a listener that is about
// to be served.
func (s *Server) Adopt(b Bequest, ep *upstream.Endpoint) {
	l := s.loops[int(s.adopted.Add(1))%len(s.loops)]
	if ln, ok := s.listeners.Load(b.Name); ok {
		ln := ln.(*Listener)
		<-ln.served
		if ln.udp { // a client's datagrams come in where they did
			l = ln.loop(b.Socket)
		}
	}
	l.post(func() {
		at := l.siteFor(b)
		switch {
		case at != nil && b.Kind == handover.Flows:
			l.hear(at)
		case at != nil && b.Kind == handover.Flow && ep != nil && len(b.Files) == 1:
			l.adoptFlow(b, at, ep)
		case at != nil && ep == nil && len(b.Files) == 1:
			l.adoptClient(b, at)
		case at != nil && ep != nil && len(b.Files) == 2:
			l.adoptRelay(b, at, ep)
		default: // a port that is not open any more
			handover.CloseAll(b.Files)
			if ep != nil {
				ep.Done()
			}
		}
	})
}

func (l *loop) siteFor(b Bequest) *site {
	for _, s := range l.sites {
		if s.name == b.Name && (s.flows == nil || s.socket == b.Socket) {
			return s
		}
	}
	return nil
}

func (l *loop) adoptClient(b Bequest, at *site) {
	c := l.open(int32(b.Files[0]), readEvents)
	if c == nil {
		return
	}
	c.front, c.site, c.client, c.readable = true, at, b.Client, true
	at.conns++
	l.resumed(c)
	l.keep(c, b.In)
	l.due(c, l.srv.cfg.Limits.Idle)
	l.frontRead(c)
}

func (l *loop) adoptRelay(b Bequest, at *site, ep *upstream.Endpoint) {
	c := l.open(int32(b.Files[0]), readEvents)
	if c == nil {
		unix.Close(b.Files[1])
		ep.Done()
		return
	}
	c.front, c.site, c.client = true, at, b.Client
	at.conns++
	l.resumed(c)
	x := l.newExchange(c)
	x.view, x.ep, x.last, x.bare, x.started, x.status = l.srv.cfg.Set.View(), ep, ep, b.Bare, true, 101
	back := l.open(int32(b.Files[1]), readEvents)
	if back == nil {
		l.abort(c)
		return
	}
	l.attach(x, back)
	c.readable, back.readable, c.eof, back.eof = true, true, b.ClientEnded, b.ReplicaEnded
	if len(b.ReplicaOut) > 0 && !l.write(back, b.ReplicaOut) {
		l.abort(c)
		return
	}
	l.startRelay(x, b.Out, nil)
}

// resumed counts a client's connection or flow that a former gateway has let in.
func (l *loop) resumed(c *conn) {
	l.srv.clients.Resume(c.client.Addr())
	c.counted = true
	if c.site.backend == nil {
		return
	}
	if backend := c.site.backend(); backend != nil {
		c.among = backend.Resume(c.client.Addr())
	}
}
