package gateway

import (
	"bufio"
	"bytes"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/test/testenv"
)

var rewriteAttacks = flag.Bool("rewrite-attacks", false, "write what each proxy does into testdata/attacks")

// attack is one corpus case: the input and each proxy's expected result.
type attack struct {
	name, source, note string
	send               string      // over HTTP/1.1
	answer             string      // the replica's response to a plain request
	fields             [][2]string // over HTTP/2, with the body "abc"
	want               map[string]string
}

// differs reports whether the proxies differ.
func (a *attack) differs() bool {
	return a.want["nginx"] != a.want["holdfast"] || a.want["haproxy"] != a.want["holdfast"]
}

// attacked are the proxies of the corpus, the gateway first.
var attacked = []string{"holdfast", "nginx", "haproxy"}

func readAttacks(t *testing.T, path string) []*attack {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	var all []*attack
	for i, line := range strings.Split(string(data), "\n") {
		key, rest, _ := strings.Cut(line, " ")
		if key == "==" {
			all = append(all, &attack{name: rest, want: map[string]string{}})
			continue
		}
		if key == "" {
			continue
		}
		a := all[len(all)-1]
		switch key {
		case "source":
			a.source = rest
		case "note":
			a.note = rest
		case "send":
			a.send += unquote(t, path, i, rest)
		case "answer":
			a.answer += unquote(t, path, i, rest)
		case "field":
			name, err := strconv.QuotedPrefix(rest)
			if err != nil {
				t.Fatalf("%s:%d: %v", path, i+1, err)
			}
			a.fields = append(a.fields, [2]string{unquote(t, path, i, name), unquote(t, path, i, strings.TrimSpace(rest[len(name):]))})
		default:
			if !slices.Contains(attacked, key) {
				t.Fatalf("%s:%d: unknown key %q", path, i+1, key)
			}
			a.want[key] = rest
		}
	}
	return all
}

func unquote(t *testing.T, path string, i int, s string) string {
	t.Helper()
	v, err := strconv.Unquote(s)
	if err != nil {
		t.Fatalf("%s:%d: %s: %v", path, i+1, s, err)
	}
	return v
}

func writeAttacks(t *testing.T, path string, all []*attack) {
	t.Helper()
	var b strings.Builder
	for i, a := range all {
		if i > 0 {
			b.WriteByte('\n')
		}
		fmt.Fprintf(&b, "== %s\nsource %s\n", a.name, a.source)
		if a.send != "" {
			fmt.Fprintf(&b, "send %q\n", a.send)
		}
		if a.answer != "" {
			fmt.Fprintf(&b, "answer %q\n", a.answer)
		}
		for _, f := range a.fields {
			fmt.Fprintf(&b, "field %q %q\n", f[0], f[1])
		}
		for _, p := range attacked {
			fmt.Fprintf(&b, "%s %s\n", p, a.want[p])
		}
		if a.note != "" {
			fmt.Fprintf(&b, "note %s\n", a.note)
		}
	}
	if err := os.WriteFile(path, []byte(b.String()), 0o644); err != nil {
		t.Fatal(err)
	}
}

// recorder is a replica that records its requests and responds as the case specifies.
type recorder struct {
	mu     sync.Mutex
	got    []string
	answer string
}

func (r *recorder) reset(answer string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.got, r.answer = nil, answer
}

func (r *recorder) seen() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.got)
}

func (r *recorder) serve(c net.Conn) {
	defer c.Close()
	br := bufio.NewReader(c)
	for {
		req, err := http.ReadRequest(br)
		if err != nil {
			return
		}
		body, err := io.ReadAll(req.Body)
		r.mu.Lock()
		if req.URL.Path != "/end" && err == nil { // a truncated request does not count
			r.got = append(r.got, describe(req, body))
		}
		answer := r.answer
		r.mu.Unlock()
		if answer == "" || req.URL.Path == "/end" {
			answer = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
			if _, err := io.WriteString(c, answer); err != nil {
				return
			}
			continue
		}
		_, _ = io.WriteString(c, answer) // then close
		return
	}
}

