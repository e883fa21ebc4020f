package eventloop

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"slices"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/gateway/http1"
	"github.com/holdfast/holdfast/internal/sys/epoll"
)

// A TLS handshake computes a signature and waits for the client, so it runs in its own goroutine.
// The goroutine starts only after the loop has read the complete ClientHello, so a silent client
// costs none.

// maxHandshakes limits concurrent handshakes per loop. Further ones are queued, subject to
// Limits.Head.
const maxHandshakes = 1024

// maxHello is the maximum size of a ClientHello.
const maxHello = 32 << 10

// handshake is the state shared by a handshake goroutine and its loop.
type handshake struct {
	ahead   []byte        // input that the loop already read
	wake    chan struct{} // signaled on socket events
	aborted atomic.Bool   // set to abort the handshake
	armed   bool          // registered for EPOLLOUT
}

var errAborted = errors.New("the handshake was interrupted")

func (h *handshake) notify() {
	select {
	case h.wake <- struct{}{}:
	default:
	}
}

func (h *handshake) read(fd int32, p []byte) (int, error) {
	if len(h.ahead) > 0 {
		n := copy(p, h.ahead)
		h.ahead = h.ahead[n:]
		return n, nil
	}
	for !h.aborted.Load() {
		n, errno := epoll.Recv(fd, p)
		switch {
		case errno == unix.EAGAIN:
			<-h.wake
		case errno == unix.EINTR:
		case errno != 0:
			return 0, errno
		case n == 0:
			return 0, io.EOF
		default:
			return n, nil
		}
	}
	return 0, errAborted
}

func (h *handshake) write(s *socket, p []byte) (int, error) {
	for done := 0; !h.aborted.Load(); {
		n, errno := epoll.Send(s.fd, p[done:])
		switch {
		case errno == unix.EAGAIN:
			if h.armed {
				<-h.wake
				continue
			}
			h.armed = true
			if err := epoll.Mod(s.loop.epoll, s.fd, s.gen, bothEvents); err != nil {
				return done, err
			}
		case errno == unix.EINTR:
		case errno != 0:
			return done, errno
		default:
			if done += n; done == len(p) {
				return done, nil
			}
		}
	}
	return 0, errAborted
}

// readHello reads a client's first bytes and starts the handshake once the ClientHello is complete.
func (l *loop) readHello(c *conn) {
	if whole, _ := wholeHello(c.in); whole {
		return // queued for a handshake slot
	}
	for c.readable {
		n := l.readFront(c)
		if n == 0 {
			return
		}
		l.keep(c, l.frontBuf[:n])
		switch whole, ok := wholeHello(c.in); {
		case !ok && c.in[0] >= 'A' && c.in[0] <= 'Z': // an HTTP method
			l.refuse(c, &http1.Error{Status: 400, Text: "this port speaks HTTPS"})
			return
		case !ok:
			l.closeFront(c)
			return
		case whole && l.handshakes < maxHandshakes:
			l.beginHandshake(c)
			return
		case whole:
			l.hellos = append(l.hellos, connRef{c, c.gen})
			return
		}
	}
}

// wholeHello reports whether data holds a complete ClientHello (RFC 8446 §4.1.2, in the records of
// §5.1). ok is false if data cannot be the start of one.
func wholeHello(data []byte) (whole, ok bool) {
	const (
		recordHandshake = 22
		clientHello     = 1
	)
	said, need := 0, 4 // message bytes; the first four are its type and length
	for len(data) > 0 {
		if data[0] != recordHandshake || len(data) > 1 && data[1] != 3 || said > maxHello {
			return false, false
		}
		if len(data) < 5 {
			return false, true
		}
		size := int(data[3])<<8 | int(data[4])
		if size == 0 || size > 16<<10 {
			return false, false
		}
		if said == 0 && len(data) >= 9 {
			if data[5] != clientHello || size < 4 {
				return false, false
			}
			if need = 4 + int(data[6])<<16 | int(data[7])<<8 | int(data[8]); need > maxHello {
				return false, false
			}
		}
		if len(data) < 5+size {
			return false, true
		}
		if said += size; said >= need {
			return true, true
		}
		data = data[5+size:]
	}
	return false, true
}

func (l *loop) beginHandshake(c *conn) {
	h := &handshake{ahead: slices.Clone(c.in), wake: make(chan struct{}, 1)}
	l.used(c, len(c.in))
	s := &tlsConn{socket: socket{loop: l, handshake: h, fd: c.fd, gen: c.gen, from: c.client}}
	s.conn = tls.Server(&s.socket, c.site.TLS)
	c.tls, c.phase = s, handshaking
	l.handshakes++
	go func() {
		err := s.conn.HandshakeContext(context.Background())
		protocol := ""
		if err == nil {
			protocol = s.conn.ConnectionState().NegotiatedProtocol
		}
		l.post(func() { l.handshakeDone(c, protocol, err) })
	}()
}

// handshakeDone continues with a connection whose handshake has finished.
func (l *loop) handshakeDone(c *conn, protocol string, err error) {
	s := &c.tls.socket
	h := s.handshake
	s.handshake = nil
	c.armed = c.armed || h.armed
	c.readable, s.hup = true, c.hup
	l.handshakes--
	l.nextHello()
	switch {
	case h.aborted.Load():
		l.closeFront(c)
	case err != nil:
		l.closeNow(c) // the alert has been sent
	case protocol == "h2":
		l.setTimeout(c, l.srv.cfg.Limits.Head)
		l.startMux(c, nil)
	case protocol != "" && protocol != "http/1.1": // an ACME TLS-ALPN challenge is complete
		l.closeSoon(c)
	default:
		c.phase = readHead
		l.setTimeout(c, l.srv.cfg.Limits.Head)
		l.frontRead(c)
	}
}

// nextHello starts queued handshakes, oldest first.
func (l *loop) nextHello() {
	for len(l.hellos) > 0 && l.handshakes < maxHandshakes {
		next := l.hellos[0]
		if l.hellos = l.hellos[1:]; next.conn.gen == next.gen && next.conn.phase == hello {
			l.beginHandshake(next.conn)
		}
	}
}

// abortHandshake aborts a handshake. The connection is closed when its goroutine returns.
func (l *loop) abortHandshake(c *conn) {
	h := c.tls.socket.handshake
	h.aborted.Store(true)
	h.notify()
}
