package gateway

import (
	"bufio"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// trickle sends one byte of each write at a time.
type trickle struct{ net.Conn }

func (c trickle) Write(p []byte) (int, error) {
	for i := range p {
		if _, err := c.Conn.Write(p[i : i+1]); err != nil {
			return i, err
		}
	}
	return len(p), nil
}

// Read gives one byte at a time.
func (c trickle) Read(p []byte) (int, error) { return iotest.OneByteReader(c.Conn).Read(p) }

func (r *tlsRig) dialTCP() net.Conn {
	r.t.Helper()
	c, err := net.Dial("tcp", r.secure)
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { c.Close() })
	_ = c.SetDeadline(time.Now().Add(30 * time.Second))
	return c
}

func (r *tlsRig) secured(c net.Conn, change func(*tls.Config)) *tls.Conn {
	cfg := &tls.Config{RootCAs: r.roots, ServerName: "shop.test", NextProtos: []string{"http/1.1"}}
	if change != nil {
		change(cfg)
	}
	return tls.Client(c, cfg)
}

// roundTrip sends head on c and returns the response and its body.
func roundTrip(t *testing.T, c net.Conn, br *bufio.Reader, head string) (*http.Response, string) {
	t.Helper()
	if _, err := io.WriteString(c, head+"\r\nHost: shop.test\r\n\r\n"); err != nil {
		t.Fatal(err)
	}
	resp, err := http.ReadResponse(br, nil)
	if err != nil {
		t.Fatal(err)
	}
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp, string(body)
}

// The gateway handles records that arrive byte by byte and records that hold many requests.
func TestRecordsAreSplitAndJoined(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r := newTLSRig(t, engine)
		port := testenv.Port(t)
		r.deploy(1, secureSpec(port, local()))
		r.serve(1, port, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
			n, _ := io.Copy(io.Discard, req.Body)
			fmt.Fprintf(w, "%s %d", req.URL.Path, n)
		}))
		for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
			c := r.secured(trickle{r.dialTCP()}, func(cfg *tls.Config) { cfg.MinVersion, cfg.MaxVersion = version, version })
			br := bufio.NewReader(c)
			for i := range 3 {
				if resp, body := roundTrip(t, c, br, fmt.Sprintf("GET /%d HTTP/1.1", i)); body != fmt.Sprintf("/%d 0", i) {
					t.Errorf("%s: %d %q", tls.VersionName(version), resp.StatusCode, body)
				}
			}
			big := strings.Repeat("b", 100<<10)
			all := "GET /a HTTP/1.1\r\nHost: shop.test\r\n\r\nPUT /b HTTP/1.1\r\nHost: shop.test\r\nContent-Length: 102400\r\n\r\n" + big
			whole := r.secured(r.dialTCP(), func(cfg *tls.Config) { cfg.MinVersion, cfg.MaxVersion = version, version })
			if _, err := io.WriteString(whole, all); err != nil {
				t.Fatal(err)
			}
			br = bufio.NewReader(whole)
			for _, want := range []string{"/a 0", "/b 102400"} {
				resp, err := http.ReadResponse(br, nil)
				if err != nil {
					t.Fatal(err)
				}
				if body, _ := io.ReadAll(resp.Body); string(body) != want {
					t.Errorf("%s: %q, want %q", tls.VersionName(version), body, want)
				}
			}
		}
	})
}

// A large response takes many records, and a slow client does not block others.
func TestLargeResponseOverTLS(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r := newTLSRig(t, engine)
		port := testenv.Port(t)
		r.deploy(1, secureSpec(port, local()))
		const size = 8 << 20
		r.serve(1, port, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Write(make([]byte, size))
		}))
		slow := r.secured(r.dialTCP(), nil)
		if _, err := io.WriteString(slow, "GET / HTTP/1.1\r\nHost: shop.test\r\nConnection: close\r\n\r\n"); err != nil {
			t.Fatal(err)
		}
		if _, body := r.ask(r.https("http/1.1"), "https://shop.test/"); len(body) != size {
			t.Errorf("%d bytes", len(body))
		}
		resp, err := http.ReadResponse(bufio.NewReader(slow), nil)
		if err != nil {
			t.Fatal(err)
		}
		if n, err := io.Copy(io.Discard, resp.Body); n != size || err != nil {
			t.Errorf("%d bytes, %v", n, err)
		}
	})
}

