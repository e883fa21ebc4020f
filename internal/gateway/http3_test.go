package gateway

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"

	"github.com/holdfast/holdfast/test/testenv"
)

// newQUICRig returns a rig whose gateway is serving the routes of secureSpec over HTTP/3.
func newQUICRig(t *testing.T, change func(*Config)) (r *tlsRig, port uint16) {
	t.Helper()
	r, port = newTLSRig(t, func(c *Config) {
		c.TLS.HTTP3 = true
		change(c)
	}), testenv.Port(t)
	r.deploy(1, secureSpec(port, local()))
	r.eventually("HTTP/3, with the routes", func() bool { return r.gw.tls.AltSvc() != "" && r.gw.tls.certs.Ready("shop.test") })
	return r, port
}

// http3 returns an HTTP/3 client that connects to the gateway for every host.
func (r *tlsRig) http3() *http.Client {
	tr := &http3.Transport{
		TLSClientConfig: &tls.Config{RootCAs: r.roots},
		Dial: func(ctx context.Context, _ string, tlsConfig *tls.Config, config *quic.Config) (*quic.Conn, error) {
			return quic.DialAddr(ctx, r.secure, tlsConfig, config)
		},
	}
	r.t.Cleanup(func() { tr.Close() })
	return &http.Client{Transport: tr, Timeout: 30 * time.Second}
}

func TestHTTP3(t *testing.T) {
	r, port := newQUICRig(t, func(*Config) {})
	r.serve(1, port, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		body, err := io.ReadAll(req.Body)
		if err != nil {
			return
		}
		w.Header().Set("Strict-Transport-Security", "max-age=1")
		fmt.Fprint(w, req.Proto, " ", req.Host, " ", req.URL, " ", req.Header.Get("X-Forwarded-Proto"), " ", len(body))
	}))
	c := r.http3()
	for _, size := range []int{0, 1, 3 << 20} { // the last exceeds the receive window
		resp, err := c.Post("https://shop.test/a%20b?c=d", "", strings.NewReader(strings.Repeat("x", size)))
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		want := fmt.Sprint("HTTP/1.1 shop.test /a%20b?c=d https ", size)
		if err != nil || resp.StatusCode != 200 || string(body) != want || resp.ProtoMajor != 3 {
			t.Errorf("%s %d %q, %v; want %q", resp.Proto, resp.StatusCode, body, err, want)
		}
		if got := resp.Header["Strict-Transport-Security"]; len(got) != 1 || got[0] != "max-age=86400" {
			t.Errorf("HSTS is %q", got)
		}
	}
	if _, err := c.Get("https://plain.test/"); err == nil {
		t.Error("a host without TLS is served")
	}
}

// Every response over TLS advertises this gateway's HTTP/3, and no other.
func TestAltSvc(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r, port := newQUICRig(t, engine)
		r.serve(1, port, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Alt-Svc", `h3=":1"`)
		}))
		_, number, _ := net.SplitHostPort(r.secure)
		want := fmt.Sprintf(`h3=":%s"; ma=86400`, number)
		for _, proto := range []string{"h2", "http/1.1"} {
			resp, _ := r.ask(r.https(proto), "https://shop.test/")
			if got := resp.Header["Alt-Svc"]; len(got) != 1 || got[0] != want {
				t.Errorf("%s: %q, want %q", proto, got, want)
			}
		}
		if resp, _ := r.ask(r.https("h2"), "http://plain.test/"); resp.Header.Get("Alt-Svc") != `h3=":1"` {
			t.Errorf("in clear text: %q", resp.Header["Alt-Svc"])
		}
	})
}

// An HTTP/3 request waits for a replica and continues on a draining one, which is drained once it
// responds.
func TestHTTP3HoldsAndDrains(t *testing.T) {
	r, port := newQUICRig(t, func(*Config) {})
	c := r.http3()
	answers := make(chan string, 1)
	go func() {
		resp, body := r.ask(c, "https://shop.test/")
		answers <- fmt.Sprint(resp.StatusCode, " ", body)
	}()
	r.eventually("a request is held", func() bool { return held(r.rig) == 1 })
	reached, finish := make(chan bool), make(chan bool)
	old := r.serve(1, port, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		reached <- true
		<-finish
		io.WriteString(w, "old")
	}))
	<-reached
	r.serve(1, port, text("new"))
	old.drain()
	if resp, body := r.ask(c, "https://shop.test/"); body != "new" {
		t.Errorf("while the old replica leaves: %d %q", resp.StatusCode, body)
	}
	r.eventually("one is in flight to the old replica", func() bool { return old.record() == 1 })
	finish <- true
	if got := <-answers; got != "200 old" {
		t.Errorf("from the leaving replica: %s", got)
	}
	old.drained()
}

