package cluster

import (
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func tcpPair(t *testing.T) (client, server net.Conn) {
	t.Helper()
	l, err := Listening.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if client, err = Plain.DialContext(t.Context(), "tcp", l.Addr().String()); err != nil {
		t.Fatal(err)
	}
	if server, err = l.Accept(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close(); server.Close() })
	return closeOnDeadPeer(client), server
}

func TestAPeerMayStopReading(t *testing.T) {
	t.Parallel()
	client, server := tcpPair(t)
	const size = 64 << 20 // more than the socket buffers hold
	written := make(chan error, 1)
	go func() {
		_, err := client.Write(make([]byte, size))
		written <- err
	}()
	select {
	case err := <-written:
		t.Fatalf("the write ended before the peer read it: %v", err)
	case <-time.After(2 * peerTimeout):
	}
	if _, err := io.CopyN(io.Discard, server, size); err != nil {
		t.Fatal(err)
	}
	if err := <-written; err != nil {
		t.Fatal(err)
	}
}

func TestUnacknowledgedDataClosesTheConnection(t *testing.T) {
	t.Parallel()
	client, server := tcpPair(t)
	raw, err := server.(*net.TCPConn).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	// The server drops all packets and sends none, like a machine without power.
	dropAll := unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
	controlErr := raw.Control(func(fd uintptr) {
		err = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &dropAll)
	})
	if errors.Is(err, unix.EPERM) {
		t.Skip("this kernel allows TCP socket filters only with CAP_NET_ADMIN")
	}
	if err := errors.Join(err, controlErr, server.(*net.TCPConn).SetKeepAlive(false), client.SetDeadline(time.Now().Add(time.Minute))); err != nil {
		t.Fatal(err)
	}
	if _, err := client.Write([]byte("request")); err != nil {
		t.Fatal(err)
	}
	if _, err := client.Read(make([]byte, 1)); !errors.Is(err, unix.ETIMEDOUT) {
		t.Fatalf("read: %v, want ETIMEDOUT", err)
	}
}

func TestAStreamNeedsAReader(t *testing.T) {
	t.Parallel()
	client, _ := tcpPair(t)
	if err := errors.Join(requireReader(client), client.SetDeadline(time.Now().Add(time.Minute))); err != nil {
		t.Fatal(err)
	}
	if _, err := client.Write(make([]byte, 64<<20)); !errors.Is(err, unix.ETIMEDOUT) {
		t.Fatalf("write: %v, want ETIMEDOUT", err)
	}
}