// A "Connection: close" response ends with close_notify, so that the client can tell it from
// truncation.
func TestCloseNotify(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r := newTLSRig(t, engine)
		port := testenv.Port(t)
		r.deploy(1, secureSpec(port, local()))
		r.serve(1, port, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
			if req.URL.Path == "/cut" {
				w.Header().Set("Content-Length", "100000") // too large to be buffered in full
				w.Write([]byte("part"))
				w.(http.Flusher).Flush()
				panic(http.ErrAbortHandler)
			}
			io.WriteString(w, "whole")
		}))
		cut := errCutOff
		if r.gw.cfg.Engine == "std" {
			cut = nil // net/http sends close_notify anyway; the length shows the truncation
		}
		for path, want := range map[string]error{"/": nil, "/cut": cut} {
			c := r.secured(eofCounts{r.dialTCP()}, nil)
			io.WriteString(c, "GET "+path+" HTTP/1.1\r\nHost: shop.test\r\nConnection: close\r\n\r\n")
			if _, err := io.ReadAll(c); !errors.Is(err, want) {
				t.Errorf("%s: ended with %v, want %v", path, err, want)
			}
		}
	})
}

var errCutOff = errors.New("the socket ended")

// eofCounts turns a TCP EOF into an error, which crypto/tls would otherwise ignore.
type eofCounts struct{ net.Conn }

func (c eofCounts) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if err == io.EOF { //nolint:errorlint // Read returns io.EOF unwrapped
		err = errCutOff
	}
	return n, err
}

// A client that half-closes with close_notify still gets its response.
func TestHalfCloseOverTLS(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r := newTLSRig(t, engine)
		port := testenv.Port(t)
		r.deploy(1, secureSpec(port, local()))
		r.serve(1, port, text("hello"))
		c := r.secured(r.dialTCP(), nil)
		br := bufio.NewReader(c)
		if _, body := roundTrip(t, c, br, "GET / HTTP/1.1"); body != "hello" {
			t.Errorf("%q", body)
		}
		if err := c.CloseWrite(); err != nil {
			t.Fatal(err)
		}
		if rest, err := io.ReadAll(br); err != nil || len(rest) > 0 {
			t.Errorf("then %q, %v", rest, err)
		}
	})
}

// A route that compresses is delegated to package nethttp, together with the input already read.
func TestTLSConnectionIsDelegated(t *testing.T) {
	r := newTLSRig(t, func(*Config) {})
	port := testenv.Port(t)
	spec := secureSpec(port, local())
	spec.Routes = append(spec.Routes, holdfast.Route{
		Host: "shop.test", PathPrefix: "/old", Port: port, Redirect: &holdfast.Redirect{Code: 302, Path: "/new"},
		Compress: &holdfast.Compress{Encodings: []string{"gzip"}, Types: []string{"text/html"}},
	})
	r.deploy(1, spec)
	r.serve(1, port, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		io.WriteString(w, req.URL.Path+" "+req.Header.Get("X-Forwarded-Proto"))
	}))
	c := r.secured(r.dialTCP(), nil)
	br := bufio.NewReader(c)
	for _, step := range []struct{ head, want string }{
		{"GET /a HTTP/1.1", "200 /a https"},
		{"GET /old HTTP/1.1", "302 "},
		{"GET /b HTTP/1.1", "200 /b https"},
	} {
		resp, body := roundTrip(t, c, br, step.head)
		if got := fmt.Sprint(resp.StatusCode, " ", body); !strings.HasPrefix(got, step.want) {
			t.Errorf("%s: %q, want %q", step.head, got, step.want)
		}
		if resp.Header.Get("Strict-Transport-Security") == "" {
			t.Errorf("%s: no HSTS", step.head)
		}
	}
}

