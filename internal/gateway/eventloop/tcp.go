package eventloop

import (
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/gateway/proxyproto"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/sys/epoll"
)

// Relay makes ln relay TCP or UDP instead of serving HTTP. backend returns the current backend, or
// nil. Relay must be called before Serve.
func (ln *Listener) Relay(backend func() *upstream.Backend) { ln.backend = backend }

// beginTCP starts the exchange for a connection to a TCP service. Like a request, it is held and
// retried on other replicas until one accepts it.
func (l *loop) beginTCP(c *conn) {
	backend := c.site.backend()
	c.phase = waiting
	if backend == nil {
		l.reset(c)
		return
	}
	among, ok := backend.Enter(c.client.Addr())
	if !ok {
		l.reset(c)
		return
	}
	c.serviceClients = among
	x := l.newExchange(c)
	x.view, x.backend = l.srv.cfg.Set.View(), backend
	x.tcp, x.fresh, x.idempotent, x.sentAll = true, true, true, true
	l.dispatch(x)
}

// connectedTCP starts relaying between a client and the replica that accepted its connection.
func (l *loop) connectedTCP(x *exchange) {
	x.ep.Responded(l.now-x.began, l.now)
	x.started = true
	origin(x.front.client, x.ep).Established(x.back.fd)
	if v := x.ep.ProxyProtocol; v != proxyproto.None && !l.write(x.back, proxyproto.Append(nil, v, x.front.client, localOf(x.front.fd))) {
		l.abort(x.front)
		return
	}
	l.startRelay(x, nil, nil)
}

// origin returns how ep learns the address of a client whose traffic is relayed to it.
func origin(client netip.AddrPort, ep *upstream.Endpoint) epoll.Origin {
	if !ep.NodeNetwork {
		return epoll.Origin{}
	}
	return epoll.Origin{Client: client.Addr(), Remote: !ep.Near()}
}

// reset closes a client connection with a TCP reset, so the client sees that it was not served.
func (l *loop) reset(c *conn) {
	resetOnClose(c.fd)
	l.closeFront(c)
}

// resetClose is like reset for a connection that is not registered with the loop.
func resetClose(fd int32) {
	resetOnClose(fd)
	unix.Close(int(fd))
}

func resetOnClose(fd int32) {
	_ = unix.SetsockoptLinger(int(fd), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
}