// describe formats a replica's request, omitting the headers that each proxy adds.
func describe(req *http.Request, body []byte) string {
	s := fmt.Sprintf("%s %s host=%q", req.Method, strings.Trim(strconv.QuoteToASCII(req.RequestURI), `"`), req.Host)
	names := make([]string, 0, len(req.Header))
	for name := range req.Header {
		switch name {
		case "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto", "Forwarded", "Connection", "Content-Length":
			if !strings.Contains(strings.Join(req.Header[name], ","), "6.6.6.6") {
				continue
			}
		}
		names = append(names, name)
	}
	slices.Sort(names)
	for _, name := range names {
		s += fmt.Sprintf(" %s=%.40q", name, strings.Join(req.Header[name], "|"))
	}
	if len(body) > 0 {
		s += fmt.Sprintf(" body=%q", body)
	}
	if len(req.Trailer) > 0 {
		s += fmt.Sprintf(" trailer=%v", req.Trailer)
	}
	return s
}

// proxyUnderAttack is one of the proxies, with a replica of its own.
type proxyUnderAttack struct {
	name     string
	addr, h2 string
	replica  *recorder
}

const attackNginx = `daemon off; master_process off; pid %[1]s/nginx.pid; error_log /dev/null crit;
events { worker_connections 1000; }
http {
	access_log off; client_body_timeout 3s; client_header_timeout 3s; send_timeout 3s; proxy_read_timeout 3s;
	client_body_temp_path %[1]s/a; proxy_temp_path %[1]s/b; fastcgi_temp_path %[1]s/c; uwsgi_temp_path %[1]s/d; scgi_temp_path %[1]s/e;
	upstream u { server %[2]s; keepalive 4; }
	server { listen 127.0.0.1:%[3]d; listen 127.0.0.1:%[4]d http2;
		location / { proxy_pass http://u; proxy_http_version 1.1; proxy_set_header Connection ""; proxy_set_header Host $http_host; } }
}
`

const attackHAProxy = `defaults
	mode http
	timeout connect 3s
	timeout client 3s
	timeout server 3s
	timeout http-request 3s
frontend f
	bind 127.0.0.1:%[2]d
	bind 127.0.0.1:%[3]d proto h2
	default_backend u
backend u
	server s %[1]s
`

