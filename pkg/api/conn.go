package api

import (
	"io"
	"net"
)

// Join copies between two connections until both directions are done. It propagates half-closes.
func Join(a, b net.Conn) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		copyHalf(a, b)
	}()
	copyHalf(b, a)
	<-done
}

func copyHalf(dst, src net.Conn) {
	_, err := io.Copy(dst, src)
	if half, ok := dst.(interface{ CloseWrite() error }); ok && err == nil {
		if half.CloseWrite() == nil {
			return
		}
	}
	_ = dst.Close()
	_ = src.Close()
}

// bufferedConn is a connection whose reads come from r.
type bufferedConn struct {
	net.Conn
	r io.Reader
}

func (c bufferedConn) Read(p []byte) (int, error) { return c.r.Read(p) }

// CloseWrite half-closes the connection, or closes it if it cannot be half-closed.
func (c bufferedConn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return c.Conn.Close()
}

// BufferedConn returns conn with its reads taken from r, which holds bytes that were read ahead followed by the rest of conn.
func BufferedConn(conn net.Conn, r io.Reader) net.Conn { return bufferedConn{conn, r} }
