package eventloop

import (
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/sys/epoll"
)

// phase is the state of a connection. It determines how input is handled.
type phase uint8

const (
	// Client connections.
	readHead    phase = iota // waiting for a request head, or the rest of one
	proxyHeader              // waiting for a PROXY protocol header
	hello                    // TLS: waiting for the ClientHello, or for a handshake slot
	handshaking              // TLS: the handshake goroutine owns the connection
	readBody                 // serving a request whose body is incomplete
	waiting                  // serving a request; not reading
	linger                   // response sent; discarding input until the client closes
	muxed                    // HTTP/2; each stream has its own phase

	// Replica connections.
	connecting
	idle         // in a pool
	responseHead // waiting for a response
	responseBody
	discarding // discarding the rest of a response whose client has left

	flowing // a UDP flow

	// Both.
	relaying // after an upgrade
)

// conn is one connection. It belongs to one loop.
type conn struct {
	fd    int32
	gen   uint32 // distinguishes its events from those of an earlier connection with the same fd
	phase phase

	front      bool // a client connection
	readable   bool // there may be something to read
	hup        bool // the other side has closed its write half
	eof        bool // hup, and all input has been read
	armed      bool // registered for EPOLLOUT
	closing    bool // close after out is written
	eofSent    bool // relay: the peer's EOF has been forwarded
	hadRequest bool // client: has made a request
	counted    bool // client: counted against the per-client limit
	reused     bool // replica: has served a response before
	bulk       bool // relay: input is spliced

	seen           int32  // bytes of in already scanned without finding a complete head
	outAt          int32  // bytes of out already written
	in             []byte // read but not yet consumed
	out            []byte // to be written
	peer           *conn  // the other end of the exchange or relay
	x              *exchange
	ep             *upstream.Endpoint // replica: its endpoint
	discard        *discardBody       // replica: the response being discarded
	site           *site              // client or flow: its listener
	tls            *tlsConn           // client: nil for cleartext
	pipe           *pipe              // spliced data to write after out, or nil
	mux            *mux               // client: HTTP/2 state
	flow           *flow              // set if this is a UDP flow to a replica
	serviceClients *upstream.Clients  // the service's per-client counter that counts it, or nil
	stream         *stream            // set if this is an HTTP/2 stream, which has no fd
	client         netip.AddrPort     // client or flow: the client's address

	idleSince  time.Duration
	deadline   time.Duration
	tick       int64 // position in the wheel; 0 if not scheduled
	next, prev *conn
}

const (
	readEvents = unix.EPOLLIN | unix.EPOLLRDHUP | unix.EPOLLET
	bothEvents = readEvents | unix.EPOLLOUT
)

// open registers fd with the loop. If that fails, it closes fd and returns nil.
func (l *loop) open(fd int32, events uint32) *conn {
	for int(fd) >= len(l.conns) {
		l.conns = append(l.conns, nil)
	}
	c := l.free
	if c == nil {
		c = &conn{}
	} else {
		l.free = c.next
		*c = conn{}
	}
	l.gen++
	c.fd, c.gen = fd, l.gen
	if err := epoll.Add(l.epoll, fd, c.gen, events); err != nil {
		unix.Close(int(fd))
		c.next, l.free = l.free, c
		return nil
	}
	c.armed = events&unix.EPOLLOUT != 0
	l.conns[fd] = c
	l.live++
	return c
}

// close closes and frees c. It does not touch c's exchange or pool.
func (l *loop) close(c *conn) {
	fd := c.fd
	l.release(c)
	unix.Close(int(fd))
}

// release frees c and leaves its descriptor open.
func (l *loop) release(c *conn) {
	l.wheel.remove(c)
	l.conns[c.fd] = nil
	l.live--
	l.putBuffer(c.in)
	l.putBuffer(c.out)
	if c.pipe != nil {
		l.putPipe(c.pipe)
	}
	if c.mux != nil {
		c.mux.conn = nil
	}
	if c.counted {
		l.srv.clients.Leave(c.client.Addr())
	}
	c.serviceClients.Leave(c.client.Addr())
	*c = conn{fd: -1, next: l.free}
	l.free = c
}

const bufferSize = 4 << 10

