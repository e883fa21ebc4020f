package eventloop

import (
	"crypto/tls"
	"io"
	"net"
	"os"
	"sync"
)

// handed is a net.Listener of the connections that loops hand over.
type handed struct {
	addr  net.Addr
	conns chan net.Conn
	ended chan struct{}
	once  sync.Once
}

func newHanded(addr net.Addr) *handed {
	return &handed{addr: addr, conns: make(chan net.Conn, 1024), ended: make(chan struct{})}
}

func (h *handed) Accept() (net.Conn, error) {
	select {
	case c := <-h.conns:
		return c, nil
	case <-h.ended:
		return nil, net.ErrClosed
	}
}

func (h *handed) Close() error {
	h.once.Do(func() { close(h.ended) })
	for {
		select {
		case c := <-h.conns:
			c.Close()
		default:
			return nil
		}
	}
}

func (h *handed) Addr() net.Addr { return h.addr }

// handOver gives c, of which data was read, to package std. The loop forgets it.
func (l *loop) handOver(c *conn, data []byte) {
	if c.stream != nil {
		l.handStream(c, data)
		return
	}
	s, fd, secure, client := c.site, c.fd, c.tls, c.client
	first := append([]byte(nil), data...)
	c.counted = false // the connection goes on elsewhere
	l.release(c)
	defer l.left(s)
	f := os.NewFile(uintptr(fd), "handed over")
	conn, err := net.FileConn(f)
	f.Close() // FileConn has a copy
	if err != nil {
		l.srv.clients.Leave(client.Addr())
		l.srv.cfg.Log.Error("hand over connection", "err", err)
		return
	}
	tcp := &given{TCPConn: conn.(*net.TCPConn), leave: sync.OnceFunc(func() { l.srv.clients.Leave(client.Addr()) })}
	if s.closing {
		tcp.Close()
		return
	}
	select {
	case s.handed <- withFirst(tcp, net.TCPAddrFromAddrPort(client), secure, first):
	default:
		tcp.Close() // more of them than anybody could serve
	}
}

// given is a client's connection that is package std's. It is one of the client's until it is closed.
type given struct {
	*net.TCPConn
	leave func()
}

func (g *given) Close() error {
	g.leave()
	return g.TCPConn.Close()
}

// withFirst returns conn as a connection of which first was read already.
func withFirst(conn *given, client net.Addr, secure *secured, first []byte) net.Conn {
	if secure == nil {
		return &prefixed{conn, client, prefix{conn, first}}
	}
	secure.socket.given = conn
	if len(first) == 0 {
		return secure.conn // net/http must see its type to speak HTTP/2
	}
	return &prefixedTLS{secure.conn, prefix{secure.conn, first}}
}

// left notes that s has a connection less.
func (l *loop) left(s *site) {
	s.conns--
	l.siteDone(s)
}

// prefix reads what was read already, then the rest.
type prefix struct {
	rest  io.Reader
	first []byte
}

func (p *prefix) Read(b []byte) (int, error) {
	if len(p.first) == 0 {
		return p.rest.Read(b)
	}
	n := copy(b, p.first)
	p.first = p.first[n:]
	return n, nil
}

// prefixed is a connection in clear text of which some was read already.
type prefixed struct {
	*given
	client net.Addr
	prefix
}

// RemoteAddr is the client's, also when it comes through a proxy.
func (p *prefixed) RemoteAddr() net.Addr { return p.client }

func (p *prefixed) Read(b []byte) (int, error) { return p.prefix.Read(b) }

// WriteTo makes io.Copy read through Read: what was read already comes first.
func (p *prefixed) WriteTo(w io.Writer) (int64, error) { return io.Copy(w, &p.prefix) }

// prefixedTLS is a secured one.
type prefixedTLS struct {
	*tls.Conn
	prefix
}

func (p *prefixedTLS) Read(b []byte) (int, error) { return p.prefix.Read(b) }