// A client that disconnects releases its replica. A replica that aborts resets only the stream.
func TestHTTP3Abort(t *testing.T) {
	r, port := newQUICRig(t, func(*Config) {})
	left := make(chan bool, 1)
	r.serve(1, port, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		io.WriteString(w, "begun")
		_ = http.NewResponseController(w).Flush()
		if req.URL.Path == "/breaks" {
			panic(http.ErrAbortHandler)
		}
		<-req.Context().Done()
		left <- true
	}))
	c := r.http3()
	resp, err := c.Get("https://shop.test/breaks")
	if err == nil { // its head came before the reset
		_, err = io.ReadAll(resp.Body)
		resp.Body.Close()
	}
	if reset := new(http3.Error); !errors.As(err, &reset) || reset.ErrorCode != http3.ErrCodeInternalError {
		t.Errorf("a response that is not whole ended with %v", err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	req, _ := http.NewRequestWithContext(ctx, "GET", "https://shop.test/stays", nil)
	if resp, err = c.Do(req); err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	cancel()
	<-left
}

// On shutdown, in-flight HTTP/3 requests finish and no new ones are accepted.
func TestHTTP3Shutdown(t *testing.T) {
	r, port := newQUICRig(t, func(c *Config) { c.Grace = time.Minute })
	reached, finish := make(chan bool), make(chan bool)
	r.serve(1, port, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if req.URL.Path == "/none" { // before shutdown has started
			return
		}
		reached <- true
		<-finish
		io.WriteString(w, "done")
	}))
	c := r.http3()
	got := make(chan string, 1)
	go func() {
		_, body := r.ask(c, "https://shop.test/")
		got <- body
	}()
	<-reached
	ended := make(chan bool)
	go func() { r.end(); close(ended) }()
	r.eventually("no new connection", func() bool {
		resp, err := r.http3().Get("https://shop.test/none")
		if err == nil {
			resp.Body.Close()
		}
		return err != nil
	})
	finish <- true
	if body := <-got; body != "done" {
		t.Errorf("in flight: %q", body)
	}
	<-ended
	r.end = func() {}
}

// A successor serves and advertises HTTP/3 only after the old gateway's HTTP/3 requests have
// finished.
func TestUpgradeOverHTTP3(t *testing.T) {
	var secured TLS
	r, port := newQUICRig(t, func(c *Config) { secured = c.TLS })
	reached, finish := make(chan bool), make(chan bool)
	r.serve(1, port, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if req.URL.Path == "/slow" {
			reached <- true
			<-finish
		}
		io.WriteString(w, req.URL.Path)
	}))
	c, got := r.http3(), make(chan string, 1)
	go func() {
		_, body := r.ask(c, "https://shop.test/slow")
		got <- body
	}()
	<-reached
	former, wait := r.replace(func(c *Config) { c.TLS = secured })
	r.eventually("the former gateway tells of none", func() bool { return former.tls.AltSvc() == "" })
	if resp, body := r.ask(r.https("h2"), "https://shop.test/"); body != "/" || resp.Header.Get("Alt-Svc") != "" {
		t.Errorf("while the former has clients: %q, Alt-Svc %q", body, resp.Header["Alt-Svc"])
	}
	finish <- true
	if body := <-got; body != "/slow" {
		t.Errorf("in flight in the former gateway: %q", body)
	}
	wait()
	r.eventually("HTTP/3 again", func() bool { return r.gw.tls.AltSvc() != "" })
	if _, body := r.ask(r.http3(), "https://shop.test/again"); body != "/again" {
		t.Errorf("from the next gateway: %q", body)
	}
}

// An HTTP/2 client that has connected just before a handover gets to send its first request.
func TestUpgradeServesANewHTTP2Connection(t *testing.T) {
	var secured TLS
	r, port := newQUICRig(t, func(c *Config) { secured = c.TLS })
	r.serve(1, port, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "served") }))
	conn, err := r.https("h2").Transport.(*http.Transport).NewClientConn(t.Context(), "https", "shop.test:443")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	former, wait := r.replace(func(c *Config) { c.TLS = secured })
	r.eventually("the former gateway is stopping", func() bool { return former.tls.AltSvc() == "" })
	time.Sleep(50 * time.Millisecond) // lets a premature GOAWAY arrive
	if _, body := r.ask(&http.Client{Transport: conn}, "https://shop.test/"); body != "served" {
		t.Errorf("got %q", body)
	}
	wait()
}
