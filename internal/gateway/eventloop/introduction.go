package eventloop

import (
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/gateway/proxyproto"
	"github.com/holdfast/holdfast/internal/sys/epoll"
)

// A connection from a proxy begins with a header that says whom it is of. The loop looks at it until it is whole and then
// takes it off alone: what reads next, TLS, HTTP or a relay, finds what it would without a proxy.

// readIntroduction takes the header off c, if it is whole, and goes on as with any client.
func (l *loop) readIntroduction(c *conn) {
	n, errno := epoll.Peek(c.fd, l.frontBuf[:proxyproto.MaxSize])
	for errno == unix.EINTR {
		n, errno = epoll.Peek(c.fd, l.frontBuf[:proxyproto.MaxSize])
	}
	if errno == unix.EAGAIN {
		c.readable = false
		return
	}
	if errno != 0 || n == 0 {
		l.closeFront(c)
		return
	}
	h, size, err := proxyproto.Parse(l.frontBuf[:n])
	switch {
	case err != nil:
		l.complain(c, err)
		l.reset(c)
	case size == 0 && c.hup:
		l.closeFront(c)
	case size == 0: // more makes a new event
	default:
		l.introduced(c, h, size)
	}
}

func (l *loop) introduced(c *conn, h proxyproto.Header, size int) {
	if n, errno := epoll.Recv(c.fd, l.frontBuf[:size]); errno != 0 || n != size {
		l.closeFront(c)
		return
	}
	if h.From.IsValid() {
		c.client = h.From
	}
	if c.counted = l.srv.clients.Enter(c.client.Addr()); !c.counted {
		l.reset(c)
		return
	}
	gen := c.gen
	l.welcome(c)
	switch {
	case c.gen != gen:
	case c.phase == hello:
		l.readHello(c)
	case c.phase == readHead:
		l.frontRead(c)
	}
}

// complainEvery is how often proxies that say nothing right may fill the log.
const complainEvery = time.Minute

func (l *loop) complain(c *conn, err error) {
	if l.complained != 0 && l.now-l.complained < complainEvery {
		return
	}
	l.complained = l.now
	l.srv.cfg.Log.Warn("refused a connection from a proxy", "proxy", c.client, "err", err)
}

// localOf returns the address of our end of a connection, or the zero value when it is gone.
func localOf(fd int32) netip.AddrPort {
	sa, err := unix.Getsockname(int(fd))
	if err != nil {
		return netip.AddrPort{}
	}
	switch sa := sa.(type) {
	case *unix.SockaddrInet4:
		return netip.AddrPortFrom(netip.AddrFrom4(sa.Addr), uint16(sa.Port))
	case *unix.SockaddrInet6:
		return netip.AddrPortFrom(netip.AddrFrom16(sa.Addr).Unmap(), uint16(sa.Port))
	}
	return netip.AddrPort{}
}
