package eventloop

import (
	"cmp"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/gateway/affinity"
	"github.com/holdfast/holdfast/internal/gateway/proxyproto"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/sys/epoll"
	"github.com/holdfast/holdfast/internal/sys/handover"
)

// Flows limits UDP flow state. Zero fields take their defaults.
type Flows struct {
	Idle   time.Duration // timeout without traffic in either direction; 60 s
	Linger time.Duration // how long a moved flow still relays replies from its old replica; 1 s
	Settle time.Duration // how long after its first reply a flow is more than a single query; 1 s
	Quiet  time.Duration // silence after which a settled flow's client has left, for draining and occupancy; 10 s
	Max    int           // concurrent flows over all ports; 65,536
}

// unansweredPart divides Idle for flows whose replica has not replied yet, so that spoofed
// addresses cannot fill the table for long.
const unansweredPart = 4

func (f Flows) withDefaults() Flows {
	f.Idle, f.Linger, f.Max = cmp.Or(f.Idle, time.Minute), cmp.Or(f.Linger, time.Second), cmp.Or(f.Max, 65536)
	f.Settle, f.Quiet = cmp.Or(f.Settle, time.Second), min(cmp.Or(f.Quiet, 10*time.Second), f.Idle)
	return f
}

// Flows returns the number of open flows and the number refused because of the flow limit.
func (s *Server) Flows() (open int, refused uint64) {
	return int(s.flows.Load()), s.refusedFlows.Load()
}

// flow connects one client address to one replica through a dedicated socket, by which the replica
// identifies the client. All datagrams from the address go to that replica, or all of one session
// if datagrams carry a session token. The flow moves when the replica is no longer ready or no
// longer owns the session, except that it may stay on a draining replica. The client's datagrams
// are buffered while no replica is ready or the owner is being looked up.
type flow struct {
	to                 epoll.Peer
	token              string
	answered           bool
	settled            bool          // it had traffic Flows.Settle after its first reply
	firstReply, active time.Duration // active is the time of the last datagram in either direction
	moved              bool          // the client has a newer flow
	released           bool          // it no longer counts as in flight
	prefix             []byte        // PROXY protocol header prepended to each datagram

	// Session state.
	assignment *affinity.Assignment // the assignment to the owner; nil if unknown or there is none
	view       *upstream.View       // the view in which the replica was last confirmed
	again      time.Duration        // when to confirm it again
}

// flowKey identifies a flow within a port.
type flowKey struct {
	client netip.AddrPort
	token  string // the datagram's session token, or ""
}

func (c *conn) flowKey() flowKey { return flowKey{c.client, c.flow.token} }

// stays reports whether c is a flow to a draining replica that keeps it. A client that has never had a reply, as with syslog, loses
// nothing by moving.
func (c *conn) stays() bool { return c.flow.answered && c.ep.Replica.KeepsFlows() }

// readDatagrams forwards a batch of the datagrams that clients sent to s.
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

// forward sends datagrams of one client and session to their replica. If the replica refuses them,
// it tries one more.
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
		if errno != unix.ECONNREFUSED { //nolint:errorlint // hot path; the error is never wrapped
			l.touchFlow(c)
			return
		}
		c.ep.Refused(l.now)
		l.endFlow(c)
	}
}

// flowOf returns a client's flow, creating or moving it as needed, or else the pending lookup of
// its replica. Both are nil if no replica is expected or a limit is reached.
func (l *loop) flowOf(s *site, from *epoll.Peer, token []byte) (*conn, *lookup) {
	client := from.Addr()
	if c := s.flows[flowKey{client, string(token)}]; c != nil {
		if c.ep.Replica.Ready() && (!s.by.OfDatagrams() || l.belongs(c)) || c.stays() {
			return c, nil
		}
		l.moveFlow(c)
	}
	if k := s.lookups[flowKey{client, string(token)}]; k != nil {
		return nil, k
	}
	backend := s.backend()
	if backend == nil {
		return nil, nil
	}
	if l.srv.flows.Load() >= int64(l.srv.cfg.Flows.Max) {
		l.srv.refusedFlows.Add(1)
		return nil, nil
	}
	key := flowKey{client, string(token)}
	assignment, k := l.assignFlow(s, from, key, backend)
	if assignment == nil {
		return nil, k
	}
	return l.openFlow(s, from, key, backend, assignment), nil
}

// openFlow opens a flow to the assigned replica. It returns nil if the client is over its limit or
// connecting fails.
func (l *loop) openFlow(s *site, from *epoll.Peer, key flowKey, backend *upstream.Backend, assignment *affinity.Assignment) *conn {
	client := key.client.Addr()
	if l.srv.clients.Enter(client) {
		if among, ok := backend.Enter(client); ok {
			if c := l.connectFlow(s, from, key, assignment); c != nil {
				c.counted, c.serviceClients = true, among
				return c
			}
			assignment.Refused(l.now)
			among.Leave(client)
		}
		l.srv.clients.Leave(client)
	}
	releaseAssignment(assignment)
	return nil
}

func (l *loop) connectFlow(s *site, from *epoll.Peer, key flowKey, assignment *affinity.Assignment) *conn {
	fd, err := epoll.ConnectDatagrams(assignment.Addr, origin(key.client, assignment.Endpoint))
	if err != nil {
		return nil
	}
	c := l.addFlow(s, fd, from, key.token, assignment.Endpoint)
	if c != nil {
		l.bindFlow(c, assignment)
	}
	return c
}

