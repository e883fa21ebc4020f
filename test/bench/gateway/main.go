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
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "bench gateway:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	if len(args) > 0 {
		switch args[0] {
		case "serve":
			return serve(ctx, args[1:])
		case "echo":
			return serveEcho(ctx)
		case "messages":
			return exchange(args[1:])
		}
	}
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
	if err := flags.Parse(args); err != nil {
		return err
	}
	counts, err := numbers(*conns)
	if err != nil {
		return err
	}
	bodies, err := numbers(*sizes)
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "holdfast-bench-gateway-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	b := &bench{dir: dir, length: time.Duration(*seconds) * time.Second}
	defer b.stop()
	if err := b.start(ctx, strings.Split(*engines, ","), bodies); err != nil {
		return err
	}
	if *caddy {
		if err := b.caddy(ctx); err != nil {
			return err
		}
	}
	measurements := []struct {
		asked bool
		run   func() error
	}{
		{*sockets > 0 || *all, func() error { return b.sockets(ctx, cmp.Or(*sockets, 5000)) }},
		{*http2 || *all, func() error { return b.http2(ctx, *rounds, bodies, "in clear text", b.speakers(), (*proxy).clear) }},
		{*secure || *all, func() error { return b.secure(ctx, *rounds, bodies) }},
		{*relay || *all, func() error { return b.relay(ctx, *rounds) }},
		{*tokens || *all, func() error { return b.tokens(ctx, *rounds) }},
		{*files || *all, func() error { return b.files(ctx, *rounds) }},
		{*sessions || *all, func() error { return b.sessions(ctx, *rounds) }},
		{*routes > 0 || *all, func() error { return b.routes(ctx, *rounds, cmp.Or(*routes, 10_000)) }},
	}
	candidates, special := b.proxies[1:], false
	for _, m := range measurements {
		if !m.asked {
			continue
		}
		special = true
		if err := m.run(); err != nil {
			return err
		}
	}
	if special && !*all {
		return nil
	}
	return b.proxied(ctx, *rounds, bodies, counts, candidates)
}

func numbers(list string) ([]int, error) {
	var all []int
	for _, s := range strings.Split(list, ",") {
		n, err := strconv.Atoi(s)
		if err != nil || n <= 0 {
			return nil, errors.New("not a list of numbers: " + list)
		}
		all = append(all, n)
	}
	return all, nil
}
