package eventloop

import (
	"slices"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/sys/handover"
)

// ConnState is a connection, or a relay's pair of connections, being handed over to the successor
// gateway.
type ConnState struct {
	handover.Message
	Files []int
	// Done, if not nil, is called once the successor counts the connection as in flight.
	Done func()
}

// Handover makes the listeners pass their connections to successor when Serve's context is done.
// Relays and idle clients are passed immediately, and busy clients after their current response.
// TLS connections stay until they close. successor must not block.
func (s *Server) Handover(successor func(ConnState)) { s.successor.Store(&successor) }

// Each calls f with the listener's name and sockets. The listener keeps ownership of the sockets.
func (ln *Listener) Each(f func(name string, files []int)) {
	files := make([]int, len(ln.fds))
	for i, fd := range ln.fds {
		files[i] = int(fd)
	}
	f(ln.name, files)
}

// handOverSite stops accepting on s and hands over its connections. The listening socket and its
// accept queue live on in the successor.
func (l *loop) handOverSite(s *site) {
	if l.sites[s.fd] != s {
		return
	}
	l.sendReplies() // before the socket is closed
	l.forgetSite(s)
	s.successor = *l.srv.successor.Load()
	l.eachOf(s, func(c *conn) {
		switch {
		case c.flow != nil:
			l.handOverFlow(c)
		case c.phase == readHead && !c.blocked() && len(c.in) <= handover.MaxBuffered:
			l.handOverConn(c, c.in)
		case c.phase == relaying:
			l.handOverRelay(c)
		case c.mux != nil:
			l.drainMux(c.mux)
		}
	})
	if s.flows != nil {
		s.successor(ConnState{Message: handover.Message{Kind: handover.Flows, Name: s.name, Socket: s.socket}})
	}
	l.siteDone(s)
}

// handOverConn hands over a client connection. data is input that was read but not consumed.
func (l *loop) handOverConn(c *conn, data []byte) {
	s := c.site
	b := ConnState{
		Message: handover.Message{Kind: handover.Client, Name: s.name, Client: c.client, In: slices.Clone(data)},
		Files:   []int{int(c.fd)},
	}
	l.unwatch(c)
	s.successor(b)
	l.connClosed(s) // last, because it may end Serve and the goroutine that sends b
}

// handOverRelay hands over both connections of a relay, unless too much data is buffered.
func (l *loop) handOverRelay(c *conn) {
	b, x, s := c.peer, c.x, c.site
	if x.orphan || !l.emptyPipe(c) || !l.emptyPipe(b) || len(c.out)+len(b.out) > handover.MaxBuffered {
		return
	}
	ep := x.ep
	q := ConnState{
		Message: handover.Message{
			Kind: handover.Relay, Name: s.name, Client: c.client, Replica: ep.Replica.ID, Addr: ep.Addr, Bare: x.tcp,
			Out: slices.Clone(c.out[c.outAt:]), ReplicaOut: slices.Clone(b.out[b.outAt:]), ClientEnded: c.eof, ReplicaEnded: b.eof,
		},
		Files: []int{int(c.fd), int(b.fd)}, Done: ep.Done,
	}
	x.back, x.ep = nil, nil // keep finish from closing or releasing them
	l.finish(x)
	l.drop(x)
	l.unwatch(b)
	l.unwatch(c)
	s.successor(q)
	l.connClosed(s)
}

// emptyPipe appends the contents of c's pipe to c.out. It reports false if there is too much.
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

// unwatch removes c from the loop and leaves its descriptor open for its next owner.
func (l *loop) unwatch(c *conn) {
	_ = unix.EpollCtl(l.epoll, unix.EPOLL_CTL_DEL, int(c.fd), nil)
	l.release(c)
}

// Adopt resumes a connection from the previous gateway. For a relay or flow, ep must already count
// it as in flight. If the listener is not being served yet, Adopt waits for it.
func (s *Server) Adopt(b ConnState, ep *upstream.Endpoint) {
	l := s.loops[int(s.adopted.Add(1))%len(s.loops)]
	if ln, ok := s.listeners.Load(b.Name); ok {
		ln := ln.(*Listener)
		<-ln.served
		if ln.udp { // a client's datagrams keep arriving on the same socket
			l = ln.loop(b.Socket)
		}
	}
	l.post(func() {
		at := l.siteFor(b)
		switch {
		case at != nil && b.Kind == handover.Flows:
			l.startReading(at)
		case at != nil && b.Kind == handover.Flow && ep != nil && len(b.Files) == 1:
			l.adoptFlow(b, at, ep)
		case at != nil && ep == nil && len(b.Files) == 1:
			l.adoptClient(b, at)
		case at != nil && ep != nil && len(b.Files) == 2:
			l.adoptRelay(b, at, ep)
		default: // the port is no longer open
			handover.CloseAll(b.Files)
			if ep != nil {
				ep.Done()
			}
		}
	})
}

func (l *loop) siteFor(b ConnState) *site {
	for _, s := range l.sites {
		if s.name == b.Name && (s.flows == nil || s.socket == b.Socket) {
			return s
		}
	}
	return nil
}

func (l *loop) adoptClient(b ConnState, at *site) {
	c := l.open(int32(b.Files[0]), readEvents)
	if c == nil {
		return
	}
	c.front, c.site, c.client, c.readable = true, at, b.Client, true
	at.conns++
	l.resumed(c)
	l.keep(c, b.In)
	l.setTimeout(c, l.srv.cfg.Limits.Idle)
	l.frontRead(c)
}

func (l *loop) adoptRelay(b ConnState, at *site, ep *upstream.Endpoint) {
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
	x.view, x.ep, x.last, x.tcp, x.started, x.status = l.srv.cfg.Set.View(), ep, ep, b.Bare, true, 101
	x.began = l.now - l.srv.cfg.Flows.Settle // it counts as a client already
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

// resumed counts a client connection or flow that the previous gateway admitted.
func (l *loop) resumed(c *conn) {
	l.srv.clients.Resume(c.client.Addr())
	c.counted = true
	if c.site.backend == nil {
		return
	}
	if backend := c.site.backend(); backend != nil {
		c.serviceClients = backend.Resume(c.client.Addr())
	}
}
