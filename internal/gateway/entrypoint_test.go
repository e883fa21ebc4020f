package gateway

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// Entrypoints are open while a route needs them. They yield to another program or to a service that
// publishes the port. Neither case keeps other ports closed.
func TestEntrypoints(t *testing.T) {
	onText(t, func(t *testing.T, engine func(*Config)) {
		r := newTLSRig(t, func(c *Config) { engine(c); c.TLS.HTTP3 = true })
		port, published := testenv.Port(t), testenv.Port(t)
		program := func(addr string) net.Listener {
			t.Helper()
			l, err := net.Listen("tcp", addr)
			if err != nil {
				t.Fatalf("no route needs %s, and it is taken: %v", addr, err)
			}
			return l
		}
		plain, secure := program(r.addr), program(r.secure)
		spec := secureSpec(port, local())
		spec.Ports = portSpec("tcp", published, port).Ports
		r.deploy(1, spec)
		r.serve(1, port, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) { io.WriteString(w, req.Host) }))
		missing := func(why string) func() bool {
			return func() bool {
				n := 0
				for _, p := range r.gw.Ports() {
					if p.Routes != "" && p.Service == "shop/web" && strings.Contains(p.Error, why) {
						n++
					}
				}
				return n == 2
			}
		}
		r.eventually("both are reported", missing("taken by another program"))
		r.eventually("the published port answers", func() bool {
			resp, err := http.Get(fmt.Sprint("http://127.0.0.1:", published))
			if err == nil {
				resp.Body.Close()
			}
			return err == nil && resp.StatusCode == 200
		})
		plain.Close()
		r.eventually("HTTP is served", func() bool {
			req, _ := http.NewRequest("GET", "http://"+r.addr, nil)
			req.Host = "plain.test"
			resp, err := r.client().Do(req)
			if err == nil {
				resp.Body.Close()
			}
			return err == nil && resp.StatusCode == 200
		})
		r.wantNoClearText("shop.test")
		secure.Close()
		r.eventually("HTTPS is served", func() bool { return len(r.gw.Ports()) == 1 })
		if _, body := r.ask(r.https("h2"), "https://shop.test/"); body != "shop.test" {
			t.Errorf("over HTTPS: %q", body)
		}

		// Another app publishes the HTTP port: the routes keep it.
		other := holdfast.Spec{Name: "proxy", Ports: portSpec("tcp", netip.MustParseAddrPort(r.addr).Port(), port).Ports}
		r.update(func(_ *store.Snapshot, tx *store.Tx) {
			tx.Put(&holdfast.Release{App: "blog", Service: "proxy", Number: 1, Spec: other})
			tx.Put(&holdfast.Service{App: "blog", Name: "proxy", Release: 1, Last: 1})
		})
		r.eventually("the port is reported", func() bool {
			return slices.ContainsFunc(r.gw.Ports(), func(p PortStatus) bool {
				return p.Service == "blog/proxy" && strings.Contains(p.Error, "serves the routes of other apps")
			})
		})
		if slices.ContainsFunc(r.gw.Ports(), func(p PortStatus) bool { return p.Routes != "" }) {
			t.Errorf("the routes lost a listener: %+v", r.gw.Ports())
		}

		// A service of the same app publishes it: that service gets it, and the routes' services
		// report an error.
		r.update(func(_ *store.Snapshot, tx *store.Tx) {
			tx.Delete(&holdfast.Service{App: "blog", Name: "proxy"})
			tx.Put(&holdfast.Release{App: "shop", Service: "proxy", Number: 1, Spec: other})
			tx.Put(&holdfast.Service{App: "shop", Name: "proxy", Release: 1, Last: 1})
		})
		r.eventually("it is open, and the routes' is reported", func() bool {
			open, lastErr := false, false
			for _, p := range r.gw.Ports() {
				open = open || p.Service == "shop/proxy" && p.Error == ""
				lastErr = lastErr || p.Routes == HTTP && strings.Contains(p.Error, "is published by shop/proxy")
			}
			return open && lastErr
		})

		// Without routes, no entrypoint is open.
		r.deploy(2, holdfast.Spec{})
		r.update(func(s *store.Snapshot, tx *store.Tx) {
			tx.Delete(&holdfast.Service{App: "shop", Name: "proxy"})
			for _, rep := range s.Replicas.All("") {
				tx.Delete(rep)
			}
		})
		for _, addr := range []string{r.addr, r.secure} {
			r.eventually(addr+" is free", func() bool {
				l, err := net.Listen("tcp", addr)
				if err == nil {
					l.Close()
				}
				return err == nil
			})
		}
	})
}

// A port published without an address listens on IPv4 and IPv6. With an address, it listens only
// there.
func TestPublishedPortsAreDualStack(t *testing.T) {
	r, published, target := newRig(t, nil), testenv.Port(t), testenv.Port(t)
	spec := portSpec("tcp", published, target)
	spec.Ports = append(spec.Ports, portSpec("udp", published, target).Ports...)
	spec.Ports[0].HostIP, spec.Ports[1].HostIP = "", ""
	r.deploy(1, spec)
	rep := r.serveUDP(target, "hello")
	l, err := net.Listen("tcp", netip.AddrPortFrom(rep.ip, target).String())
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			io.WriteString(c, "hello")
			c.Close()
		}
	}()
	r.eventually("ports open", func() bool { p := r.gw.Ports(); return len(p) == 2 && p[0].Error+p[1].Error == "" })
	for _, at := range []string{"127.0.0.1", "127.0.0.9", "::1"} {
		for _, network := range []string{"tcp", "udp"} {
			c, err := net.Dial(network, net.JoinHostPort(at, fmt.Sprint(published)))
			if err != nil {
				t.Errorf("%s to %s: %v", network, at, err)
				continue
			}
			if got := ask(t, c); got != "hello" { // a UDP reply from another address would be dropped
				t.Errorf("%s to %s: %q", network, at, got)
			}
			c.Close()
		}
	}
	spec.Ports[0].HostIP, spec.Ports[1].HostIP = "0.0.0.0", "0.0.0.0"
	r.deploy(2, spec)
	r.eventually("IPv6 is closed", func() bool {
		c, err := net.Dial("tcp", fmt.Sprintf("[::1]:%d", published))
		if err == nil {
			c.Close()
		}
		return err != nil
	})
}
