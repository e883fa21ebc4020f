package nethttp

import (
	"net"
	"sync"
	"time"
)

// writeErrorDelay is the longest time for which a replicaConn withholds a write error.
const writeErrorDelay = time.Second

// replicaConn is a connection to a replica that reports a write error only after its input has
// ended. A replica may refuse an upload and close the connection without reading it. A transport
// that saw the write error first would discard that response.
type replicaConn struct {
	net.Conn
	ended chan struct{} // closed when a read has failed or the connection is closed
	end   func()        // closes ended
}

func newReplicaConn(c net.Conn) *replicaConn {
	ended := make(chan struct{})
	return &replicaConn{Conn: c, ended: ended, end: sync.OnceFunc(func() { close(ended) })}
}

func (c *replicaConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if err != nil {
		c.end()
	}
	return n, err
}

func (c *replicaConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if err != nil {
		select {
		case <-c.ended:
		case <-time.After(writeErrorDelay):
		}
	}
	return n, err
}

func (c *replicaConn) Close() error {
	c.end()
	return c.Conn.Close()
}

// CloseWrite forwards the half-close of an upgraded connection.
func (c *replicaConn) CloseWrite() error { return c.Conn.(*net.TCPConn).CloseWrite() }
