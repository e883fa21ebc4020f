// Command gateway measures the gateway's data paths against nginx, HAProxy and, where asked, Caddy on this machine, in one run,
// with the candidates taking turns. The figure to trust is CPU: seconds of user and system time of the proxy's processes per
// 100,000 requests or messages. It needs root, nginx with its stream module, haproxy, wrk, h2load and taskset, and prints tables
// in Markdown.
//
//	go run ./test/bench/gateway [-rounds 5] [-seconds 3] [-conns 64,512] [-sizes 200,16384] [-engines loops,std] [-caddy]
//		[-http2 | -tls | -relay | -tokens | -static | -sessions | -routes 10000 | -websockets 5000 | -all]
package main

import (
	"cmp"
	"context"
	"flag"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast/holdfast/test/bench/must"
)

func main() {
	must.Main("bench gateway", func(ctx context.Context) { run(ctx, os.Args[1:]) })
}

func run(ctx context.Context, args []string) {
	switch {
	case len(args) > 0 && args[0] == "serve":
		serve(ctx, args[1:])
	case len(args) > 0 && args[0] == "echo":
		serveEcho(ctx)
	case len(args) > 0 && args[0] == "messages":
		exchange(args[1:])
	default:
		compare(ctx, args)
	}
}

// compare runs the measurements that the flags in args ask for.
func compare(ctx context.Context, args []string) {
	flags := flag.NewFlagSet("gateway", flag.ContinueOnError)
	rounds := flags.Int("rounds", 5, "rounds; the median is printed")
	seconds := flags.Int("seconds", 3, "length of one measurement")
	conns := flags.String("conns", "64,512", "client connections")
	sizes := flags.String("sizes", "200,16384", "sizes of the response's body")
	engines := flags.String("engines", "loops,std", "data paths of the gateway")
	sockets := flags.Int("websockets", 0, "measure the memory of that many idle WebSockets instead")
	http2 := flags.Bool("http2", false, "measure HTTP/2 in clear text instead, with h2load")
	secure := flags.Bool("tls", false, "measure TLS instead: HTTP/1.1, handshakes, HTTP/2")
	relay := flags.Bool("relay", false, "measure relays of TCP and UDP instead")
	tokens := flags.Bool("tokens", false, "measure what rules of routes cost instead: a limit, headers, tokens")
	files := flags.Bool("static", false, "measure static files instead")
	sessions := flags.Bool("sessions", false, "measure what sessions cost instead")
	routes := flags.Int("routes", 0, "measure what that many routes cost instead, against one")
	caddy := flags.Bool("caddy", false, "measure Caddy too, which is built first")
	all := flags.Bool("all", false, "measure all of it, one after the other")
	must.Do(flags.Parse(args))
	counts := numbers(*conns)
	bodies := numbers(*sizes)
	dir := must.Get(os.MkdirTemp("", "holdfast-bench-gateway-"))
	defer os.RemoveAll(dir)
	b := &bench{dir: dir, length: time.Duration(*seconds) * time.Second}
	defer b.stop()
	b.start(ctx, strings.Split(*engines, ","), bodies)
	if *caddy {
		b.caddy(ctx)
	}
	measurements := []struct {
		asked bool
		run   func()
	}{
		{*sockets > 0 || *all, func() { b.sockets(ctx, cmp.Or(*sockets, 5000)) }},
		{*http2 || *all, func() { b.http2(ctx, *rounds, bodies, "in clear text", b.speakers(), (*proxy).clear) }},
		{*secure || *all, func() { b.secure(ctx, *rounds, bodies) }},
		{*relay || *all, func() { b.relay(ctx, *rounds) }},
		{*tokens || *all, func() { b.tokens(ctx, *rounds) }},
		{*files || *all, func() { b.files(ctx, *rounds) }},
		{*sessions || *all, func() { b.sessions(ctx, *rounds) }},
		{*routes > 0 || *all, func() { b.routes(ctx, *rounds, cmp.Or(*routes, 10_000)) }},
	}
	candidates, special := b.proxies[1:], false
	for _, m := range measurements {
		if m.asked {
			special = true
			m.run()
		}
	}
	if !special || *all {
		b.proxied(ctx, *rounds, bodies, counts, candidates)
	}
}
func numbers(list string) []int {
	var all []int
	for _, s := range strings.Split(list, ",") {
		n, err := strconv.Atoi(s)
		if err != nil || n <= 0 {
			must.Failf("not a list of numbers: %s", list)
		}
		all = append(all, n)
	}
	return all
}
