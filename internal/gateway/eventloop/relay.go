package eventloop

import "golang.org/x/sys/unix"

// startRelay forwards the upgrade response and then relays bytes in both directions. The exchange
// counts as in flight until both sides have closed.
func (l *loop) startRelay(x *exchange, head, first []byte) {
	c, b := x.front, x.back
	c.phase, b.phase = relaying, relaying
	l.wheel.remove(c)
	l.wheel.remove(b)
	l.putBuffer(x.buf)
	x.buf = nil
	if x.reqCtx != nil { // relays are long-lived and no longer need it
		l.dropRequestContext(x.reqCtx)
		x.reqCtx = nil
	}
	x.out += int64(len(first))
	ok := len(head) == 0 || l.write(c, head)
	if ok && len(first) > 0 {
		ok = l.write(c, first)
	}
	if early := c.in; ok && len(early) > 0 { // sent before the upgrade completed
		x.in += int64(len(early))
		ok = l.write(b, early)
		l.used(c, len(early))
	}
	if !ok {
		l.abort(c)
		return
	}
	gen := c.gen
	l.relayRead(c)
	if c.gen == gen {
		l.relayRead(b)
	}
	if c.gen == gen && c.site.successor != nil {
		l.handOverRelay(c)
	}
}

// relayRead moves bytes from c to its peer for as long as the peer accepts them.
func (l *loop) relayRead(c *conn) {
	p, x := c.peer, c.x
	for i := 0; !p.blocked(); i++ {
		if i == maxBurst {
			l.later(c)
			return
		}
		n, ok, bulk := l.relayPart(c, p)
		if !ok {
			l.endRelay(c)
			return
		}
		if n == 0 {
			if c.eof {
				l.forwardEOF(c)
				return
			}
			if !c.readable {
				return
			}
			continue
		}
		if c.front {
			x.in += int64(n)
		} else {
			x.out += int64(n)
		}
		if !bulk && !l.write(p, l.frontBuf[:n]) {
			l.endRelay(c)
			return
		}
	}
}

// relayPart reads from c into frontBuf, or splices directly to p in bulk mode.
func (l *loop) relayPart(c, p *conn) (n int, ok, moved bool) {
	if c.bulk {
		n, ok = l.spliceFrom(c, p)
		return n, ok, true
	}
	n, ok = l.read(c, l.frontBuf)
	c.bulk = n == len(l.frontBuf) && c.tls == nil && p.tls == nil
	return n, ok, false
}

// relayWritable resumes the relay after c's buffered output was written.
func (l *loop) relayWritable(c *conn) {
	if c.peer.eof {
		l.forwardEOF(c.peer)
		return
	}
	l.relayRead(c.peer)
}

// forwardEOF forwards c's EOF to its peer, once. The relay ends when both sides have reached EOF.
func (l *loop) forwardEOF(c *conn) {
	p := c.peer
	switch {
	case p.blocked(): // forwarded after the output is written
	case p.eof:
		l.endRelay(c)
	case !p.eofSent:
		p.eofSent = true
		if !l.closeNotify(p) {
			l.endRelay(c)
			return
		}
		// Shutdown fails if p is no longer connected. Data that p already sent is still relayed to
		// c.
		_ = unix.Shutdown(int(p.fd), unix.SHUT_WR)
	}
}

func (l *loop) endRelay(c *conn) {
	if c.front {
		l.abort(c)
	} else {
		l.abort(c.peer)
	}
}

// backRelay handles an event on the replica side of a relay.
func (l *loop) backRelay(b *conn, events uint32) {
	if events&unix.EPOLLOUT != 0 && b.blocked() {
		if !l.flush(b) {
			l.endRelay(b)
			return
		}
		if gen := b.gen; !b.blocked() {
			l.relayWritable(b)
			if b.gen != gen {
				return
			}
		}
	}
	if b.readable {
		l.relayRead(b)
	}
}