// Clients that send nothing, a partial ClientHello or garbage are dropped in time and block no
// others.
func TestBadHellos(t *testing.T) {
	r := newTLSRig(t, func(c *Config) { c.Loops, c.Limits.Head = 1, time.Second })
	port := testenv.Port(t)
	r.deploy(1, secureSpec(port, local()))
	r.serve(1, port, text("hello"))
	for name, c := range map[string]struct{ sent, want string }{
		"silence":            {"", ""},
		"half a hello":       {"\x16\x03\x01\x01\x00\x01\x00\x00\xfc\x03\x03", ""},
		"a hello too large":  {"\x16\x03\x01\x40\x00\x01\xff\x00\x00\x03\x03", ""},
		"an empty record":    {"\x16\x03\x01\x00\x00", ""},
		"nonsense":           {"\x80\x2e\x01\x00\x02", ""},
		"an invalid hello":   {"\x16\x03\x01\x00\x06\x01\x00\x00\x02\x03\x03", "\x15\x03\x01\x00\x02\x02\x32"}, // alert: decode_error
		"HTTP in clear text": {"GET / HTTP/1.1\r\nHost: x\r\n\r\n", "HTTP/1.1 400 "},
	} {
		conn := r.dialTCP()
		io.WriteString(conn, c.sent)
		if got, err := io.ReadAll(conn); !strings.HasPrefix(string(got), c.want) || c.want == "" && len(got) > 0 {
			t.Errorf("%s: answered %q, %v, want %q", name, got, err, c.want)
		}
		if _, body := r.ask(r.https("http/1.1"), "https://shop.test/"); body != "hello" {
			t.Errorf("another client after %s: %q", name, body)
		}
	}
}

// Stalled handshakes do not delay other clients.
func TestSlowHandshakes(t *testing.T) {
	r := newTLSRig(t, func(c *Config) { c.Loops, c.Limits.Head = 1, time.Second })
	port := testenv.Port(t)
	r.deploy(1, secureSpec(port, local()))
	r.serve(1, port, text("hello"))
	var stuck []net.Conn
	for range 50 {
		c := r.dialTCP()
		go r.secured(deaf{c}, nil).Handshake()
		stuck = append(stuck, c)
	}
	if _, body := r.ask(r.https("http/1.1"), "https://shop.test/"); body != "hello" {
		t.Errorf("another client: %q", body)
	}
	for _, c := range stuck {
		if _, err := io.Copy(io.Discard, c); err != nil && !strings.Contains(err.Error(), "reset") {
			t.Errorf("a handshake that is not gone on with: %v", err)
		}
	}
}

// deaf is a connection that never receives anything.
type deaf struct{ net.Conn }

func (deaf) Read([]byte) (int, error) { select {} }

// TLS 1.2 renegotiation is refused. The client is openssl.
func TestRenegotiationIsRefused(t *testing.T) {
	testenv.Program(t, "openssl")
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r := newTLSRig(t, engine)
		port := testenv.Port(t)
		r.deploy(1, secureSpec(port, local()))
		r.serve(1, port, text("hello"))
		root := filepath.Join(t.TempDir(), "root.pem")
		if err := os.WriteFile(root, r.root, 0o600); err != nil {
			t.Fatal(err)
		}
		cmd := exec.CommandContext(t.Context(), "openssl", "s_client", "-connect", r.secure, "-servername", "shop.test", "-tls1_2", "-CAfile", root)
		cmd.Stdin = strings.NewReader("R\n")
		out, err := cmd.CombinedOutput()
		if err == nil || !strings.Contains(string(out), "alert unexpected message") {
			t.Errorf("%v: %s", err, out)
		}
	})
}

// A TLS session from one loop can be resumed on any.
func TestSessionsAreResumed(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r := newTLSRig(t, func(c *Config) { engine(c); c.Loops = 4 })
		port := testenv.Port(t)
		r.deploy(1, secureSpec(port, local()))
		r.serve(1, port, text("hello"))
		cache := tls.NewLRUClientSessionCache(1)
		for i := range 8 {
			c := r.secured(r.dialTCP(), func(cfg *tls.Config) { cfg.ClientSessionCache = cache })
			if _, body := roundTrip(t, c, bufio.NewReader(c), "GET / HTTP/1.1"); body != "hello" {
				t.Errorf("%q", body)
			}
			if got := c.ConnectionState().DidResume; got != (i > 0) {
				t.Errorf("connection %d: resumed is %v", i, got)
			}
		}
	})
}
