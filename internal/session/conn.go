package session

import (
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/resp"
	"github.com/holdfast/holdfast/internal/sys/epoll"
)

// conn is a client's connection. It belongs to its loop.
type conn struct {
	loop    *loop
	fd      int32
	gen     uint32
	id      uint64
	client  netip.AddrPort
	since   time.Time
	service *service // nil until authenticated
	guest   string   // the client's service, if it uses another's keyspace
	limits  resp.Limits
	proto   resp.Version
	db      int
	name    string
	library [2]string // name and version

	in     []byte // received, not yet processed
	out    []byte // not sent yet
	events uint32 // what epoll watches for
	eof    bool   // close when out is sent
	awaits bool   // authentication is waiting for the service to open
	waited bool   // that wait has timed out
	writes int    // commands that wait for the log
	reads  int    // commands that wait for Log.Read
	last   bool   // the last of those may block, so nothing may overtake it
	held   int    // announcements that out waits for

	postponed    bool     // its service has had its turn
	payer        *service // counts buffered; see account
	buffered     int
	watchedBytes int

	multi   *transaction
	before  int // the database selected before the transaction in flight, or -1
	watched []keyspace.Watch
	subs    map[keyspace.Topic]bool
	subsOf  [keyspace.TopicKinds]int // their number by kind
	blocked *blocked

	deadline    time.Time      // of the blocked command
	listed      keyspace.Topic // its entry in CLIENT LIST, if it has a name
	unannounced *service       // whose hub its current command has changed
}

// Per-connection limits.
const (
	maxOut     = 32 << 20 // unsent bytes at which a subscriber is disconnected
	pauseOut   = 1 << 20  // bytes of replies before no more commands are read
	maxWaiting = 4096     // commands that wait for the log
	keepIn     = 16 << 10 // bytes of a buffer that an idle connection keeps
)

func (l *loop) opened(fd int32, client netip.AddrPort) { l.connected(fd, client, l.srv.clients.Add(1)) }

// connected starts serving a connection. It returns nil on failure.
func (l *loop) connected(fd int32, client netip.AddrPort, id uint64) *conn {
	l.gen++
	if l.gen == 0 {
		l.gen++
	}
	c := &conn{
		loop: l, fd: fd, gen: l.gen, id: id, client: client, since: time.Now(),
		proto: 2, limits: resp.Untrusted, before: -1, events: unix.EPOLLIN,
	}
	if err := epoll.Add(l.epoll, fd, c.gen, c.events); err != nil {
		closeFD(fd)
		return nil
	}
	for int(fd) >= len(l.conns) {
		l.conns = append(l.conns, make([]*conn, int(fd)+64-len(l.conns))...)
	}
	l.conns[fd] = c
	return c
}

func (l *loop) close(c *conn) {
	if l.conns[c.fd] != c {
		return
	}
	l.conns[c.fd] = nil
	closeFD(c.fd)
	c.gen = 0
	l.account(c)
	c.leave()
	l.announce(c)
	l.unblock(c)
}

// stalled reports whether c's input must not be processed for now.
func (c *conn) stalled() bool {
	return c.eof || c.awaits || c.postponed || c.blocked != nil || len(c.out) > pauseOut || c.loop.successor != nil
}

func (l *loop) readable(c *conn) {
	if c.stalled() {
		l.watch(c)
		return
	}
	n, errno := epoll.Recv(c.fd, l.in)
	for errno == unix.EINTR {
		n, errno = epoll.Recv(c.fd, l.in)
	}
	switch {
	case errno == unix.EAGAIN:
		return
	case errno != 0 || n == 0:
		l.close(c)
		return
	}
	if len(c.in) == 0 {
		l.serve(c, l.in[:n])
		return
	}
	c.in = append(c.in, l.in[:n]...)
	l.serve(c, c.in)
}

