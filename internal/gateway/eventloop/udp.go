package eventloop

import (
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/gateway/affinity"
	"github.com/holdfast/holdfast/internal/gateway/proxyproto"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/sys/epoll"
	"github.com/holdfast/holdfast/internal/sys/handover"
)

// Flows bound what UDP keeps. Zero fields take their defaults.
type Flows struct {
	Idle   time.Duration // a flow ends when nothing came either way for that long; 60 s
	Linger time.Duration // a flow that moved still takes replies of its old replica for that long; 1 s
	Most   int           // at a time, over all ports; 65,536
}

// unansweredPart is the part of Idle that a flow has whose replica has not answered yet: whoever makes up addresses shall not
// fill the table for long.
const unansweredPart = 4

func (f Flows) withDefaults() Flows {
	if f.Idle == 0 {
		f.Idle = time.Minute
	}
	if f.Linger == 0 {
		f.Linger = time.Second
	}
	if f.Most == 0 {
		f.Most = 65536
	}
	return f
}

// Flows returns how many flows there are, and how many were not made because there were as many as may be.
func (s *Server) Flows() (open int, refused uint64) {
	return int(s.flows.Load()), s.refusedFlows.Load()
}

// flow is one client address's way to one replica, by a socket of its own, which the replica knows the client by. All datagrams
// of the address, and of one session where they name any, go to that replica, and to another as soon as it is not ready any more
// or the session is another's. While no replica is ready, or the session's owner is looked for, what the client sends is kept.
type flow struct {
	to       epoll.Peer
	token    string
	answered bool
	moved    bool   // its client has another by now
	prefix   []byte // of each datagram: whom it is from

	// Of a session.
	seat  *affinity.Seat // at its owner; nil: that is not known, or there is none
	view  *upstream.View // by which the replica was the right one
	again time.Duration  // when that is to be asked again
}

// flowKey tells the flows of a port apart.
type flowKey struct {
	client netip.AddrPort
	token  string // bytes of the datagram that name its session; "": none do
}

func (c *conn) flowKey() flowKey { return flowKey{c.client, c.flow.token} }

// readDatagrams passes on a batch of what clients sent to s.
func (l *loop) readDatagrams(s *site) {
	n, errno := l.fromClients.Receive(s.fd, 0)
	if errno != 0 {
		return
	}
	for i := 0; i < n; {
		end := l.fromClients.Run(i, n)
		if s.by.Token.Bytes > 0 {
			l.forwardNamed(s, i, end)
		} else {
			l.forward(s, i, end, nil)
		}
		i = end
	}
}

// forward sends what is from one client, and of one session, to its replica, or to another when that one is not there.
func (l *loop) forward(s *site, i, end int, token []byte) {
	for range 2 {
		c, k := l.flowOf(s, l.fromClients.Peer(i), token)
		if k != nil {
			for d := range l.fromClients.Datagrams(i, end) {
				k.keep(d)
			}
		}
		if c == nil {
			return
		}
		c.ep.Traffic.Bytes(int64(l.fromClients.Size(i, end)), 0)
		var errno error
		if c.flow.prefix != nil {
			i, errno = l.fromClients.SendPrefixed(c.fd, i, end, c.flow.prefix)
		} else {
			i, errno = l.fromClients.Send(c.fd, i, end, true)
		}
		if errno != unix.ECONNREFUSED {
			l.stir(c)
			return
		}
		c.ep.Refused(l.now)
		l.endFlow(c)
	}
}

// flowOf returns the flow of a client, made or moved as needed, or the search for the replica that it is to lead to; neither when
// none will come or there are too many.
func (l *loop) flowOf(s *site, from *epoll.Peer, token []byte) (*conn, *seek) {
	client := from.Addr()
	if c := s.flows[flowKey{client, string(token)}]; c != nil {
		if c.ep.Replica.Ready() && (!s.by.OfDatagrams() || l.belongs(c)) {
			return c, nil
		}
		l.moveFlow(c)
	}
	if k := s.seeks[flowKey{client, string(token)}]; k != nil {
		return nil, k
	}
	backend := s.backend()
	if backend == nil {
		return nil, nil
	}
	if l.srv.flows.Load() >= int64(l.srv.cfg.Flows.Most) {
		l.srv.refusedFlows.Add(1)
		return nil, nil
	}
	key := flowKey{client, string(token)}
	seat, k := l.seatFlow(s, from, key, backend)
	if seat == nil {
		return nil, k
	}
	return l.openFlow(s, from, key, backend, seat), nil
}

// openFlow opens a client's way to seat's replica; nil when the client has too many or there is no way.
func (l *loop) openFlow(s *site, from *epoll.Peer, key flowKey, backend *upstream.Backend, seat *affinity.Seat) *conn {
	client := key.client.Addr()
	if l.srv.clients.Enter(client) {
		if among, ok := backend.Enter(client); ok {
			if c := l.connectFlow(s, from, key, seat); c != nil {
				c.counted, c.among = true, among
				return c
			}
			seat.Refused(l.now)
			among.Leave(client)
		}
		l.srv.clients.Leave(client)
	}
	giveUp(seat)
	return nil
}

