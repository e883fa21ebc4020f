package eventloop

import (
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/gateway/proxyproto"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
)

// Relay makes ln one of a TCP or UDP service: bytes both ways, and no HTTP. backend returns what answers now, or nil. It must be
// called before Serve.
func (ln *Listener) Relay(backend func() *upstream.Backend) { ln.backend = backend }

// beginBare begins the exchange that a connection to a TCP service is: it is held, and moved on from replicas that refuse,
// as a request is, until one takes it.
func (l *loop) beginBare(c *conn) {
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
	c.among = among
	x := l.newExchange(c)
	x.view, x.backend = l.srv.cfg.Set.View(), backend
	x.bare, x.fresh, x.idempotent, x.sentAll = true, true, true, true
	l.dispatch(x)
}

// connectedBare relays between a client and the replica that took its connection.
func (l *loop) connectedBare(x *exchange) {
	x.ep.Answered(l.now-x.began, l.now)
	x.started = true
	if v := x.ep.ProxyProtocol; v != proxyproto.None && !l.write(x.back, proxyproto.Append(nil, v, x.front.client, localOf(x.front.fd))) {
		l.abort(x.front)
		return
	}
	l.startRelay(x, nil, nil)
}

// reset closes a client's connection so that the client sees that it was not served.
func (l *loop) reset(c *conn) {
	resetOnClose(c.fd)
	l.closeFront(c)
}

// resetClose is reset for a connection that the loop does not know yet.
func resetClose(fd int32) {
	resetOnClose(fd)
	unix.Close(int(fd))
}

func resetOnClose(fd int32) {
	_ = unix.SetsockoptLinger(int(fd), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
}
