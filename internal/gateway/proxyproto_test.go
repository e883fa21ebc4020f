package gateway

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/gateway/proxyproto"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// proxies are the tests' trusted proxies: loopback addresses that no test client uses.
var proxies = []netip.Prefix{netip.MustParsePrefix("127.7.0.0/16")}

var theClient = netip.MustParseAddrPort("203.0.113.9:4711")

// dialFrom connects to addr from a loopback address.
func dialFrom(t *testing.T, from, addr string) net.Conn {
	t.Helper()
	d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
	c, err := d.DialContext(t.Context(), "tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// sendRequest sends request on c and returns the response.
func sendRequest(t *testing.T, c io.ReadWriter, request string) string {
	t.Helper()
	if _, err := io.WriteString(c, request); err != nil {
		t.Fatal(err)
	}
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	return read(t, resp, err)
}

func echoClient(w http.ResponseWriter, r *http.Request) {
	io.WriteString(w, r.Header.Get("X-Forwarded-For"))
}

func header(v proxyproto.Version) string {
	return string(proxyproto.Append(nil, v, theClient, netip.MustParseAddrPort("198.51.100.1:80")))
}

const (
	plainRequest = "GET / HTTP/1.1\r\nHost: plain.test\r\n\r\n"
	rareRequest  = "GET / HTTP/1.1\r\nHost: plain.test\r\nExpect: 100-continue\r\n\r\n" // delegated to package nethttp
)

func TestProxyHeaderSetsClientAddress(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r := newTLSRig(t, func(c *Config) { engine(c); c.Proxies = proxies })
		port := testenv.Port(t)
		r.deploy(1, secureSpec(port, local()))
		r.serve(1, port, http.HandlerFunc(echoClient))
		for _, request := range []string{plainRequest, rareRequest} {
			for _, v := range []proxyproto.Version{proxyproto.V1, proxyproto.V2} {
				c := dialFrom(t, "127.7.0.1", r.addr)
				if got := sendRequest(t, c, header(v)+request); got != "203.0.113.9" {
					t.Errorf("%s, %.40q: the client is %q", v, request, got)
				}
			}
		}
		c := dialFrom(t, "127.7.0.1", r.addr)
		if got := sendRequest(t, c, "PROXY UNKNOWN\r\n"+plainRequest); got != "127.7.0.1" {
			t.Errorf("a proxy's own: %q", got)
		}
		if got := sendRequest(t, dialFrom(t, "127.8.0.1", r.addr), plainRequest); got != "127.8.0.1" {
			t.Errorf("no proxy: %q", got)
		}
		for _, request := range []string{"GET / HTTP/1.1\r\nHost: shop.test\r\n\r\n", "GET / HTTP/1.0\r\nHost: shop.test\r\n\r\n"} {
			c := dialFrom(t, "127.7.0.1", r.secure)
			io.WriteString(c, header(proxyproto.V2))
			secured := tls.Client(c, &tls.Config{RootCAs: r.roots, ServerName: "shop.test"})
			if got := sendRequest(t, secured, request); got != "203.0.113.9" {
				t.Errorf("over TLS, %.16q: the client is %q", request, got)
			}
		}
	})
}

func TestFragmentedProxyHeader(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r, port := newRig(t, func(c *Config) { engine(c); c.Proxies = proxies }), testenv.Port(t)
		r.deploy(1, httpSpec(port))
		r.serve(1, port, http.HandlerFunc(echoClient))
		c := dialFrom(t, "127.7.0.1", r.addr)
		whole := header(proxyproto.V2) + plainRequest
		for i := range len(whole) - 1 {
			io.WriteString(c, whole[i:i+1])
		}
		if got := sendRequest(t, c, whole[len(whole)-1:]); got != "203.0.113.9" {
			t.Errorf("the client is %q", got)
		}
	})
}

