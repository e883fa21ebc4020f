package cluster_test

import (
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"time"
)

// exhausted fails its first Accept as a process without free file descriptors does. Every test's Listener must survive that.
type exhausted struct {
	net.Listener
	failed bool
}

func (l *exhausted) Accept() (net.Conn, error) {
	if !l.failed {
		l.failed = true
		return nil, &net.OpError{Op: "accept", Err: os.NewSyscallError("accept4", syscall.EMFILE)}
	}
	return l.Listener.Accept()
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func TestAFloodEvictsOnlyItsOwnConnections(t *testing.T) {
	c := found(t, "c1")
	connect := func(from byte) net.Conn {
		d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, from)}}
		conn := must(d.Dial("tcp", c.addr))
		t.Cleanup(func() { conn.Close() })
		return conn
	}
	read := func(conn net.Conn, within time.Duration) error {
		conn.SetReadDeadline(time.Now().Add(within))
		_, err := conn.Read(make([]byte, 1))
		return err
	}
	bystander, oldest := connect(1), connect(2)
	for range 600 {
		connect(2)
	}
	if err := read(oldest, time.Minute); !errors.Is(err, io.EOF) {
		t.Errorf("the flood's oldest connection: %v", err)
	}
	// Had the handshake timeout closed that one, it would have closed this older one too.
	if err := read(bystander, 50*time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a connection from another address: %v", err)
	}
	conn := must(c.node(t, "n2").Dial(t.Context(), "first", "echo"))
	defer conn.Close()
	greeting(t, conn)
}
