package main

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast/holdfast/test/bench/must"
)

const (
	backendPort = 18080 // on 127.9.0.1 to 127.9.0.4
	proxyCPU    = "0"   // the proxies' core
	loadCPU     = "1"   // the core of the backend and of wrk
)

// proxy is one candidate.
type proxy struct {
	name   string
	port   int // of HTTP/1.1
	h2     int // cleartext HTTP/2 port; 0 means the same as port
	secure int // of HTTPS
	tcp    int // proxied to the echo server, as is udp
	udp    int
	path   string // request path prefix
	script string // of wrk
	cmd    *exec.Cmd
}

// url returns the candidate's URL for a file of the given size.
func (p *proxy) url(size int) string {
	host := "127.0.0.1"
	if p.port == backendPort {
		host = "127.9.0.1"
	}
	return fmt.Sprintf("http://%s:%d%s/%d", host, p.port, p.path, size)
}

// secureURL is like url for HTTPS, with the certificate's host name.
func (p *proxy) secureURL(size int) string {
	return fmt.Sprintf("https://localhost:%d/%d", p.secure, size)
}

func backends() []string {
	var all []string
	for i := 1; i <= 4; i++ {
		all = append(all, fmt.Sprintf("127.9.0.%d", i))
	}
	return all
}

// start starts the backend and all candidates.
func (b *bench) start(ctx context.Context, engines []string, sizes []int) {
	b.certify()
	b.backend(ctx, sizes)
	serveSockets(ctx)
	b.nginx(ctx)
	b.haproxy(ctx)
	for i, engine := range engines {
		b.gateway(ctx, "holdfast "+engine, engine, 18100+i)
	}
}

// launch starts a candidate on a core and waits until it answers.
func (b *bench) launch(ctx context.Context, name string, port int, cpu string, argv ...string) *proxy {
	p := &proxy{name: name, port: port, cmd: b.spawn(ctx, cpu, argv...)}
	b.proxies = append(b.proxies, p)
	for end := time.Now().Add(20 * time.Second); ; time.Sleep(20 * time.Millisecond) {
		if resp, err := http.Get(p.url(200)); err == nil {
			resp.Body.Close()
			return p
		}
		if time.Now().After(end) {
			must.Failf("start %s: it does not answer", name)
		}
	}
}

// gateway launches this program as a gateway. See serve for mode.
func (b *bench) gateway(ctx context.Context, name, engine string, port int, mode ...string) *proxy {
	return b.launch(ctx, name, port, proxyCPU, append([]string{must.Get(os.Executable()), "serve", engine, fmt.Sprint(port)}, mode...)...)
}

// spawn starts a program on a core.
func (b *bench) spawn(ctx context.Context, cpu string, argv ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "taskset", append([]string{"-c", cpu}, argv...)...)
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must.Do(cmd.Start())
	b.started = append(b.started, cmd)
	return cmd
}

func (b *bench) stop() {
	for _, cmd := range b.started {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		_ = cmd.Wait()
	}
}

func (b *bench) file(name string) string { return filepath.Join(b.dir, name) }

func (b *bench) write(name, text string) string {
	must.Do(os.WriteFile(b.file(name), []byte(text), 0o644))
	return b.file(name)
}

const nginxCommon = `
daemon off; master_process on; worker_processes 1; worker_rlimit_nofile 20000; pid %[1]s/%[2]s.pid; error_log stderr crit;
events { worker_connections 18000; }
http {
	access_log off; keepalive_requests 100000000; keepalive_timeout 600s; sendfile on; tcp_nodelay on;
	client_body_temp_path %[1]s/tmp-%[2]s; proxy_temp_path %[1]s/tmp-%[2]s-p; fastcgi_temp_path %[1]s/tmp-%[2]s-f;
	uwsgi_temp_path %[1]s/tmp-%[2]s-u; scgi_temp_path %[1]s/tmp-%[2]s-s;
	open_file_cache max=100;
	%[3]s
}
`

// backend starts one nginx that acts as four servers. It responds from memory because it shares a
// core with the clients. If that core were the bottleneck, the benchmark would measure how the
// proxies wait.
func (b *bench) backend(ctx context.Context, sizes []int) {
	const part = 1024
	server := fmt.Sprintf("server { set $part %s; ", strings.Repeat("x", part)) // no text may be longer than 4 KB
	for _, ip := range backends() {
		server += fmt.Sprintf("listen %s:%d; ", ip, backendPort)
	}
	for _, size := range sizes {
		server += fmt.Sprintf("location = /%d { return 200 %s%s; } ", size, strings.Repeat("${part}", size/part), strings.Repeat("x", size%part))
	}
	server += "}"
	must.Do(os.Chmod(b.dir, 0o755))
	path := b.write("backend.conf", fmt.Sprintf(nginxCommon, b.dir, "backend", server))
	b.launch(ctx, "backend", backendPort, loadCPU, "nginx", "-c", path)
}

func (b *bench) nginx(ctx context.Context) {
	var servers strings.Builder
	for _, ip := range backends() {
		fmt.Fprintf(&servers, "server %s:%d; ", ip, backendPort)
	}
	conf := fmt.Sprintf(`upstream ws { server 127.9.0.1:%[2]d; server 127.9.0.2:%[2]d; server 127.9.0.3:%[2]d; server 127.9.0.4:%[2]d; }
	upstream u { %[1]s keepalive 1024; keepalive_requests 100000000; keepalive_timeout 600s; }
	ssl_certificate %[3]s; ssl_certificate_key %[4]s; ssl_protocols TLSv1.2 TLSv1.3;
	server { listen 127.0.0.1:18090; listen 127.0.0.1:18092 http2; listen 127.0.0.1:18095 ssl http2; http2_max_concurrent_streams 128;
	location /ws {
		proxy_pass http://ws; proxy_http_version 1.1; proxy_set_header Connection upgrade; proxy_set_header Upgrade websocket;
		proxy_read_timeout 600s;
	}
	location / {
		proxy_pass http://u; proxy_http_version 1.1; proxy_set_header Connection ""; proxy_set_header Host $host;
		proxy_set_header X-Forwarded-For $remote_addr; proxy_buffers 8 16k;
	} }`, servers.String(), socketPort, b.file(certFile), b.file(keyFile))
	path := b.write("nginx.conf", fmt.Sprintf(nginxCommon, b.dir, "nginx", conf))
	p := b.launch(ctx, "nginx", 18090, proxyCPU, "nginx", "-c", path)
	p.h2, p.secure = 18092, 18095
}

func (b *bench) haproxy(ctx context.Context) {
	conf := fmt.Sprintf(`global
	maxconn 9000
	nbthread 1
defaults
	mode http
	timeout connect 5s
	timeout client 600s
	timeout server 600s
	http-reuse always
	option forwardfor
frontend f
	bind 127.0.0.1:18091
	bind 127.0.0.1:18093 proto h2
	bind 127.0.0.1:18096 ssl crt %s alpn h2,http/1.1
	maxconn 9000
	use_backend ws if { path_beg /ws }
	default_backend u
`, b.file(pairFile))
	ws, u := "backend ws\n\ttimeout tunnel 600s\n", "backend u\n"
	for i, ip := range backends() {
		ws += fmt.Sprintf("\tserver s%d %s:%d\n", i, ip, socketPort)
		u += fmt.Sprintf("\tserver s%d %s:%d pool-max-conn 1024\n", i, ip, backendPort)
	}
	path := b.write("haproxy.cfg", conf+ws+u)
	p := b.launch(ctx, "haproxy", 18091, proxyCPU, "haproxy", "-db", "-f", path)
	p.h2, p.secure = 18093, 18096
}