// serve executes the commands in in, which is new data or c.in, and buffers the rest.
func (l *loop) serve(c *conn, in []byte) {
	l.out = l.out[:0]
	used := l.process(c, in)
	l.unlock()
	rest := in[used:]
	switch {
	case len(rest) == 0 && cap(c.in) > keepIn:
		c.in = nil
	case len(rest) == 0:
		c.in = c.in[:0]
	case used > 0 || len(c.in) == 0:
		if need := l.parser.Need(); cap(c.in) < need && need < 2*readSize+len(rest) {
			c.in = append(make([]byte, 0, need), rest...)
		} else {
			c.in = append(c.in[:0], rest...)
		}
	}
	l.send(c)
	if used > 0 && len(c.in) > 0 && c.gen != 0 && !c.stalled() && c.writes+c.reads == 0 {
		l.serve(c, c.in) // processing had paused for the reply limit
	}
}

// process executes commands until in is consumed or c must wait. It returns the bytes consumed.
func (l *loop) process(c *conn, in []byte) int {
	used := 0
	for used < len(in) && !c.stalled() && len(l.out) < pauseOut {
		if l.hadTurn(c.service) {
			l.postpone(c)
			break
		}
		n, err := l.parser.Next(in[used:], &c.limits)
		if err != nil {
			if c.writes+c.reads > 0 {
				break // send the replies to earlier commands first
			}
			l.fail("ERR " + err.Error())
			c.eof = true
			return len(in)
		}
		if n == 0 || len(l.parser.Args) > 0 && !l.command(c, l.parser.Args) {
			break
		}
		used += n
	}
	return used
}

// send sends the replies to c.
func (l *loop) send(c *conn) {
	if len(l.out) > 0 {
		if len(c.out) > 0 || c.held > 0 {
			c.out = append(c.out, l.out...)
		} else {
			n, errno := epoll.Send(c.fd, l.out)
			switch {
			case errno == unix.EAGAIN || errno == unix.EINTR:
				n = 0
			case errno != 0:
				l.close(c)
				return
			}
			c.out = append(c.out, l.out[n:]...)
		}
		if cap(l.out) > 4*pauseOut {
			l.out = nil
		}
		l.out = l.out[:0]
	}
	if len(c.out) > 0 {
		l.flush(c)
		return
	}
	l.watch(c)
}

// flush sends c's buffered output. It reports false if c is closed.
func (l *loop) flush(c *conn) bool {
	for len(c.out) > 0 && c.held == 0 {
		n, errno := epoll.Send(c.fd, c.out)
		if errno == unix.EAGAIN {
			break
		}
		if errno != 0 && errno != unix.EINTR {
			l.close(c)
			return false
		}
		c.out = c.out[max(n, 0):]
	}
	if len(c.out) == 0 {
		c.out = nil
	}
	return l.watch(c)
}

// watch updates the epoll events for c. It reports false if c is closed.
func (l *loop) watch(c *conn) bool {
	if c.eof && len(c.out) == 0 {
		l.close(c)
		return false
	}
	l.account(c)
	events := uint32(0)
	if !c.stalled() && !c.backlogged() {
		events |= unix.EPOLLIN
	}
	if len(c.out) > 0 && c.held == 0 {
		events |= unix.EPOLLOUT
	}
	if c.blocked != nil {
		events |= unix.EPOLLRDHUP // ignore input, but detect a disconnect
	}
	if events != c.events {
		c.events = events
		_ = epoll.Mod(l.epoll, c.fd, c.gen, events) // fails only for an unregistered fd
	}
	return true
}

// backlogged reports whether c has buffered commands that cannot be executed yet.
func (c *conn) backlogged() bool { return len(c.in) > 0 && c.writes+c.reads+c.held > 0 }

// resume continues with c's buffered commands.
func (l *loop) resume(c *conn) {
	if len(c.in) > 0 && !c.stalled() {
		l.serve(c, c.in)
		return
	}
	l.watch(c)
}

func (l *loop) fail(text string) { l.out = resp.AppendError(l.out, text) }
