package main

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"runtime/pprof"
	"strconv"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/holdfast/holdfast/internal/gateway"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/bench/must"
)

// serve runs the gateway in its own process, with one event loop and with routing, balancing over
// four replicas, metrics and timeouts enabled. Its arguments are the engine, the port and
// optionally one of:
//
//	routes N              N additional routes
//	site DIR              serve static files instead of proxying
//	owned|sticky ADDRESS  session mode and session store address
//	secure PORT KEY       also serve HTTPS; KEY is the file of the key that encrypts certificates
//	relay TCP UDP         published ports for the echo server
//	tokens KEYS           routes that require a token signed by the key set in file KEYS
func serve(ctx context.Context, args []string) {
	engine, port := args[0], args[1]
	st := must.Get(store.Open(context.WithoutCancel(ctx), mem.New()))
	cfg := gateway.Config{
		State: st, NodeID: "n1", Listen: []string{"127.0.0.1:" + port}, Engine: engine, Loops: 1,
		Metrics: prometheus.NewRegistry(), Log: slog.New(slog.NewTextHandler(os.Stderr, nil)),
	}
	mode, arg := "", ""
	if len(args) > 3 {
		mode, arg = args[2], args[3]
	}
	must.Do(st.Update(ctx, func(_ *store.Snapshot, tx *store.Tx) error {
		switch mode {
		case "":
			seed(tx, holdfast.Spec{})
		case "site":
			cfg.Sites = arg
			seedSite(tx)
		case "owned", "sticky":
			cfg.SessionStore = arg
			seedSessions(tx, mode)
		case "secure":
			cfg.TLS = gateway.TLS{Listen: []string{"127.0.0.1:" + arg}, KeyFile: args[4]}
			seed(tx, holdfast.Spec{Routes: []holdfast.Route{{Host: "localhost", Port: backendPort, TLS: &holdfast.TLS{From: holdfast.CertLocal}}}})
		case "relay":
			seedRelay(tx, args[3:])
		case "tokens":
			seedTokens(tx, arg)
		case "routes":
			seed(tx, holdfast.Spec{})
			seedRoutes(tx, must.Get(strconv.Atoi(arg)))
		}
		return nil
	}))
	gw := must.Get(gateway.New(cfg))
	if path := os.Getenv("CPUPROFILE"); path != "" {
		f := must.Get(os.Create(path + "." + engine))
		defer f.Close()
		must.Do(pprof.StartCPUProfile(f))
		defer pprof.StopCPUProfile()
	}
	must.Do(gw.Run(ctx))
}

// seed creates four replicas, a catch-all route, and the additions in more.
func seed(tx *store.Tx, more holdfast.Spec) {
	more.Name, more.Mode, more.Replicas = "web", holdfast.Replicated, 4
	more.Routes = append(more.Routes, holdfast.Route{Port: backendPort}, holdfast.Route{PathPrefix: "/ws", Port: socketPort})
	tx.Put(&holdfast.Service{App: "bench", Name: "web", Release: 1})
	tx.Put(&holdfast.Release{App: "bench", Service: "web", Number: 1, Spec: more})
	for i, ip := range backends() {
		id := fmt.Sprintf("bench-web-%d", i)
		tx.Put(&holdfast.Replica{
			ID: id, App: "bench", Service: "web", Release: 1, Slot: i + 1, Node: "n1", Desired: holdfast.Run,
			Addresses: map[string]netip.Addr{"default": netip.MustParseAddr(ip)},
		})
		tx.Put(&holdfast.Status{ID: id, Node: "n1", State: holdfast.Running, Ready: true})
	}
}
