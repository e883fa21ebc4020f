package database

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"testing"
)

// tap records what a listener's connections receive.
type tap struct {
	net.Listener
	mu       sync.Mutex
	received string
}

type tappedConn struct {
	net.Conn
	tap *tap
}

func (l *tap) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return tappedConn{conn, l}, err
}

func (c tappedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.tap.mu.Lock()
	defer c.tap.mu.Unlock()
	c.tap.received += string(p[:n])
	return n, err
}

func TestTokenIsNotSentInTheClear(t *testing.T) {
	for i, step := range []struct {
		name     string
		password string // of the server's TLS; "" for none
		served   bool
	}{
		{"a manager", "secret", true},
		{"another database", "other", false},
		{"a server without TLS that has taken over the address", "", false},
	} {
		address := netip.AddrFrom4([4]byte{127, 78, byte(rand.N(256)), byte(i + 1)})
		l, err := net.Listen("tcp", fmt.Sprint(address, ":", ManagerPort))
		if err != nil {
			t.Skipf("listen on another loopback address: %v", err) // as on macOS
		}
		wire := &tap{Listener: l}
		if l = wire; step.password != "" {
			l = acceptTLS(wire, step.password)
		}
		server := &http.Server{Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})}
		go server.Serve(l)
		resp, err := NewPeers("secret").CallPrimary(t.Context(), address, PeerPath, nil)
		if err == nil {
			resp.Body.Close()
		}
		server.Close()
		wire.mu.Lock()
		if exposed := strings.Contains(wire.received, token("secret")); (err == nil) != step.served || exposed {
			t.Errorf("%s: error %v, and the token was exposed: %v", step.name, err, exposed)
		}
		wire.mu.Unlock()
	}
}