// addFlow registers fd, a socket connected to ep, as a client's flow. It returns nil if the loop
// cannot watch fd.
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
	l.touchFlow(c)
	return c
}

// touchFlow records that a flow had traffic.
func (l *loop) touchFlow(c *conn) {
	f := c.flow
	f.active, f.settled = l.now, f.settled || f.answered && l.now-f.firstReply >= l.srv.cfg.Flows.Settle
	l.scheduleFlow(c)
}

// scheduleFlow sets a flow's idle deadline. A drain should not wait long for a client that has left.
func (l *loop) scheduleFlow(c *conn) {
	f, limits := c.flow, &l.srv.cfg.Flows
	idle := limits.Idle
	switch stays := c.stays(); {
	case f.moved:
		return
	case !f.answered:
		idle /= unansweredPart
	case stays && f.settled:
		idle = limits.Quiet
	case stays:
		idle = min(2*limits.Settle, limits.Quiet)
	}
	l.setTimeout(c, f.active+idle-l.now)
}

// readReplies reads the replies of c's replica and queues them for sendReplies.
func (l *loop) readReplies(c *conn) {
	if l.replies == epoll.BatchSize || l.repliesOf != c.site {
		l.sendReplies()
		l.repliesOf = c.site
	}
	at := l.replies
	n, errno := l.toClients.Receive(c.fd, at)
	switch {
	case errno == unix.ECONNREFUSED: // the replica closed the port; the next datagram opens a new flow
		c.ep.Refused(l.now)
		l.endFlow(c)
		return
	case errno != 0:
		return
	}
	l.replies += n
	l.toClients.Address(at, l.replies, &c.flow.to)
	c.ep.Traffic.Bytes(0, int64(l.toClients.Size(at, l.replies)))
	if f := c.flow; !f.answered {
		f.answered, f.firstReply = true, l.now
	}
	l.touchFlow(c)
}

// sendReplies sends the queued replies of one port in one system call.
func (l *loop) sendReplies() {
	if l.replies > 0 {
		_, _ = l.toClients.Send(l.repliesOf.fd, 0, l.replies, false) // dropped if the socket buffer is full
		l.replies = 0
	}
}

// reroute reacts to a table change. A moved flow is reopened by the client's next datagram.
func (l *loop) reroute(c *conn) {
	switch {
	case c.ep.Replica.Gone().Err() != nil:
		l.endFlow(c)
	case c.stays():
		l.scheduleFlow(c)
	case !c.ep.Replica.Ready():
		l.moveFlow(c)
	}
}

// moveFlow retires c so that its client can get a new flow. c still relays late replies.
func (l *loop) moveFlow(c *conn) {
	if !c.flow.moved {
		c.flow.moved = true
		delete(c.site.flows, c.flowKey())
		c.flow.leave()
		l.setTimeout(c, l.srv.cfg.Flows.Linger)
	}
}

// expireFlow handles a flow's timeout. A player's flow to a replica that is about to stop stays open a while longer, without delaying
// the stop, so that the server can say goodbye.
func (l *loop) expireFlow(c *conn) {
	if f := c.flow; f.moved && f.settled && !f.released && c.ep.Replica.KeepsClients {
		f.released = true
		c.ep.Done()
		l.setTimeout(c, l.srv.cfg.Flows.Quiet)
		return
	}
	l.endFlow(c)
}

func (l *loop) endFlow(c *conn) {
	ep, released := c.ep, c.flow.released
	s := l.forgetFlow(c, l.close)
	if !released {
		ep.Done()
	}
	l.connClosed(s)
}

// forgetFlow removes c from all counts except its replica's in-flight count.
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

// handOverFlow hands c over to the successor. The socket is kept, so the replica still recognizes
// the client.
func (l *loop) handOverFlow(c *conn) {
	if c.flow.moved {
		l.endFlow(c) // no socket is left to send its replies on
		return
	}
	ep := c.ep
	b := ConnState{
		Message: handover.Message{
			Kind: handover.Flow, Name: c.site.name, Socket: c.site.socket, Client: c.client, To: c.flow.to.Local(), Token: []byte(c.flow.token),
			Replica: ep.Replica.ID, Addr: ep.Addr,
		},
		Files: []int{int(c.fd)}, Done: ep.Done,
	}
	s := l.forgetFlow(c, l.unwatch)
	s.successor(b)
	l.connClosed(s)
}

// flowHandoverTimeout is how long an inherited UDP socket stays unread, unless the previous gateway
// reports earlier that all flows were sent. Reading sooner would give a second flow to a client
// whose flow is still in transit.
const flowHandoverTimeout = 2 * time.Second

// startReading starts reading an inherited socket.
func (l *loop) startReading(s *site) {
	if l.sites[s.fd] == s && !s.watched {
		s.watched = true
		l.watchSite(s)
	}
}

func (l *loop) adoptFlow(b ConnState, s *site, ep *upstream.Endpoint) {
	if s.flows[flowKey{b.Client, string(b.Token)}] != nil { // the client already has a new flow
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
	c.flow.answered, c.flow.settled = true, true // unknown, and this keeps a client on its replica
	l.resumed(c)
	l.reroute(c)
}
