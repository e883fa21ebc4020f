package eventloop

import (
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/gateway/affinity"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/sys/epoll"
)

// pool holds a loop's idle connections to one endpoint, most recently used last.
type pool struct{ idle []*conn }

const (
	poolMax = 512
	// poolIdle is the idle timeout of pooled connections.
	poolIdle = 30 * time.Second
	// unsafeIdle is the maximum idle time of a connection reused for a non-idempotent request.
	// Replicas may close idle connections at any time.
	unsafeIdle = time.Second
)

// pooled takes an idle connection to x's endpoint from the pool. It returns nil if none is
// suitable.
func (l *loop) pooled(x *exchange) *conn {
	p := l.pools[x.ep]
	if p == nil || len(p.idle) == 0 || x.fresh {
		return nil
	}
	b := p.idle[len(p.idle)-1]
	if !x.idempotent && l.now-b.idleSince > unsafeIdle {
		return nil
	}
	p.idle = p.idle[:len(p.idle)-1]
	b.reused = true
	return b
}

// putIdle returns b to its pool, or closes it.
func (l *loop) putIdle(b *conn, reusable bool) {
	if !reusable || b.hup || b.readable || !b.ep.Replica.Ready() {
		l.close(b)
		return
	}
	p := l.pools[b.ep]
	if p == nil {
		p = &pool{}
		l.pools[b.ep] = p
	}
	if len(p.idle) >= poolMax {
		l.close(b)
		return
	}
	b.phase, b.idleSince = idle, l.now
	l.wheel.set(b, l.now+poolIdle)
	p.idle = append(p.idle, b)
}

// unpool closes an idle connection.
func (l *loop) unpool(b *conn) {
	p := l.pools[b.ep]
	for i := len(p.idle) - 1; i >= 0; i-- {
		if p.idle[i] == b {
			p.idle = append(p.idle[:i], p.idle[i+1:]...)
			break
		}
	}
	l.close(b)
}

func (l *loop) backEvent(b *conn, events uint32) {
	switch b.phase {
	case idle:
		if b.readable {
			l.unpool(b) // closed, or sent unsolicited data
		}
		return
	case discarding:
		l.readDiscard(b)
		return
	case relaying:
		l.backRelay(b, events)
		return
	case flowing:
		l.readReplies(b)
		return
	}
	c, gen, id := b.peer, b.peer.gen, b.gen
	switch {
	case b.phase == connecting:
		l.connected(b)
	case events&unix.EPOLLOUT != 0 && int(b.x.sent) < len(b.x.buf):
		l.sendRequest(b.x)
	}
	if b.gen == id && b.phase != connecting && b.readable {
		l.backRead(b)
	}
	l.frontResume(c, gen)
}

func (l *loop) connected(b *conn) {
	if err := epoll.Connected(b.fd); err != nil {
		l.backFailed(b, err)
		return
	}
	l.wheel.remove(b)
	b.ep.Connected()
	if b.x.tcp {
		l.connectedTCP(b.x)
		return
	}
	b.phase = responseHead
	l.sendRequest(b.x)
}

func (l *loop) backTimeout(b *conn) {
	switch b.phase {
	case idle:
		l.unpool(b)
	case discarding:
		l.close(b)
	case flowing:
		l.expireFlow(b)
	case connecting:
		c, gen := b.peer, b.peer.gen
		b.ep.Unanswered()
		l.backFailed(b, errConnectTimeout)
		l.frontResume(c, gen)
	}
	// Any other deadline is stale: the one on the client connection applies.
}

// backRead reads from a replica for as long as the client accepts the data.
func (l *loop) backRead(b *conn) {
	gen := b.gen
	for i := 0; b.gen == gen && b.x != nil && !b.peer.blocked(); i++ {
		if b.phase == relaying {
			l.relayRead(b)
			return
		}
		if i == maxBurst {
			l.later(b)
			return
		}
		n, ok := l.read(b, l.backBuf)
		switch {
		case !ok:
			l.backFailed(b, upstream.ErrBroken)
			return
		case n > 0:
			l.backData(b, l.backBuf[:n])
		case b.eof:
			l.backEnd(b)
			return
		default:
			return
		}
	}
}

// backFailed ends an attempt whose connection b failed with err. The request is retried if that is
// safe.
func (l *loop) backFailed(b *conn, err error) {
	x, c := b.x, b.peer
	ep, refused, stale := x.ep, b.phase == connecting, b.reused && !x.received
	l.close(b)
	x.back, c.peer, x.ep = nil, nil, nil
	if refused {
		ep.Refused(l.now)
	}
	ep.Done()
	if x.started {
		l.abort(c)
		return
	}
	x.fresh = stale
	if !stale {
		x.avoid = ep
		if x.touched {
			x.tries++
			ep.RecordResult(false, l.now)
		}
	}
	a := upstream.Attempt{
		Sent: x.touched, Responded: errors.Is(err, upstream.ErrBadResponse) || errors.Is(err, affinity.ErrSeal), Idempotent: x.idempotent,
		Replayable: x.keep, Tries: int(x.tries), Max: x.route.Attempts(),
	}
	if !a.CanRetry() || x.touched && !x.backend.Spend() {
		l.fail(x, err)
		return
	}
	x.fallBack()
	x.waited = x.waited || refused
	l.dispatch(x)
}

// sweep reacts to a table change. It closes idle connections to draining replicas and fails
// in-flight traffic to replicas that are gone.
func (l *loop) sweep() {
	l.now = l.srv.cfg.Set.Now()
	for _, s := range l.sites {
		s.refreshSessionName()
	}
	for ep, p := range l.pools {
		if ep.Replica.Leaving().Err() == nil {
			continue
		}
		for len(p.idle) > 0 {
			l.unpool(p.idle[len(p.idle)-1])
		}
		if ep.Replica.Gone().Err() != nil {
			delete(l.pools, ep)
		}
	}
	for _, b := range l.conns {
		switch {
		case b == nil || b.front:
		case b.flow != nil:
			l.reroute(b)
		case b.peer != nil && b.ep.Replica.Gone().Err() != nil:
			l.severBack(b)
		}
	}
}

// severBack ends the exchange on b, whose replica is gone. Data that the replica already sent is
// still forwarded.
func (l *loop) severBack(b *conn) {
	c, gen := b.peer, b.peer.gen
	switch {
	case b.x.started && (b.hup || epoll.HasMore(b.fd)):
		b.x.orphan = true
		l.setTimeout(c, l.srv.cfg.Limits.Stall)
	case b.phase == relaying:
		l.abort(c)
	default:
		l.backFailed(b, upstream.ErrGone)
		l.frontResume(c, gen)
	}
}

// closeIdle closes all replica connections that no client is using.
func (l *loop) closeIdle() {
	for _, b := range l.conns {
		if b != nil && b.phase == discarding {
			l.close(b)
		}
	}
	for _, p := range l.pools {
		for len(p.idle) > 0 {
			l.unpool(p.idle[len(p.idle)-1])
		}
	}
}
