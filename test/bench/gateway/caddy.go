package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/holdfast/holdfast/test/bench/must"
)

// caddyVersion is what the gateway is measured against.
const caddyVersion = "v2.11.9"

// caddy builds Caddy, once for this machine, and starts it.
func (b *bench) caddy(ctx context.Context) {
	cache := must.Get(os.UserCacheDir())
	dir := filepath.Join(cache, "holdfast", "bench", "caddy-"+caddyVersion)
	program := filepath.Join(dir, "caddy")
	if _, err := os.Stat(program); err != nil {
		cmd := exec.CommandContext(ctx, "go", "install", "github.com/caddyserver/caddy/v2/cmd/caddy@"+caddyVersion)
		cmd.Env = append(os.Environ(), "GOBIN="+dir, "GOFLAGS=")
		cmd.Dir = b.dir // outside of this module
		if out, err := cmd.CombinedOutput(); err != nil {
			must.Failf("build caddy %s: %w: %s", caddyVersion, err, out)
		}
	}
	var to, sockets strings.Builder
	for _, ip := range backends() {
		fmt.Fprintf(&to, " %s:%d", ip, backendPort)
		fmt.Fprintf(&sockets, " %s:%d", ip, socketPort)
	}
	path := b.write("Caddyfile", fmt.Sprintf(`{
	admin off
	auto_https off
	persist_config off
	log {
		level ERROR
	}
	storage file_system %[4]s
	servers {
		protocols h1 h2 h2c
	}
}
(u) {
	reverse_proxy%[1]s {
		lb_policy least_conn
		transport http {
			keepalive_idle_conns_per_host 1024
		}
	}
}
http://:18110 {
	bind 127.0.0.1
	reverse_proxy /ws%[5]s
	import u
}
https://localhost:18111 {
	bind 127.0.0.1
	tls %[2]s %[3]s
	import u
}
`, to.String(), b.file(certFile), b.file(keyFile), b.file("caddy"), sockets.String()))
	p := b.launch(ctx, "caddy", 18110, proxyCPU, program, "run", "--adapter", "caddyfile", "--config", path)
	p.secure = 18111
}
