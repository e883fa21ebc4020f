package eventloop

import (
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/gateway/proxyproto"
	"github.com/holdfast/holdfast/internal/sys/epoll"
)

// A connection from a trusted proxy starts with a PROXY protocol header. The loop peeks until the
// header is complete and then consumes only the header. The next reader (TLS, HTTP or a relay) sees
// the same input as without a proxy.

// readProxyHeader consumes c's PROXY header if it is complete, then treats c like any other client.
func (l *loop) readProxyHeader(c *conn) {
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
		l.warnProxy(c, err)
		l.reset(c)
	case size == 0 && c.hup:
		l.closeFront(c)
	case size == 0: // incomplete; more data triggers a new event
	default:
		l.acceptProxied(c, h, size)
	}
}

func (l *loop) acceptProxied(c *conn, h proxyproto.Header, size int) {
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
	l.startConn(c)
	switch {
	case c.gen != gen:
	case c.phase == hello:
		l.readHello(c)
	case c.phase == readHead:
		l.frontRead(c)
	}
}

// warnInterval limits how often invalid PROXY headers are logged.
const warnInterval = time.Minute

func (l *loop) warnProxy(c *conn, err error) {
	if l.lastProxyWarning != 0 && l.now-l.lastProxyWarning < warnInterval {
		return
	}
	l.lastProxyWarning = l.now
	l.srv.cfg.Log.Warn("refused a connection from a proxy", "proxy", c.client, "err", err)
}

// localOf returns the local address of a connection, or the zero value on error.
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
