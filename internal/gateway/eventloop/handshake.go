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

// A handshake costs a signature, and waits for the client: it has a goroutine, from the whole of the client's hello, which
// the loop reads, to the end. A client that does not even say hello costs none.

// maxHandshakes is how many may be under way on a loop. More wait for their turn, within the time to send a head.
const maxHandshakes = 1024

// maxHello bounds a client's hello.
const maxHello = 32 << 10

// handshake is how a handshake and its loop talk.
type handshake struct {
	ahead []byte        // what the loop read
	wake  chan struct{} // the socket has changed
	cut   atomic.Bool   // it is to end
	armed bool          // told when the socket becomes writable
}

var errCut = errors.New("the handshake was cut off")

func (h *handshake) stir() {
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
	for !h.cut.Load() {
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
	return 0, errCut
}

func (h *handshake) write(s *socket, p []byte) (int, error) {
	for done := 0; !h.cut.Load(); {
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
	return 0, errCut
}

// readHello takes what a client sends first, and begins the handshake when its hello is whole.
func (l *loop) readHello(c *conn) {
	if whole, _ := wholeHello(c.in); whole {
		return // it waits for its turn
	}
	for c.readable {
		n := l.readFront(c)
		if n == 0 {
			return
		}
		l.keep(c, l.frontBuf[:n])
		switch whole, ok := wholeHello(c.in); {
		case !ok && c.in[0] >= 'A' && c.in[0] <= 'Z': // a method of HTTP
			l.refuse(c, &http1.Error{Status: 400, Text: "this port speaks HTTPS"})
			return
		case !ok:
			l.closeFront(c)
			return
		case whole && l.handshakes < maxHandshakes:
			l.beginHandshake(c)
			return
		case whole:
			l.hellos = append(l.hellos, unfinished{c, c.gen})
			return
		}
	}
}

// wholeHello reports whether data has all of a client's hello (RFC 8446 §4.1.2, in records of §5.1), and whether it can
// be one at all.
func wholeHello(data []byte) (whole, ok bool) {
	const (
		recordHandshake = 22
		clientHello     = 1
	)
	said, need := 0, 4 // of the message: the first four bytes are its type and length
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
	s := &secured{socket: socket{loop: l, shake: h, fd: c.fd, gen: c.gen, from: c.client}}
	s.conn = tls.Server(&s.socket, c.site.TLS)
	c.tls, c.phase = s, shaking
	l.handshakes++
	go func() {
		err := s.conn.HandshakeContext(context.Background())
		protocol := ""
		if err == nil {
			protocol = s.conn.ConnectionState().NegotiatedProtocol
		}
		l.post(func() { l.shaken(c, protocol, err) })
	}()
}

// shaken goes on with a connection whose handshake has ended.
func (l *loop) shaken(c *conn, protocol string, err error) {
	s := &c.tls.socket
	h := s.shake
	s.shake = nil
	c.armed = c.armed || h.armed
	c.readable, s.hup = true, c.hup
	l.handshakes--
	l.nextHello()
	switch {
	case h.cut.Load():
		l.closeFront(c)
	case err != nil:
		l.closeNow(c) // the alert is on its way
	case protocol == "h2":
		l.due(c, l.srv.cfg.Limits.Head)
		l.startMux(c, nil)
	case protocol != "" && protocol != "http/1.1": // a certificate authority has seen what it wanted
		l.closeSoon(c)
	default:
		c.phase = readHead
		l.due(c, l.srv.cfg.Limits.Head)
		l.frontRead(c)
	}
}

// nextHello begins the handshake that has waited for its turn the longest.
func (l *loop) nextHello() {
	for len(l.hellos) > 0 && l.handshakes < maxHandshakes {
		next := l.hellos[0]
		if l.hellos = l.hellos[1:]; next.conn.gen == next.gen && next.conn.phase == hello {
			l.beginHandshake(next.conn)
		}
	}
}

// cutHandshake ends a handshake. The connection is closed when that is done.
func (l *loop) cutHandshake(c *conn) {
	h := c.tls.socket.shake
	h.cut.Store(true)
	h.stir()
}