func startAttacked(t *testing.T, name string) *proxyUnderAttack {
	t.Helper()
	p := &proxyUnderAttack{name: name, replica: &recorder{}}
	port := testenv.Port(t)
	r := newRig(t, func(c *Config) {
		c.Limits = upstream.Limits{Head: 3 * time.Second, Stall: 3 * time.Second, Response: 3 * time.Second}
	})
	r.deploy(1, httpSpec(port))
	rep := r.serveRaw(1, port, p.replica.serve)
	if p.addr, p.h2 = r.addr, r.addr; name == "holdfast" {
		return p
	}
	one, two := testenv.Port(t), testenv.Port(t)
	p.addr, p.h2 = fmt.Sprintf("127.0.0.1:%d", one), fmt.Sprintf("127.0.0.1:%d", two)
	replica, dir, conf := netip.AddrPortFrom(rep.ip, port), t.TempDir(), ""
	argv := []string{"nginx", "-c", filepath.Join(dir, "conf")}
	if conf = fmt.Sprintf(attackNginx, dir, replica, one, two); name == "haproxy" {
		conf = fmt.Sprintf(attackHAProxy, replica, one, two)
		argv = []string{"haproxy", "-db", "-f", filepath.Join(dir, "conf")}
	}
	if err := os.WriteFile(filepath.Join(dir, "conf"), []byte(conf), 0o644); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(testenv.Program(t, argv[0]), argv[1:]...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	r.eventually(name+" listens", func() bool {
		c, err := net.Dial("tcp", p.h2)
		if err == nil {
			c.Close()
		}
		return err == nil
	})
	return p
}

// run sends a to p and returns the client's responses followed by the replica's requests.
func (p *proxyUnderAttack) run(t *testing.T, a *attack) string {
	t.Helper()
	p.replica.reset(a.answer)
	var answered string
	if a.fields != nil {
		answered = p.ask2(t, a)
	} else {
		answered = p.ask1(t, a)
	}
	for _, got := range p.replica.seen() {
		// A reset request may already have been forwarded. What matters is that no other was.
		if a.answer == "" && !(answered == "reset" && strings.Contains(got, " /outer ")) {
			answered += " -> " + got
		}
	}
	return answered
}

func (p *proxyUnderAttack) ask1(t *testing.T, a *attack) string {
	t.Helper()
	c, err := net.Dial("tcp", p.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(20 * time.Second))
	send := a.send
	if a.answer != "" {
		send = "GET /outer HTTP/1.1\r\nHost: x\r\n\r\n"
	}
	go func() {
		// The last request closes the connection, so that all responses are read. A proxy may close
		// before it is sent.
		_, _ = io.WriteString(c, send+"GET /end HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
	}()
	br := bufio.NewReader(c)
	var all []string
	for {
		resp, err := http.ReadResponse(br, nil)
		if err != nil {
			break
		}
		body, err := io.ReadAll(resp.Body)
		what := fmt.Sprint(resp.StatusCode)
		if a.answer != "" && len(all) == 0 && resp.StatusCode < 400 {
			what += fmt.Sprintf(" %q", body)
			for _, name := range []string{"X", "Set-Cookie", "X-Hop"} {
				if v := resp.Header.Get(name); v != "" {
					what += fmt.Sprintf(" %s=%q", name, v)
				}
			}
		}
		if err != nil {
			what += " cut"
		}
		if all = append(all, what); a.answer != "" {
			break
		}
	}
	if len(all) == 0 {
		return "closed"
	}
	return strings.Join(all, " ")
}

func (p *proxyUnderAttack) ask2(t *testing.T, a *attack) string {
	t.Helper()
	c, err := net.Dial("tcp", p.h2)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(20 * time.Second))
	var block, out bytes.Buffer
	enc := hpack.NewEncoder(&block)
	for _, f := range a.fields {
		_ = enc.WriteField(hpack.HeaderField{Name: f[0], Value: f[1]}) // into memory
	}
	out.WriteString(http2.ClientPreface)
	fr := http2.NewFramer(&out, c)
	_ = fr.WriteSettings()
	_ = fr.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: block.Bytes(), EndHeaders: true})
	_ = fr.WriteData(1, true, []byte("abc"))
	if _, err := c.Write(out.Bytes()); err != nil {
		t.Fatal(err)
	}
	fr.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	for {
		f, err := fr.ReadFrame()
		switch f := f.(type) {
		case *http2.MetaHeadersFrame:
			return f.PseudoValue("status")
		case *http2.RSTStreamFrame:
			return "reset"
		case *http2.GoAwayFrame:
			return "goaway"
		}
		if err != nil {
			return "closed"
		}
	}
}

// TestAttacks sends the corpus in testdata/attacks through the gateway, nginx and HAProxy, and
// compares each result with the recorded one. The gateway's replica must not get a request for
// which the client got no response.
func TestAttacks(t *testing.T) {
	files, err := filepath.Glob("testdata/attacks/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatal(files, err)
	}
	proxies := make([]*proxyUnderAttack, len(attacked))
	for i, name := range attacked {
		proxies[i] = startAttacked(t, name)
	}
	for _, path := range files {
		all := readAttacks(t, path)
		for _, a := range all {
			t.Run(filepath.Base(path)+"/"+a.name, func(t *testing.T) {
				if a.differs() && a.note == "" && !*rewriteAttacks {
					t.Error("the proxies differ, and no note says why")
				}
				for _, p := range proxies {
					got := p.run(t, a)
					if answers, requests := strings.Count(" "+got, " 200"), strings.Count(got, " -> "); p.name == "holdfast" && a.answer == "" && requests > answers {
						t.Errorf("the replica got %d requests, the client %d answers: %s", requests, answers, got)
					}
					if *rewriteAttacks {
						a.want[p.name] = got
					} else if got != a.want[p.name] {
						t.Errorf("%s: %s\nwant: %s", p.name, got, a.want[p.name])
					}
				}
			})
		}
		if *rewriteAttacks {
			writeAttacks(t, path, all)
		}
	}
}
