package gateway

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// refused reports whether a connection from the loopback address from to addr is closed without a
// response after sending first.
func refused(t *testing.T, from, addr, first string) bool {
	t.Helper()
	d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}, Timeout: 20 * time.Second}
	c, err := d.DialContext(t.Context(), "tcp", addr)
	if err != nil {
		return errors.Is(err, unix.ECONNRESET)
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(20 * time.Second))
	_, _ = io.WriteString(c, first) // it may be too late
	n, err := c.Read(make([]byte, 1))
	return n == 0 && err != nil && !errors.Is(err, os.ErrDeadlineExceeded)
}

func TestClientConnectionLimit(t *testing.T) {
	onText(t, func(t *testing.T, engine func(*Config)) {
		r := newTLSRig(t, func(c *Config) { engine(c); c.Hold.ClientConns, c.Proxies = 2, proxies })
		port, published := testenv.Port(t), testenv.Port(t)
		spec := secureSpec(port, local())
		spec.Ports = []holdfast.Port{{Target: port + 1, Published: published, Protocol: "tcp", Mode: "ingress", HostIP: "127.0.0.1"}}
		r.deploy(1, spec)
		r.serve(1, port, http.HandlerFunc(echoClient))
		r.eventually("the port is open", func() bool { return len(r.gw.Ports()) == 1 })
		to := func(from string) net.Conn { return dialFrom(t, from, r.addr) }

		one, two := to("127.8.0.1"), to("127.8.0.1")
		sendRequest(t, one, plainRequest)
		sendRequest(t, two, rareRequest) // now delegated to package nethttp
		for what, addr := range map[string]string{"http": r.addr, "https": r.secure, "tcp": fmt.Sprint("127.0.0.1:", published)} {
			if !refused(t, "127.8.0.1", addr, "") {
				t.Errorf("a third, of %s, was let in", what)
			}
		}
		sendRequest(t, to("127.8.0.2"), plainRequest) // another client
		sendRequest(t, one, plainRequest)             // still works
		two.Close()
		r.eventually("one may come when one has left", func() bool {
			return !refused(t, "127.8.0.1", r.addr, plainRequest)
		})

		// Clients behind a proxy are counted; the proxy itself is not.
		var kept []net.Conn
		for range 2 {
			c := to("127.7.0.1")
			sendRequest(t, c, header("v2")+plainRequest)
			kept = append(kept, c)
		}
		if !refused(t, "127.7.0.1", r.addr, header("v2")) {
			t.Error("a third of a client behind a proxy was let in")
		}
		for range 3 {
			c := to("127.7.0.1")
			sendRequest(t, c, "PROXY UNKNOWN\r\n"+plainRequest)
			kept = append(kept, c)
		}
		for _, c := range kept {
			c.Close()
		}
		if n := r.gw.set.Clients().Refused(); n < 4 {
			t.Errorf("%d refusals are counted", n)
		}
	})
}

// A connection is no longer counted after it ends, however it ends.
func TestClosedConnectionsAreUncounted(t *testing.T) {
	onText(t, func(t *testing.T, engine func(*Config)) {
		r := newTLSRig(t, func(c *Config) { engine(c); c.Hold.ClientConns = 1 })
		port := testenv.Port(t)
		r.deploy(1, secureSpec(port, local()))
		r.serve(1, port, http.HandlerFunc(echoClient))
		const from = "127.8.0.3"
		gone := func(what string) {
			t.Helper()
			r.eventually("there is room after "+what, func() bool {
				clients, addr := r.gw.set.Clients(), netip.MustParseAddr(from)
				if !clients.Enter(addr) {
					return false
				}
				clients.Leave(addr)
				return true
			})
		}
		for _, text := range []string{"nonsense\r\n\r\n", plainRequest, rareRequest} {
			for _, addr := range []string{r.addr, r.secure} {
				c := dialFrom(t, from, addr)
				io.WriteString(c, text)
				c.Read(make([]byte, 1)) // a response or EOF
				c.Close()
				gone(text + " to " + addr)
			}
		}
		for _, version := range []string{"1.1", "1.0"} {
			c := dialFrom(t, from, r.secure)
			secured := tls.Client(c, &tls.Config{RootCAs: r.roots, ServerName: "shop.test"})
			sendRequest(t, secured, "GET / HTTP/"+version+"\r\nHost: shop.test\r\n\r\n")
			c.Close()
			gone("TLS with HTTP/" + version)
		}
	})
}
