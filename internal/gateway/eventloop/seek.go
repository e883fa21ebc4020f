package eventloop

import (
	"bytes"
	"context"
	"slices"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/gateway/affinity"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/sys/epoll"
)

// A flow of a session leads to the replica that the session belongs to, any other to one that is ready. While that is looked for,
// what the client sends is kept.

// seek is the search for the replica that a flow is to lead to.
type seek struct {
	site *site
	from epoll.Peer
	key  flowKey
	kept [][]byte // datagrams, the oldest
	size int
	end  context.CancelCauseFunc
}

// keptBytes is how much is kept of what a client sends while its flow has no replica: what package upstream counts for each that waits.
const keptBytes = 16 << 10

// keep keeps a copy of a datagram, if there is room.
func (k *seek) keep(datagram []byte) {
	if n := len(datagram); n > 0 && k.size+n <= keptBytes {
		k.kept = append(k.kept, bytes.Clone(datagram))
		k.size += n
	}
}

// learn takes over how s' datagrams name sessions now.
func (s *site) learn() {
	if s.flows == nil {
		return
	}
	s.by = holdfast.SessionName{}
	if b := s.backend(); b != nil && b.Desc().Sessions != nil {
		s.by = b.Desc().Sessions.By
	}
}

// giveUpSeeks ends the searches for replicas of s' flows.
func (s *site) giveUpSeeks() {
	for _, k := range s.seeks {
		k.end(nil)
	}
}

// forwardNamed passes on what is from one client by the sessions that its datagrams name.
func (l *loop) forwardNamed(s *site, i, end int) {
	for i < end {
		token, one := l.tokenOf(s, i)
		if !one { // the kernel has put datagrams of several sessions together
			l.forwardEach(s, i)
			i++
			continue
		}
		j := i + 1
		for j < end {
			if next, one := l.tokenOf(s, j); !one || !bytes.Equal(next, token) {
				break
			}
			j++
		}
		l.forward(s, i, j, token)
		i = j
	}
}

// tokenOf returns the token of what is in slot i, unless the datagrams there have different ones.
func (l *loop) tokenOf(s *site, i int) (token []byte, one bool) {
	first := true
	for d := range l.fromClients.Datagrams(i, i+1) {
		next := s.by.Token.In(d)
		if !first && !bytes.Equal(next, token) {
			return nil, false
		}
		token, first = next, false
	}
	return token, true
}

// forwardEach is forward for each of the datagrams in slot i by itself. What a replica refuses is lost.
func (l *loop) forwardEach(s *site, i int) {
	for d := range l.fromClients.Datagrams(i, i+1) {
		c, k := l.flowOf(s, l.fromClients.Peer(i), s.by.Token.In(d))
		switch {
		case k != nil:
			k.keep(d)
		case c != nil:
			l.sendDatagram(c, d)
		}
	}
}

// sendDatagram sends one that was kept, or came with those of another session, on c.
func (l *loop) sendDatagram(c *conn, d []byte) {
	c.ep.Traffic.Bytes(int64(len(d)), 0)
	if c.flow.prefix != nil {
		d = slices.Concat(c.flow.prefix, d)
	}
	_, _ = epoll.Send(c.fd, d) // what does not fit into the socket is lost
	l.stir(c)
}

// sessionOf returns what a flow asks for, and whom about its session; named is false when the flow is of none. The affinity is nil
// then, and when sessions cannot be reached now.
func (l *loop) sessionOf(s *site, key flowKey, backend *upstream.Backend) (a *affinity.Affinity, r affinity.Request, named bool) {
	r = affinity.Request{
		Backends: []*upstream.Backend{backend},
		Want:     upstream.Want{Client: key.client.Addr(), Deadline: l.now + backend.HoldFor(l.srv.cfg.Limits.HoldFor), Flow: true},
	}
	if !s.by.Flow && key.token == "" {
		return nil, r, false
	}
	desc := backend.Desc()
	if a = l.srv.cfg.Affinity(desc.App, desc.Service); a != nil {
		r.Session = a.DatagramName(key.client, key.token)
	}
	return a, r, true
}

// seatFlow chooses the replica of a new flow: its session's, or any; it may have to look, or to wait, for one.
func (l *loop) seatFlow(s *site, from *epoll.Peer, key flowKey, backend *upstream.Backend) (*affinity.Seat, *seek) {
	a, r, named := l.sessionOf(s, key, backend)
	if a != nil {
		if seat := a.Known(r); seat != nil {
			return seat, nil
		}
		if a.Owned(r.Session) {
			return nil, l.seekFlow(s, from, key, backend, a, r)
		}
	}
	if !named || a != nil {
		if ep := backend.Pick(l.rand(), l.now, nil); ep != nil {
			return &affinity.Seat{Endpoint: ep}, nil
		}
		if backend.Desc().Idle == "" {
			return nil, l.seekFlow(s, from, key, backend, a, r)
		}
	}
	backend.Refused.Add(1)
	return nil, nil
}

