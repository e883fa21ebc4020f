package eventloop

import (
	"bytes"
	"context"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/affinity"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/sys/epoll"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// A flow with a session goes to the session's replica; any other flow goes to a ready replica. The
// client's datagrams are buffered while the replica is looked up.

// lookup is a pending search for a flow's replica.
type lookup struct {
	site *site
	from epoll.Peer
	key  flowKey
	kept [][]byte // buffered datagrams; the oldest are kept
	size int
	end  context.CancelCauseFunc
}

// keptBytes limits the data buffered for a flow without a replica. It equals the minimum that
// package upstream charges per waiter.
const keptBytes = 16 << 10

// keep buffers a copy of datagram if there is room.
func (k *lookup) keep(datagram []byte) {
	if n := len(datagram); n > 0 && k.size+n <= keptBytes {
		k.kept = append(k.kept, bytes.Clone(datagram))
		k.size += n
	}
}

// refreshSessionName updates s.by from the current backend.
func (s *site) refreshSessionName() {
	if s.flows == nil {
		return
	}
	s.by = holdfast.SessionName{}
	if b := s.backend(); b != nil && b.Desc().Sessions != nil {
		s.by = b.Desc().Sessions.By
	}
}

// cancelLookups cancels the pending lookups of s.
func (s *site) cancelLookups() {
	for _, k := range s.lookups {
		k.end(nil)
	}
}

// forwardNamed forwards one client's datagrams, grouped by session token.
func (l *loop) forwardNamed(s *site, i, end int) {
	for i < end {
		token, one := l.tokenOf(s, i)
		if !one { // the kernel coalesced datagrams of several sessions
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

// tokenOf returns the session token of the datagrams in slot i. one is false if their tokens
// differ.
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

// forwardEach forwards each datagram in slot i separately. Datagrams that a replica refuses are
// lost.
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

// sendDatagram sends a single datagram on c: one that was buffered, or coalesced with another
// session's.
func (l *loop) sendDatagram(c *conn, d []byte) {
	c.ep.Traffic.Bytes(int64(len(d)), 0)
	if c.flow.prefix != nil {
		d = slices.Concat(c.flow.prefix, d)
	}
	_, _ = epoll.Send(c.fd, d) // dropped if the socket buffer is full
	l.touchFlow(c)
}

// sessionOf returns the affinity and the affinity request for a flow. named is false if the flow
// has no session. The affinity is nil in that case, and also while sessions are unavailable.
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

// assignFlow chooses the replica for a new flow: its session's, or any. It returns a lookup instead
// if it must search or wait.
func (l *loop) assignFlow(s *site, from *epoll.Peer, key flowKey, backend *upstream.Backend) (*affinity.Assignment, *lookup) {
	a, r, named := l.sessionOf(s, key, backend)
	if a != nil {
		if assignment := a.Known(r); assignment != nil {
			return assignment, nil
		}
		if a.Owned(r.Session) {
			return nil, l.lookupFlow(s, from, key, backend, a, r)
		}
	}
	if !named || a != nil {
		if ep := backend.Pick(l.rand(), l.now, nil); ep != nil {
			return &affinity.Assignment{Endpoint: ep}, nil
		}
		if backend.Desc().Idle == "" {
			return nil, l.lookupFlow(s, from, key, backend, a, r)
		}
	}
	backend.Refused.Add(1)
	return nil, nil
}

// lookupFlow finds or assigns the owner of a flow's session. For a flow without an owned session,
// it waits for any replica. It returns nil if too many are waiting.
func (l *loop) lookupFlow(
	s *site, from *epoll.Peer, key flowKey, backend *upstream.Backend, a *affinity.Affinity, r affinity.Request,
) *lookup {
	ctx, end := context.WithCancelCause(context.Background())
	aside := &upstream.Waiter{Client: r.Client, Bytes: keptBytes, Flow: true, Wake: func() { end(upstream.ErrHoldFull) }}
	if a != nil { // otherwise Wait counts it
		if err := backend.AddPending(aside); err != nil {
			end(err)
			backend.Refused.Add(1)
			return nil
		}
	}
	k := &lookup{site: s, from: *from, key: key, end: end}
	s.lookups[key] = k
	go func() {
		assignment, err := acquire(ctx, a, r)
		backend.RemovePending(aside)
		end(nil)
		if err != nil && a != nil {
			backend.Refused.Add(1)
		}
		l.post(func() { l.lookupDone(k, backend, assignment, err) })
	}()
	return k
}

// acquire calls a.Acquire, or waits for any replica if a is nil.
func acquire(ctx context.Context, a *affinity.Affinity, r affinity.Request) (*affinity.Assignment, error) {
	if a != nil {
		return a.Acquire(ctx, r)
	}
	ep, err := r.Backends[0].Wait(ctx, r.Want)
	if err != nil {
		return nil, err
	}
	return &affinity.Assignment{Endpoint: ep}, nil
}

// lookupDone opens the flow that k was started for, or confirms the existing one.
func (l *loop) lookupDone(k *lookup, backend *upstream.Backend, assignment *affinity.Assignment, err error) {
	s := k.site
	delete(s.lookups, k.key)
	if err != nil {
		return
	}
	if s.closing || s.successor != nil {
		releaseAssignment(assignment)
		return
	}
	c := s.flows[k.key]
	switch {
	case assignment.TakenOver(): // taken over while the result was queued
		releaseAssignment(assignment)
		if a, r, _ := l.sessionOf(s, k.key, backend); a != nil {
			if again := l.lookupFlow(s, &k.from, k.key, backend, a, r); again != nil {
				again.kept, again.size = k.kept, k.size
			}
		}
		return
	case c != nil && c.ep == assignment.Endpoint:
		assignment.Done() // c is already counted
		l.bindFlow(c, assignment)
		return
	case c != nil:
		l.moveFlow(c)
	}
	if c = l.openFlow(s, &k.from, k.key, backend, assignment); c == nil {
		return
	}
	for _, d := range k.kept {
		l.sendDatagram(c, d)
	}
}

// belongs reports whether c's replica still owns c's session, as far as this gateway knows.
// Ownership is checked again when the table changes and before the session expires in the store.
func (l *loop) belongs(c *conn) bool {
	f := c.flow
	if f.assignment.Lost().Err() != nil {
		return false
	}
	view := l.srv.cfg.Set.View()
	return f.view == view && l.now < f.again || l.recheck(c, view)
}

// recheckInterval is how long a flow stays on its replica while its session's owner is unknown.
const recheckInterval = time.Second

// recheck is the slow path of belongs.
func (l *loop) recheck(c *conn, view *upstream.View) bool {
	s, f := c.site, c.flow
	f.view, f.again = view, l.now+recheckInterval
	backend := s.backend()
	if backend == nil {
		return true
	}
	a, r, _ := l.sessionOf(s, c.flowKey(), backend)
	if a == nil {
		return true
	}
	assignment := a.Known(r)
	switch {
	case assignment == nil:
		if a.Owned(r.Session) && s.lookups[c.flowKey()] == nil {
			l.lookupFlow(s, &f.to, c.flowKey(), backend, a, r)
		}
		return true
	case assignment.Endpoint != c.ep:
		releaseAssignment(assignment)
		return false
	}
	assignment.Done() // c is already counted
	l.bindFlow(c, assignment)
	return true
}

// bindFlow records that c leads to its session's replica.
func (l *loop) bindFlow(c *conn, assignment *affinity.Assignment) {
	f := c.flow
	f.leave()
	f.assignment, f.view, f.again = assignment, l.srv.cfg.Set.View(), never
}

// leave releases the flow's session assignment.
func (f *flow) leave() {
	f.assignment.Leave()
	f.assignment = nil
}
