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

// tlsConn is the TLS state of a client connection. It needs no goroutine, because its socket never
// blocks.
type tlsConn struct {
	conn   *tls.Conn
	socket socket
}

// socket is the net.Conn under crypto/tls. During the handshake, the handshake goroutine owns it
// and blocks until the loop signals an event. After that the loop owns it and never blocks. It may
// finally be delegated to package nethttp.
type socket struct {
	loop      *loop
	handshake *handshake     // set during the handshake
	delegated *delegatedConn // set after delegation to package nethttp
	fd        int32
	gen       uint32 // its conn's generation
	from      netip.AddrPort
	drained   bool // nothing to read before the next event
	hup       bool // the client has closed its write half
}

// errWouldBlock is returned by a read that would block. crypto/tls treats it as temporary and
// resumes where it stopped.
var errWouldBlock net.Error = wouldBlockError{}

type wouldBlockError struct{}

func (wouldBlockError) Error() string   { return "nothing to read now" }
func (wouldBlockError) Timeout() bool   { return false }
func (wouldBlockError) Temporary() bool { return true }

func (s *socket) Read(p []byte) (int, error) {
	switch {
	case s.delegated != nil:
		return s.delegated.Read(p)
	case s.handshake != nil:
		return s.handshake.read(s.fd, p)
	case s.drained:
		return 0, errWouldBlock
	}
	n, errno := epoll.Recv(s.fd, p)
	for errno == unix.EINTR {
		n, errno = epoll.Recv(s.fd, p)
	}
	switch {
	case errno == unix.EAGAIN:
		s.drained = true
		return 0, errWouldBlock
	case errno != 0:
		return 0, errno
	case n == 0:
		return 0, io.EOF
	}
	s.drained = n < len(p) && !s.hup
	return n, nil
}

// Write buffers records for the loop to send.
func (s *socket) Write(p []byte) (int, error) {
	switch {
	case s.delegated != nil:
		return s.delegated.Write(p)
	case s.handshake != nil:
		return s.handshake.write(s, p)
	}
	s.loop.records = append(s.loop.records, p...)
	return len(p), nil
}

func (s *socket) Close() error {
	if s.delegated != nil {
		return s.delegated.Close()
	}
	return nil // the loop closes the descriptor
}

// RemoteAddr returns the client's address, even behind a proxy.
func (s *socket) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(s.from) }

func (s *socket) LocalAddr() net.Addr {
	if s.delegated != nil {
		return s.delegated.LocalAddr()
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

// deadline sets the deadline of a delegated connection. Otherwise it does nothing: the loop has its
// own deadlines.
func (s *socket) deadline(t time.Time, set func(*net.TCPConn, time.Time) error) error {
	if s.delegated != nil {
		return set(s.delegated.TCPConn, t)
	}
	return nil
}

// readTLS implements read for a TLS connection.
func (l *loop) readTLS(c *conn, p []byte) (n int, ok bool) {
	n, err := c.tls.conn.Read(p)
	if !l.sendRecords(c) { // TLS protocol messages
		return 0, false
	}
	switch {
	case n > 0: // the next read returns err again
		return n, true
	case err == errWouldBlock: //nolint:errorlint // hot path; the error is never wrapped
		c.readable = false
		return 0, true
	case err == io.EOF: //nolint:errorlint // hot path; the error is never wrapped
		c.eof, c.readable = true, false
		return 0, true
	}
	return 0, false
}

// writeTLS implements write for a TLS connection, using as few records as possible.
func (l *loop) writeTLS(c *conn, parts [][]byte) bool {
	plain := parts[0]
	if len(parts) > 1 {
		l.plain = l.plain[:0]
		for _, p := range parts {
			l.plain = append(l.plain, p...)
		}
		plain = l.plain
	}
	_, err := c.tls.conn.Write(plain)
	return l.sendRecords(c) && err == nil
}

func (l *loop) sendRecords(c *conn) bool {
	if len(l.records) == 0 {
		return true
	}
	sealed := l.records
	l.records = l.records[:0]
	return l.writeRaw(c, sealed)
}

// closeNotify sends a TLS close_notify alert, so the client can distinguish a clean close from
// truncation. It reports false if the connection is broken.
func (l *loop) closeNotify(c *conn) bool {
	if c.tls == nil {
		return true
	}
	err := c.tls.conn.CloseWrite()
	return l.sendRecords(c) && err == nil
}