func TestProxiesWithoutAHeaderAreRefused(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r, port := newRig(t, func(c *Config) { engine(c); c.Proxies = proxies }), testenv.Port(t)
		r.deploy(1, httpSpec(port))
		r.serve(1, port, http.HandlerFunc(echoClient))
		for _, data := range []string{plainRequest, "PROXY TCP4 1.1.1.1\r\n" + plainRequest} {
			c := dialFrom(t, "127.7.0.1", r.addr)
			io.WriteString(c, data)
			if got, _ := io.ReadAll(c); strings.Contains(string(got), "200 OK") {
				t.Errorf("%.20q was served: %s", data, got)
			}
		}
		c := dialFrom(t, "127.8.0.1", r.addr) // not a trusted proxy, so this is invalid HTTP
		io.WriteString(c, header(proxyproto.V1)+plainRequest)
		if got, _ := io.ReadAll(c); !strings.Contains(string(got), " 400 ") {
			t.Errorf("a header of somebody else was answered %q", got)
		}
	})
}

// The client address, from a proxy's header or from the socket, is forwarded in the service's PROXY
// protocol version.
func TestTCPServicesGetProxyHeader(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		for _, v := range []proxyproto.Version{proxyproto.V1, proxyproto.V2} {
			r := newRig(t, func(c *Config) { engine(c); c.Proxies = proxies })
			published, target := testenv.Port(t), testenv.Port(t)
			spec := portSpec("tcp", published, target)
			spec.ProxyProtocol = string(v)
			r.deploy(1, spec)
			r.serveRaw(1, target, func(c net.Conn) { io.Copy(c, c); c.Close() })
			r.waitPort()
			addr := fmt.Sprintf("127.0.0.1:%d", published)
			for from, intro := range map[string]string{"127.7.0.1": header(proxyproto.V2), "127.8.0.1": ""} {
				c := dialFrom(t, from, addr)
				io.WriteString(c, intro+"hello")
				c.(*net.TCPConn).CloseWrite()
				got, err := io.ReadAll(c)
				h, n, parseErr := proxyproto.Parse(got)
				want := theClient
				if intro == "" {
					want = c.LocalAddr().(*net.TCPAddr).AddrPort()
				}
				if err != nil || parseErr != nil || h.From != want || h.To.String() != addr || string(got[n:]) != "hello" {
					t.Errorf("%s from %s: %v %v, %q, %v", v, from, h, parseErr, got, err)
				}
			}
		}
	})
}

// A real server must accept the gateway's header.
func TestNginxAcceptsProxyHeader(t *testing.T) {
	path := testenv.Program(t, "nginx")
	for _, v := range []proxyproto.Version{proxyproto.V1, proxyproto.V2} {
		r, published, target, ip := newRig(t, nil), testenv.Port(t), testenv.Port(t), nextIP()
		conf := filepath.Join(t.TempDir(), "nginx.conf")
		err := os.WriteFile(conf, fmt.Appendf(nil, `daemon off; master_process off; pid %[1]s/pid; error_log stderr crit; events {}
http { access_log off; server { listen %[2]s:%[3]d proxy_protocol; return 200 $proxy_protocol_addr:$proxy_protocol_port; } }`,
			filepath.Dir(conf), ip, target), 0o644)
		if err != nil {
			t.Fatal(err)
		}
		cmd, complaints := exec.CommandContext(t.Context(), path, "-c", conf), &bytes.Buffer{}
		cmd.Stderr = complaints
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { cmd.Process.Kill(); cmd.Wait() })
		r.eventually("nginx listens", func() bool {
			c, err := net.Dial("tcp", netip.AddrPortFrom(ip, target).String())
			if err == nil {
				c.Close()
			}
			return err == nil
		})
		spec := portSpec("tcp", published, target)
		spec.ProxyProtocol = string(v)
		r.deploy(1, spec)
		r.add(1, ip, nil).status(holdfast.Running, true)
		r.waitPort()
		c := dialFrom(t, "127.8.0.1", fmt.Sprintf("127.0.0.1:%d", published))
		if got := sendRequest(t, c, plainRequest); got != c.LocalAddr().String() {
			t.Errorf("%s: nginx says %q, want %s", v, got, c.LocalAddr())
		}
	}
}