// seekFlow looks for the owner of a flow's session, or makes a replica its owner; for a flow of no owned session it waits for a
// replica. It returns nil when too many wait.
func (l *loop) seekFlow(
	s *site, from *epoll.Peer, key flowKey, backend *upstream.Backend, a *affinity.Affinity, r affinity.Request,
) *seek {
	ctx, end := context.WithCancelCause(context.Background())
	aside := &upstream.Waiter{Client: r.Client, Bytes: keptBytes, Flow: true, Wake: func() { end(upstream.ErrHoldFull) }}
	if a != nil { // else Wait counts it
		if err := backend.Aside(aside); err != nil {
			end(err)
			backend.Refused.Add(1)
			return nil
		}
	}
	k := &seek{site: s, from: *from, key: key, end: end}
	s.seeks[key] = k
	go func() {
		seat, err := acquire(ctx, a, r)
		backend.Back(aside)
		end(nil)
		if err != nil && a != nil {
			backend.Refused.Add(1)
		}
		l.post(func() { l.sought(k, backend, seat, err) })
	}()
	return k
}

// acquire is a's Acquire, or waits for any replica where a is nil.
func acquire(ctx context.Context, a *affinity.Affinity, r affinity.Request) (*affinity.Seat, error) {
	if a != nil {
		return a.Acquire(ctx, r)
	}
	ep, err := r.Backends[0].Wait(ctx, r.Want)
	if err != nil {
		return nil, err
	}
	return &affinity.Seat{Endpoint: ep}, nil
}

// sought makes the flow that k was for, or confirms the one that there is.
func (l *loop) sought(k *seek, backend *upstream.Backend, seat *affinity.Seat, err error) {
	s := k.site
	delete(s.seeks, k.key)
	if err != nil {
		return
	}
	if s.closing || s.heir != nil {
		giveUp(seat)
		return
	}
	c := s.flows[k.key]
	switch {
	case seat.Taken(): // while the loop was at something else
		giveUp(seat)
		if a, r, _ := l.sessionOf(s, k.key, backend); a != nil {
			if again := l.seekFlow(s, &k.from, k.key, backend, a, r); again != nil {
				again.kept, again.size = k.kept, k.size
			}
		}
		return
	case c != nil && c.ep == seat.Endpoint:
		seat.Done() // c counts already
		l.sitFlow(c, seat)
		return
	case c != nil:
		l.moveFlow(c)
	}
	if c = l.openFlow(s, &k.from, k.key, backend, seat); c == nil {
		return
	}
	for _, d := range k.kept {
		l.sendDatagram(c, d)
	}
}

// belongs reports whether c's replica is the one that c's session belongs to, as far as is known here. Whose it is is asked again
// when the table has changed, and before the store forgets the session.
func (l *loop) belongs(c *conn) bool {
	f := c.flow
	if f.seat.Lost().Err() != nil {
		return false
	}
	view := l.srv.cfg.Set.View()
	return f.view == view && l.now < f.again || l.reseat(c, view)
}

// reseatAgain is how long a flow stays where it is while it is not known whose its session is.
const reseatAgain = time.Second

// reseat is belongs for a flow of which it is to be asked.
func (l *loop) reseat(c *conn, view *upstream.View) bool {
	s, f := c.site, c.flow
	f.view, f.again = view, l.now+reseatAgain
	backend := s.backend()
	if backend == nil {
		return true
	}
	a, r, _ := l.sessionOf(s, c.flowKey(), backend)
	if a == nil {
		return true
	}
	seat := a.Known(r)
	switch {
	case seat == nil:
		if a.Owned(r.Session) && s.seeks[c.flowKey()] == nil {
			l.seekFlow(s, &f.to, c.flowKey(), backend, a, r)
		}
		return true
	case seat.Endpoint != c.ep:
		giveUp(seat)
		return false
	}
	seat.Done() // c counts already
	l.sitFlow(c, seat)
	return true
}

// sitFlow notes that c leads to the replica that its session belongs to.
func (l *loop) sitFlow(c *conn, seat *affinity.Seat) {
	f := c.flow
	f.leave()
	f.seat, f.view, f.again = seat, l.srv.cfg.Set.View(), never
}

// leave ends a flow's part in its session.
func (f *flow) leave() {
	f.seat.Leave()
	f.seat = nil
}
