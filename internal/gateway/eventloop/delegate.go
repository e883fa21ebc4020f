package eventloop

import (
	"crypto/tls"
	"io"
	"net"
	"os"
	"sync"
)

// delegate passes c to package nethttp and removes it from the loop. data is input that was already
// read.
func (l *loop) delegate(c *conn, data []byte) {
	if c.stream != nil {
		l.delegateStream(c, data)
		return
	}
	s, fd, secure, client := c.site, c.fd, c.tls, c.client
	first := append([]byte(nil), data...)
	c.counted = false // the connection stays open
	l.unwatch(c)
	defer l.connClosed(s)
	f := os.NewFile(uintptr(fd), "handed over")
	conn, err := net.FileConn(f)
	f.Close() // FileConn duplicated the descriptor
	if err != nil {
		l.srv.clients.Leave(client.Addr())
		l.srv.cfg.Log.Error("hand over connection", "err", err)
		return
	}
	tcp := &delegatedConn{TCPConn: conn.(*net.TCPConn), leave: sync.OnceFunc(func() { l.srv.clients.Leave(client.Addr()) })}
	s.serveHTTP1(withFirst(tcp, net.TCPAddrFromAddrPort(client), secure, first))
}

// delegatedConn is a client connection owned by package nethttp. It counts against the per-client
// limit until it is closed.
type delegatedConn struct {
	*net.TCPConn
	leave func()
}

func (g *delegatedConn) Close() error {
	g.leave()
	return g.TCPConn.Close()
}

// withFirst wraps conn so that reads return first before any new data.
func withFirst(conn *delegatedConn, client net.Addr, secure *tlsConn, first []byte) net.Conn {
	if secure == nil {
		return &prefixed{conn, client, prefix{conn, first}}
	}
	secure.socket.delegated = conn
	return &prefixedTLS{secure.conn, prefix{secure.conn, first}}
}

// connClosed decrements s's connection count.
func (l *loop) connClosed(s *site) {
	s.conns--
	l.siteDone(s)
}

// prefix reads from first, then from rest.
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

// prefixed is a cleartext connection with input that was already read.
type prefixed struct {
	*delegatedConn
	client net.Addr
	prefix
}

// RemoteAddr returns the client's address, even behind a proxy.
func (p *prefixed) RemoteAddr() net.Addr { return p.client }

func (p *prefixed) Read(b []byte) (int, error) { return p.prefix.Read(b) }

// WriteTo makes io.Copy use Read, so that the prefix is not skipped.
func (p *prefixed) WriteTo(w io.Writer) (int64, error) { return io.Copy(w, &p.prefix) }

// prefixedTLS is a TLS connection with input that was already read.
type prefixedTLS struct {
	*tls.Conn
	prefix
}

func (p *prefixedTLS) Read(b []byte) (int, error) { return p.prefix.Read(b) }
