package eventloop

import (
	"crypto/tls"
	"io"
	"net"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/epoll"
)

// secured is a client's connection as crypto/tls has it. It needs no goroutine: what the socket has not is not waited for.
type secured struct {
	conn   *tls.Conn
	socket socket
}

// socket is what crypto/tls reads and writes. During the handshake it belongs to that and waits for the loop's word; then
// it is the loop's, which never waits; in the end it may be package std's.
type socket struct {
	loop  *loop
	shake *handshake // while it lasts
	given *given     // to package std
	fd    int32
	gen   uint32 // of its conn
	from  netip.AddrPort
	dry   bool // nothing to read before the next event
	hup   bool // the client will send nothing more
}

// errDry is what a read returns that would have to wait. To crypto/tls it is no end: it goes on where it was.
var errDry net.Error = dry{}

type dry struct{}

func (dry) Error() string   { return "nothing to read now" }
func (dry) Timeout() bool   { return false }
func (dry) Temporary() bool { return true }

func (s *socket) Read(p []byte) (int, error) {
	switch {
	case s.given != nil:
		return s.given.Read(p)
	case s.shake != nil:
		return s.shake.read(s.fd, p)
	case s.dry:
		return 0, errDry
	}
	n, errno := epoll.Recv(s.fd, p)
	for errno == unix.EINTR {
		n, errno = epoll.Recv(s.fd, p)
	}
	switch {
	case errno == unix.EAGAIN:
		s.dry = true
		return 0, errDry
	case errno != 0:
		return 0, errno
	case n == 0:
		return 0, io.EOF
	}
	s.dry = n < len(p) && !s.hup
	return n, nil
}

// Write gathers records for the loop to send.
func (s *socket) Write(p []byte) (int, error) {
	switch {
	case s.given != nil:
		return s.given.Write(p)
	case s.shake != nil:
		return s.shake.write(s, p)
	}
	s.loop.sealed = append(s.loop.sealed, p...)
	return len(p), nil
}

func (s *socket) Close() error {
	if s.given != nil {
		return s.given.Close()
	}
	return nil // the loop's to close
}

// RemoteAddr is the client's, also when it comes through a proxy.
func (s *socket) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(s.from) }

func (s *socket) LocalAddr() net.Addr {
	if s.given != nil {
		return s.given.LocalAddr()
	}
	return net.TCPAddrFromAddrPort(localOf(s.fd))
}

func (s *socket) SetDeadline(t time.Time) error {
	return s.deadline(t, (*net.TCPConn).SetDeadline)
}

func (s *socket) SetReadDeadline(t time.Time) error {
	return s.deadline(t, (*net.TCPConn).SetReadDeadline)
}

func (s *socket) SetWriteDeadline(t time.Time) error {
	return s.deadline(t, (*net.TCPConn).SetWriteDeadline)
}

// deadline passes t on. The loop has deadlines of its own.
func (s *socket) deadline(t time.Time, set func(*net.TCPConn, time.Time) error) error {
	if s.given != nil {
		return set(s.given.TCPConn, t)
	}
	return nil
}

// readSecured is read for a secured connection.
func (l *loop) readSecured(c *conn, p []byte) (n int, ok bool) {
	n, err := c.tls.conn.Read(p)
	if !l.sendSealed(c) { // what TLS itself has to say
		return 0, false
	}
	switch {
	case n > 0: // what err says comes again
		return n, true
	case err == errDry:
		c.readable = false
		return 0, true
	case err == io.EOF:
		c.eof, c.readable = true, false
		return 0, true
	}
	return 0, false
}

// writeSecured is write for a secured connection: as few records as may be.
func (l *loop) writeSecured(c *conn, parts [][]byte) bool {
	plain := parts[0]
	if len(parts) > 1 {
		l.plain = l.plain[:0]
		for _, p := range parts {
			l.plain = append(l.plain, p...)
		}
		plain = l.plain
	}
	_, err := c.tls.conn.Write(plain)
	return l.sendSealed(c) && err == nil
}

func (l *loop) sendSealed(c *conn) bool {
	if len(l.sealed) == 0 {
		return true
	}
	sealed := l.sealed
	l.sealed = l.sealed[:0]
	return l.put(c, sealed)
}

// closeNotify tells a secured client that nothing more comes, so that it can tell the end from a cut. It reports false
// when the connection is broken.
func (l *loop) closeNotify(c *conn) bool {
	if c.tls == nil {
		return true
	}
	err := c.tls.conn.CloseWrite()
	return l.sendSealed(c) && err == nil
}