func (l *loop) connectFlow(s *site, from *epoll.Peer, key flowKey, seat *affinity.Seat) *conn {
	var client netip.Addr
	if seat.Near() {
		client = key.client.Addr()
	}
	fd, err := epoll.ConnectDatagrams(seat.Addr, client)
	if err != nil {
		return nil
	}
	c := l.addFlow(s, fd, from, key.token, seat.Endpoint)
	if c != nil {
		l.sitFlow(c, seat)
	}
	return c
}

// addFlow makes fd, a socket that sends to ep, the way of a client; nil when the loop cannot watch it.
func (l *loop) addFlow(s *site, fd int32, from *epoll.Peer, token string, ep *upstream.Endpoint) *conn {
	c := l.open(fd, unix.EPOLLIN)
	if c == nil {
		return nil
	}
	c.phase, c.site, c.client, c.ep, c.flow = flowing, s, from.Addr(), ep, &flow{to: *from, token: token}
	if s.by.Flow && ep.ProxyProtocol == proxyproto.V2 {
		to := localOf(s.fd)
		if local := from.Local(); local.IsValid() {
			to = netip.AddrPortFrom(local, to.Port())
		}
		c.flow.prefix = proxyproto.AppendDatagram(nil, c.client, to)
	}
	s.flows[c.flowKey()] = c
	s.conns++
	l.srv.flows.Add(1)
	l.stir(c)
	return c
}

// stir puts off the end of a flow that something came on.
func (l *loop) stir(c *conn) {
	idle := l.srv.cfg.Flows.Idle
	switch {
	case c.flow.moved:
		return
	case !c.flow.answered:
		idle /= unansweredPart
	}
	l.due(c, idle)
}

// readReplies takes what c's replica says to its client, for sendReplies.
func (l *loop) readReplies(c *conn) {
	if l.replies == epoll.BatchSize || l.repliesOf != c.site {
		l.sendReplies()
		l.repliesOf = c.site
	}
	at := l.replies
	n, errno := l.toClients.Receive(c.fd, at)
	switch {
	case errno == unix.ECONNREFUSED: // the replica has no such port any more: the next datagram opens another flow
		c.ep.Refused(l.now)
		l.endFlow(c)
		return
	case errno != 0:
		return
	}
	l.replies += n
	l.toClients.Address(at, l.replies, &c.flow.to)
	c.ep.Traffic.Bytes(0, int64(l.toClients.Size(at, l.replies)))
	c.flow.answered = true
	l.stir(c)
}

// sendReplies sends what replicas said to clients of one port, in one call.
func (l *loop) sendReplies() {
	if l.replies > 0 {
		_, _ = l.toClients.Send(l.repliesOf.fd, 0, l.replies, false) // what does not fit into the socket is lost
		l.replies = 0
	}
}

// reroute follows a change of the table. A flow that moves is opened again by its client's next datagram.
func (l *loop) reroute(c *conn) {
	switch {
	case c.ep.Replica.Gone().Err() != nil:
		l.endFlow(c)
	case !c.ep.Replica.Ready():
		l.moveFlow(c)
	}
}

// moveFlow makes room for another flow of c's client; late replies still come by this one.
func (l *loop) moveFlow(c *conn) {
	if !c.flow.moved {
		c.flow.moved = true
		delete(c.site.flows, c.flowKey())
		c.flow.leave()
		l.due(c, l.srv.cfg.Flows.Linger)
	}
}

func (l *loop) endFlow(c *conn) {
	ep := c.ep
	s := l.forgetFlow(c, l.close)
	ep.Done()
	l.left(s)
}

// forgetFlow takes c out of all counts but its replica's.
func (l *loop) forgetFlow(c *conn, forget func(*conn)) *site {
	s := c.site
	c.flow.leave()
	if s.flows[c.flowKey()] == c {
		delete(s.flows, c.flowKey())
	}
	l.srv.flows.Add(-1)
	forget(c)
	return s
}

// bequeathFlow leaves c to the heir: its replica goes on knowing the client.
func (l *loop) bequeathFlow(c *conn) {
	if c.flow.moved {
		l.endFlow(c) // there is no socket to answer by any more
		return
	}
	ep := c.ep
	b := Bequest{
		Message: handover.Message{
			Kind: handover.Flow, Name: c.site.name, Socket: c.site.socket, Client: c.client, To: c.flow.to.Local(), Token: []byte(c.flow.token),
			Replica: ep.Replica.ID, Addr: ep.Addr,
		},
		Files: []int{int(c.fd)}, Done: ep.Done,
	}
	s := l.forgetFlow(c, l.unwatch)
	s.heir(b)
	l.left(s)
}

// hearWithin is how long an inherited socket is not read unless the former gateway says before that all its flows have come. A
// client whose flow is still on its way would get another.
const hearWithin = 2 * time.Second

// hear begins to read an inherited socket.
func (l *loop) hear(s *site) {
	if l.sites[s.fd] == s && !s.heard {
		s.heard = true
		l.watchSite(s)
	}
}

func (l *loop) adoptFlow(b Bequest, s *site, ep *upstream.Endpoint) {
	if s.flows[flowKey{b.Client, string(b.Token)}] != nil { // it came too late
		handover.CloseAll(b.Files)
		ep.Done()
		return
	}
	peer := epoll.PeerAt(b.Client, b.To)
	c := l.addFlow(s, int32(b.Files[0]), &peer, string(b.Token), ep)
	if c == nil {
		ep.Done()
		return
	}
	l.resumed(c)
}
