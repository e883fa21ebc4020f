package testenv

import (
	"net"
	"testing"
)

// Port returns a TCP port that nothing listens on, and reserves it until the test ends. The kernel
// gives it to no other caller or process, but a listener that sets SO_REUSEADDR, as Go's do, can
// bind it.
func Port(t testing.TB) uint16 {
	t.Helper()
	l, err := net.ListenTCP("tcp4", &net.TCPAddr{})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	port := l.Addr().(*net.TCPAddr).Port
	client, err := net.DialTCP("tcp4", nil, &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: port})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	accepted, err := l.Accept() // an open connection keeps its port allocated
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = accepted.Close() })
	return uint16(port)
}