// buffer returns an empty buffer.
func (l *loop) buffer() []byte {
	if n := len(l.buffers); n > 0 {
		b := l.buffers[n-1]
		l.buffers = l.buffers[:n-1]
		return b
	}
	return make([]byte, 0, bufferSize)
}

// putBuffer returns b to the free list, if it is worth keeping.
func (l *loop) putBuffer(b []byte) {
	if cap(b) >= bufferSize && cap(b) <= 4*bufferSize && len(l.buffers) < 4096 {
		l.buffers = append(l.buffers, b[:0])
	}
}

// keep appends p to c's unconsumed input.
func (l *loop) keep(c *conn, p []byte) {
	if len(p) == 0 {
		return
	}
	if c.in == nil {
		c.in = l.buffer()
	}
	c.in = append(c.in, p...)
}

// used removes n bytes from c's unconsumed input.
func (l *loop) used(c *conn, n int) {
	rest := copy(c.in, c.in[n:])
	if c.in, c.seen = c.in[:rest], 0; rest == 0 {
		l.putBuffer(c.in)
		c.in = nil
	}
}

// read reads available data into p. It returns 0 if no data is available or at EOF; c.eof
// distinguishes the two. ok is false if the connection is broken.
func (l *loop) read(c *conn, p []byte) (n int, ok bool) {
	if !c.readable {
		return 0, true
	}
	if c.tls != nil {
		return l.readTLS(c, p)
	}
	n, errno := epoll.Recv(c.fd, p)
	for errno == unix.EINTR {
		n, errno = epoll.Recv(c.fd, p)
	}
	switch {
	case errno == unix.EAGAIN:
		c.readable = false
		return 0, true
	case errno != 0:
		return 0, false
	case n == 0:
		c.eof, c.readable = true, false
		return 0, true
	case n < len(p) && !c.hup:
		c.readable = false // drained: the next byte triggers a new event
	}
	return n, true
}

// blocked reports whether c has unwritten output.
func (c *conn) blocked() bool { return int(c.outAt) < len(c.out) || c.pipe != nil && c.pipe.size > 0 }

// write sends parts, none of which may be empty, and buffers the rest until c becomes writable. It
// reports false if the connection is broken.
func (l *loop) write(c *conn, parts ...[]byte) bool {
	if c.tls != nil {
		return l.writeTLS(c, parts)
	}
	return l.writeRaw(c, parts...)
}

// writeRaw is like write but bypasses TLS.
func (l *loop) writeRaw(c *conn, parts ...[]byte) bool {
	if c.blocked() {
		for _, p := range parts {
			c.out = append(c.out, p...)
		}
		return true
	}
	var n int
	var errno unix.Errno
	if len(parts) == 1 {
		n, errno = epoll.Send(c.fd, parts[0])
	} else {
		n, errno = l.vector.Send(c.fd, parts...)
	}
	if errno != 0 {
		if errno != unix.EAGAIN && errno != unix.EINTR {
			return false
		}
		n = 0
	}
	for _, p := range parts {
		if n >= len(p) {
			n -= len(p)
			continue
		}
		if c.out == nil {
			c.out = l.buffer()
		}
		c.out = append(c.out, p[n:]...)
		n = 0
	}
	if c.blocked() {
		l.arm(c)
	}
	return true
}

// flush writes c's buffered output. It reports false if the connection is broken.
func (l *loop) flush(c *conn) bool {
	for int(c.outAt) < len(c.out) {
		n, errno := epoll.Send(c.fd, c.out[c.outAt:])
		switch {
		case errno == unix.EAGAIN:
			l.arm(c)
			return true
		case errno == unix.EINTR:
			continue
		case errno != 0:
			return false
		}
		c.outAt += int32(n)
	}
	l.putBuffer(c.out)
	c.out, c.outAt = nil, 0
	return c.pipe == nil || l.flushPipe(c)
}

// arm requests an event when c becomes writable.
func (l *loop) arm(c *conn) {
	if !c.armed {
		c.armed = true
		_ = epoll.Mod(l.epoll, c.fd, c.gen, bothEvents) // fails only for an unregistered fd
	}
}

// setTimeout sets c's deadline, relative to now.
func (l *loop) setTimeout(c *conn, in time.Duration) { l.wheel.set(c, l.now+in) }
